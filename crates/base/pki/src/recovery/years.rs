//! Lets 400 days pass for workers that are off for months, while the CA is rotated and hosts are revoked or retired.

use super::tests::new_ca;
use super::*;
use crate::{Authority, VALIDITY};
use authz::Role;
use objects::Timestamp;
use std::time::SystemTime;
use stdx::Rng;
use trust::Rotation;

const N_DAYS: u64 = 400;

struct Worker {
    name: &'static str,
    credential: Credential,
    bundle: String,
    back_on_day: u64,
    /// What the operator has decided, and so what the worker must be told.
    verdict: Result<Outcome, Rejection>,
}

fn presented(credential: &Credential) -> Presented {
    Presented::parse(&CertificateDer::from_pem_slice(credential.certificate.as_bytes()).unwrap()).unwrap()
}

fn issued(trust: &Trust, name: &'static str, now: SystemTime) -> Worker {
    let credential = Authority::of(&trust.signer, trust).issue_as_of(now, Role::Worker, name, &[]).unwrap();
    Worker { name, credential, bundle: trust.bundle(), back_on_day: 0, verdict: Ok(Outcome::Renew) }
}

/// Starts a rotation or takes its next step. No step waits for a worker that is off.
fn rotate(trust: &mut Trust) {
    if trust.extras.rotation == Rotation::None {
        let next = new_ca();
        trust.extras.successions.push(succession(&trust.signer, &next.certificate).unwrap());
        trust.add_ca(next);
    } else {
        trust.advance();
    }
}

/// Checks what a worker learns when it returns. Returns whether its certificate was no longer accepted.
fn check_return(worker: &Worker, trust: &Trust, now: SystemTime, context: &str) -> bool {
    let own = &worker.credential;
    let claimant = Claimant::verify(trust, &own.certificate, "csr", &sign_request(own, "csr").unwrap());
    let key_digest = presented(own).key_digest.to_string();
    let node = (worker.verdict != Ok(Outcome::Retired))
        .then_some(KnownNode { is_ready: false, key_digest: Some(&key_digest) });
    assert_eq!(claimant.and_then(|claimant| claimant.decide(node)), worker.verdict, "{context}");
    let signatures = Vec::from_iter(trust.extras.successions.iter().map(|one| hex::decode(&one.signature).unwrap()));
    let chain =
        trust.extras.successions.iter().zip(&signatures).map(|(one, signature)| (&*one.successor, &signature[..]));
    assert!(leads_to(&worker.bundle, chain, &trust.signer.certificate), "{context}");
    crate::tls::check(own, &trust.bundle(), now).is_err()
}

/// Returns how often a worker came back with a certificate that the masters no longer accepted.
fn play(seed: u64) -> usize {
    let (mut rng, start, mut n_recoveries) = (Rng::new(seed), SystemTime::now(), 0);
    let mut trust = Trust { signer: new_ca(), ..Trust::default() };
    let mut workers = ["a", "b", "c"].map(|name| issued(&trust, name, start));
    for day in 1..=N_DAYS {
        let now = start + Duration::from_secs(day * 86_400);
        if rng.chance(1, 30) {
            rotate(&mut trust);
        }
        for worker in &mut workers {
            if day < worker.back_on_day {
                if worker.verdict == Ok(Outcome::Renew) && rng.chance(1, 300) {
                    crate::join_tokens::revoke_worker(&mut trust, worker.name, Timestamp(day as i64)).unwrap();
                    worker.verdict = if rng.chance(1, 2) { Ok(Outcome::Retired) } else { Err(Rejection::Revoked) };
                    worker.verdict.iter().for_each(|_| trust.mark_retired(worker.name));
                }
                continue;
            }
            let is_back = day == worker.back_on_day;
            n_recoveries +=
                usize::from(is_back && check_return(worker, &trust, now, &format!("seed {seed}, day {day}")));
            // In place of a revoked host, another one joins under its name.
            if is_back
                || worker.bundle != trust.bundle()
                || presented(&worker.credential).not_after < now + VALIDITY / 2
            {
                *worker = issued(&trust, worker.name, now);
                crate::tls::check(&worker.credential, &trust.bundle(), now).unwrap();
            }
            if rng.chance(1, 40) {
                worker.back_on_day = day + 1 + rng.below(365);
            }
        }
    }
    n_recoveries
}

#[test]
fn a_worker_that_was_off_for_months_returns_unless_it_was_revoked_or_retired() {
    assert!((1..=20).map(play).sum::<usize>() > 20);
}
