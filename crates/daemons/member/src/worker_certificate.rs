//! Keeps a worker's certificate valid: through its expiry, through CA rotations, and after months without a session.

use crate::config::{Join, WorkerConfig};
use crate::files::DataDir;
use crate::join;
use crate::renewal::{Own, Told};
use anyhow::{Context, Result, bail, ensure};
use authz::Role;
use pki::{Credential, recovery};
use protos::cluster::RecoverRequest;
use protos::cluster::certificate_authority_client::CertificateAuthorityClient;
use std::time::{Duration, SystemTime};
use stdx::Backoff;
use tokio::sync::watch;
use trust::step_of;

/// A certificate is renewed when half of its 90 days are over. A check that finds nothing to do costs two reads.
const CHECK_EVERY: Duration = Duration::from_secs(60);
/// The pauses while the worker has no session, or is behind a rotation.
const RETRY: Backoff = Backoff::new(1_000, 15_000);
/// A worker that is only moving to another master has a session again by then.
const FAILOVER_MAX: Duration = Duration::from_secs(2);
/// The time limit for one master.
const ATTEMPT_MAX: Duration = Duration::from_secs(10);

/// The other ends of `agent::Rotation`, and of `agent::Options::session_master`.
pub(crate) struct Session {
    master: watch::Receiver<String>,
    announced: watch::Receiver<u64>,
    held: watch::Sender<u64>,
    unreached: watch::Receiver<Vec<String>>,
}

impl Session {
    pub(crate) fn open(master: watch::Receiver<String>) -> (agent::Rotation, Session) {
        let held = watch::Sender::new(0);
        let rotation = agent::Rotation {
            announced: watch::Sender::new(0),
            held: held.subscribe(),
            unreached: watch::Sender::default(),
        };
        let session = Session {
            master,
            announced: rotation.announced.subscribe(),
            held,
            unreached: rotation.unreached.subscribe(),
        };
        (rotation, session)
    }
}

#[derive(PartialEq)]
enum Outcome {
    Unchanged,
    Renewed,
    Retired,
}

#[derive(Debug, thiserror::Error)]
#[error("the master is unreachable")]
struct Unreachable;

/// Returns only if the masters report that this host was retired.
pub(crate) async fn keep(dir: DataDir, config: WorkerConfig, mut session: Session) {
    let mut told = Told::default();
    let mut n_retries = 0;
    loop {
        let step = *session.announced.borrow_and_update();
        let unreached = session.unreached.borrow_and_update().clone();
        // All configured masters may have been replaced.
        let mut servers = vec![session.master.borrow().clone()];
        for server in config.masters.iter().chain(&unreached) {
            if !servers.contains(server) {
                servers.push(server.clone());
            }
        }
        let outcome = check(&dir, &config, &servers, step, unreached.is_empty()).await;
        if let (Ok(outcome), Ok(ca)) = (&outcome, dir.ca()) {
            if *outcome == Outcome::Retired {
                return;
            }
            // A change opens a new session, with which the masters learn the new key.
            let is_renewed = *outcome == Outcome::Renewed;
            session.held.send_if_modified(|held| std::mem::replace(held, step_of(&ca)) != *held || is_renewed);
        }
        told.take("worker", outcome.map(drop));
        let is_urgent = !unreached.is_empty() || *session.held.borrow() < step;
        let pause = if is_urgent { Duration::from_millis(RETRY.delay_ms(n_retries + 1)) } else { CHECK_EVERY };
        n_retries = if is_urgent { n_retries.saturating_add(1) } else { 0 };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            Ok(()) = session.announced.changed() => {}
            Ok(()) = session.unreached.changed(), if !is_urgent => tokio::time::sleep(FAILOVER_MAX).await,
        }
    }
}

/// Replaces the certificate through the first master that does it, if that is necessary.
async fn check(
    dir: &DataDir,
    config: &WorkerConfig,
    servers: &[String],
    step: u64,
    has_session: bool,
) -> Result<Outcome> {
    dir.complete(Role::Worker.name())?;
    let own = Own::read(dir, Role::Worker);
    let why = match &own {
        Ok(own) => own.stale(&[], SystemTime::now()).or_else(|| own.behind(step)),
        Err(error) => Some(format!("{error:#}")),
    };
    if why.is_none() && has_session {
        return Ok(Outcome::Unchanged);
    }
    let mut failures = Vec::new();
    for server in servers {
        let asking = ask(dir, config, server, own.as_ref().ok(), why.is_some());
        match join::within(ATTEMPT_MAX, asking).await.flatten() {
            Ok(Outcome::Renewed) => {
                let why = why.as_deref().unwrap_or("the cluster's CA was rotated");
                tracing::info!("renewed this worker's certificate: {why}");
                return Ok(Outcome::Renewed);
            }
            Ok(outcome) => return Ok(outcome),
            // The session reports that.
            Err(error) if why.is_none() && error.is::<Unreachable>() => {}
            Err(error) => failures.push(format!("{server}: {error:#}")),
        }
    }
    if failures.is_empty() {
        return Ok(Outcome::Unchanged);
    }
    bail!("{}; {}", why.as_deref().unwrap_or("no master accepts a session"), failures.join("; "))
}

/// Uses the certificate while the master accepts it, then its key, and last the token.
async fn ask(dir: &DataDir, config: &WorkerConfig, server: &str, own: Option<&Own>, is_stale: bool) -> Result<Outcome> {
    let mut rejection = String::new();
    if let Some(own) = own {
        let now = SystemTime::now();
        let presented = pki::tls::presented_ca(server).await.context(Unreachable)?;
        let is_accepted = own.is_valid(now) && pki::tls::check(&own.credential, &presented, now).is_ok();
        if is_accepted && !is_stale {
            return Ok(Outcome::Unchanged);
        }
        if own.is_valid(now) && recovery::leads_to(&own.ca, [], &presented) {
            match join::renew(dir, server, &own.credential, &own.ca, Role::Worker, &config.name).await {
                Ok(_) => return Ok(Outcome::Renewed),
                Err(error) if is_accepted => return Err(error),
                // The worker has learned of the new CA, but the masters have dropped that of its certificate.
                Err(_) => {}
            }
        }
        match recover(dir, server, own, &presented, &config.name).await {
            Ok(outcome) => return Ok(outcome),
            Err(error) => rejection = format!("{error:#}; "),
        }
    }
    let Some(token) = &config.token else {
        bail!(
            "{rejection}set `token` in the worker's configuration to one from `balsa token create --name {}`",
            config.name
        );
    };
    match join::join(dir, &Join::new(server.into(), token.clone()), Role::Worker, &config.name, &[]).await {
        Ok(_) => Ok(Outcome::Renewed),
        Err(error) => bail!("{rejection}{error:#}"),
    }
}

/// `presented` is the server's CA. The request has no secret, and the response counts only if it proves that CA.
async fn recover(dir: &DataDir, server: &str, own: &Own, presented: &str, name: &str) -> Result<Outcome> {
    let (key, csr) = pki::signing_request(name, &[])?;
    let signature = recovery::sign_request(&own.credential, &csr)?.into();
    let request = RecoverRequest { certificate: own.credential.certificate.clone(), csr, signature };
    let mut client = CertificateAuthorityClient::new(join::channel(server, None, presented).await?);
    let response =
        client.recover(request).await.map_err(|status| anyhow::anyhow!("{}", status.message()))?.into_inner();
    let successions = response.successions.iter().map(|one| (one.successor.as_str(), &one.signature[..]));
    ensure!(recovery::leads_to(&own.ca, successions, presented), "the server's CA does not follow this worker's");
    if response.retired {
        return Ok(Outcome::Retired);
    }
    dir.save_credential(Role::Worker.name(), &Credential { certificate: response.certificate, key }, &response.ca)?;
    Ok(Outcome::Renewed)
}
