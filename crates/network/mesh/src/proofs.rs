//! Finds out whether the packets that this node sends to an address arrive at the peer that lists it.
//!
//! A challenge with a random number is sent to the address, and nowhere else. A peer that returns the number receives that
//! address's packets anyway, so it gains nothing if they are tunneled to it.

use crate::PublicKey;
use crate::config::Peer;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Most private addresses at other sites never respond.
const RETRY: stdx::Backoff = stdx::Backoff::new(250, 300_000);

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Challenge {
    pub peer: PublicKey,
    pub address: IpAddr,
    pub nonce: u64,
}

#[derive(Debug)]
struct Attempt {
    challenge: Challenge,
    due: Duration,
    n_sent: u32,
    is_proven: bool,
}

#[derive(Debug, Default)]
pub struct Proofs(BTreeMap<PublicKey, Vec<Attempt>>);

impl Proofs {
    pub fn configure(&mut self, peers: &[Peer], mut random: impl FnMut() -> u64) {
        let mut before = std::mem::take(&mut self.0);
        for peer in peers.iter().filter(|peer| !peer.unproven.is_empty()) {
            let mut attempts = before.remove(&peer.key).unwrap_or_default();
            attempts.retain(|attempt| peer.unproven.contains(&attempt.challenge.address));
            for &address in &peer.unproven {
                if attempts.iter().all(|attempt| attempt.challenge.address != address) {
                    let challenge = Challenge { peer: peer.key, address, nonce: random() };
                    attempts.push(Attempt { challenge, due: Duration::ZERO, n_sent: 0, is_proven: false });
                }
            }
            self.0.insert(peer.key, attempts);
        }
    }

    /// Starts again with short pauses, because the peer is in use.
    pub fn hurry(&mut self, peer: PublicKey) {
        for attempt in self.0.get_mut(&peer).into_iter().flatten() {
            (attempt.due, attempt.n_sent) = (Duration::ZERO, 0);
        }
    }

    /// Returns the challenges that are due.
    pub fn poll(&mut self, now: Duration) -> Vec<Challenge> {
        let mut challenges = Vec::new();
        for attempt in self.0.values_mut().flatten().filter(|attempt| !attempt.is_proven && now >= attempt.due) {
            attempt.n_sent = attempt.n_sent.saturating_add(1);
            attempt.due = now + Duration::from_millis(RETRY.delay_ms(attempt.n_sent));
            challenges.push(attempt.challenge);
        }
        challenges
    }

    /// Handles a number that the peer has returned.
    pub fn receive(&mut self, peer: PublicKey, nonce: u64) {
        for attempt in self.0.get_mut(&peer).into_iter().flatten() {
            attempt.is_proven |= attempt.challenge.nonce == nonce;
        }
    }

    pub fn proven(&self) -> impl Iterator<Item = Challenge> {
        self.0.values().flatten().filter(|attempt| attempt.is_proven).map(|attempt| attempt.challenge)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_number_of_an_address_from_its_peer_proves_it() {
        let unproven = vec![[10, 0, 0, 1].into(), [10, 0, 0, 2].into()];
        let peer = Peer {
            name: "a".into(),
            key: PublicKey([1; 32]),
            subnets: vec![],
            endpoints: vec![],
            generation: 0,
            unproven,
        };
        let (mut proofs, mut rng) = (Proofs::default(), stdx::Rng::new(1));
        proofs.configure(std::slice::from_ref(&peer), || rng.next_u64());
        let [first, second] = proofs.poll(Duration::ZERO)[..] else { panic!("two challenges are due") };
        proofs.receive(PublicKey([2; 32]), first.nonce);
        proofs.receive(peer.key, second.nonce);
        proofs.configure(std::slice::from_ref(&peer), || rng.next_u64());
        assert_eq!(Vec::from_iter(proofs.proven()), [second]);
        let hour = Vec::from_iter((1..3_600).flat_map(|second| proofs.poll(Duration::from_secs(second))));
        assert_eq!(hour, [first; 21]);
        proofs.hurry(peer.key);
        assert_eq!(proofs.poll(Duration::from_secs(3_600)), [first]);
    }
}
