//! Applies a node's part of the encrypted network: its keys, the device and the tunnel process.

mod device;
mod pin;
mod proofs;

use crate::host::has_interface;
use crate::{Error, Options, Task, failed};
use mesh::config::Masters;
use mesh::{DEVICE, Phase, PublicKey};
use netplan::Cluster;
use netplan::encryption::{Known, Plan, Rules};
use netplan::host::{Host, Link};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::sync::watch;
use tunnel::control::{Findings, Process, Settings};
use tunnel::keys::{self, Keys};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A tunnel that has worked can fail for this long before it is reported. A busy host can miss one deadline.
const FAILURE_TOLERATED: Duration = Duration::from_secs(3);
/// The time in which the requests from before the switch can finish.
const OLDER_CONNECTIONS_MAX: Duration = Duration::from_secs(300);

/// What the worker reports to the masters.
#[derive(Clone, PartialEq)]
pub struct Report {
    keys: Keys,
    /// `None` until this process has applied one.
    pub phase: Option<Phase>,
    pub failure: Option<Failure>,
}

/// Why the tunnel cannot be set up.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    pub message: String,
    /// The cluster sends its pod traffic through the tunnel, so this node's pods are unreachable.
    pub is_cut_off: bool,
}

impl Report {
    /// Without readable keys the node gets new ones, which its peers treat as a rotation.
    pub fn load(data_dir: &Path) -> Report {
        let stored = std::fs::read(data_dir.join(keys::FILE)).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        if let Some(error) = stored.as_ref().err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            tracing::warn!(%error, file = keys::FILE, "cannot read the WireGuard keys; creating new ones");
        }
        Report { keys: stored.unwrap_or_else(|_| Keys::generate()), phase: None, failure: None }
    }

    pub fn public_key(&self) -> PublicKey {
        self.keys.published()
    }
}

fn store(data_dir: &Path, keys: &Keys) -> io::Result<()> {
    host_os::files::replace_durably_with_mode(&data_dir.join(keys::FILE), serde_json::to_vec(keys)?, 0o600)
}

async fn reset_older_connections(plan: Plan) {
    tokio::time::sleep(OLDER_CONNECTIONS_MAX).await;
    let reset = tokio::task::spawn_blocking(move || crate::stranded::reset_unrecognizable(&plan)).await;
    match reset.map_err(io::Error::other).flatten() {
        Ok(0) => {}
        Ok(n_connections) => tracing::info!(n_connections, "reset connections to other hosts that predate encryption"),
        Err(error) => tracing::warn!(%error, "cannot reset the connections that predate encryption"),
    }
}

/// A new result of the tunnel process: its findings, or its failure.
pub struct Change(io::Result<Findings>);

pub(crate) struct Encryption {
    report: watch::Sender<Report>,
    keys: Keys,
    stored: Keys,
    plan: Option<Plan>,
    pub(crate) rules: Option<Arc<Rules>>,
    /// What the tunnel process has.
    applied: Option<Settings>,
    findings: Findings,
    known: Known,
    stored_proofs: proofs::Proven,
    has_pinned: bool,
    /// Exists while encryption is enforced.
    later_reset: Option<Task>,
    failing_since: Option<Instant>,
    /// Checks are due at multiples of `CHECK_EVERY` from this time, so that frequent updates do not postpone them.
    started: Instant,
}

impl Encryption {
    pub(crate) fn new(report: watch::Sender<Report>, run_dir: &Path) -> Encryption {
        let keys = report.borrow().keys.clone();
        let (stored, stored_proofs) = (keys.clone(), proofs::load(run_dir));
        Encryption {
            report,
            keys,
            stored,
            plan: None,
            rules: None,
            applied: None,
            findings: Findings::default(),
            known: Known { proven: stored_proofs.clone(), ..Known::default() },
            stored_proofs,
            has_pinned: false,
            later_reset: None,
            failing_since: None,
            started: Instant::now(),
        }
    }

    /// Turns a plain host plan into that of the cluster's phase. `masters` are their relays.
    pub(crate) fn plan(&mut self, cluster: &Cluster, node: &str, links: &[Link], masters: &Masters, host: &mut Host) {
        (self.known.applied, self.known.verified) = (self.report.borrow().phase, self.findings.verified.clone());
        self.known.proven.extend(self.findings.proven.iter().cloned());
        self.known.proven.retain(|(name, address)| {
            cluster.nodes.get(name.as_str()).is_some_and(|listed| listed.addresses.contains(address))
        });
        self.plan = netplan::encryption::plan(cluster, node, links, &self.known, host);
        self.rules = self.plan.as_ref().map(|plan| Arc::new(plan.rules.clone()));
        let Some(plan) = &mut self.plan else { return };
        plan.config.masters = masters.clone();
        plan.reroute(cluster, &self.findings.mtus, host);
        if let Some(own) = cluster.nodes.get(node).and_then(|own| own.tunnel) {
            let now_ms = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as i64);
            self.keys.advance(own.key, &cluster.settings.encryption.key_rotation, now_ms);
        }
    }

    /// Sets the tunnel up, before any rule or route leads into it.
    pub(crate) async fn prepare(
        &mut self,
        options: &Options,
        links: &[Link],
        problems: &mut Vec<Error>,
    ) -> Result<(), Error> {
        let Some(plan) = &self.plan else { return Ok(()) };
        problems.extend(plan.problems.iter().cloned().map(Error::Invalid));
        let (key, data_dir, process) = (self.keys.current.clone(), options.data_dir.clone(), Process(&options.run_dir));
        if !has_interface(DEVICE) {
            process.stop().await.map_err(failed("stop the tunnel process"))?;
        }
        let settings = Settings { key, data_dir, backend: device::create().await?, config: plan.config.clone() };
        if self.applied.take().as_ref() != Some(&settings) || process.findings().await.is_err() {
            process.start().await.map_err(failed("start the tunnel process"))?;
            let result = process.apply(settings.clone()).await;
            if result.is_err() {
                process.stop().await.map_err(failed("stop the tunnel process"))?;
            }
            match result.map_err(failed("configure the tunnel"))? {
                Some(problem) => problems.push(Error::Invalid(problem)),
                None => self.applied = Some(settings),
            }
        } else {
            self.applied = Some(settings);
        }
        device::configure(plan, links, &self.findings.mtus).await
    }

    /// Runs after the rules are in effect, and before the routes move.
    pub(crate) async fn pin_connections(&mut self) -> Result<(), Error> {
        if let Some(rules) = &self.rules
            && !self.has_pinned
        {
            pin::connections(rules).await?;
        }
        self.has_pinned = self.rules.is_some();
        Ok(())
    }

    /// Removes a tunnel that is no longer used, and reports the phase as applied.
    pub(crate) async fn complete(&mut self, options: &Options) -> Result<(), Error> {
        if let Some(plan) = &self.plan {
            device::remove_anycast_routes(plan).await?;
        } else if has_interface(DEVICE) {
            Process(&options.run_dir).stop().await.map_err(failed("stop the tunnel process"))?;
            device::remove().await?;
        }
        match &self.plan {
            Some(plan) if plan.rules.phase == Phase::Enforced => {
                self.later_reset.get_or_insert_with(|| Task::spawn(reset_older_connections(plan.clone())));
            }
            _ => self.later_reset = None,
        }
        if self.stored_proofs != self.known.proven {
            match proofs::store(&options.run_dir, &self.known.proven).await {
                Ok(()) => self.stored_proofs = self.known.proven.clone(),
                Err(error) => tracing::warn!(%error, "cannot store the proven addresses of other nodes"),
            }
        }
        let mut result = Ok(());
        if self.stored != self.keys {
            let (data_dir, keys) = (options.data_dir.clone(), self.keys.clone());
            let stored = tokio::task::spawn_blocking(move || store(&data_dir, &keys).map(|()| keys)).await;
            result = stored.map_err(io::Error::other).flatten().map(|keys| self.stored = keys);
        }
        // A key is published only once it would survive a restart.
        let new = Report {
            keys: self.stored.clone(),
            phase: Some(self.rules.as_ref().map_or(Phase::Off, |rules| rules.phase)),
            failure: None,
        };
        self.failing_since = None;
        self.report.send_if_modified(|report| std::mem::replace(report, new.clone()) != new);
        result.map_err(failed("store the WireGuard keys"))
    }

    /// Records that `prepare` has failed.
    pub(crate) fn fail(&mut self, error: &Error) {
        let is_lasting = self.failing_since.get_or_insert_with(Instant::now).elapsed() >= FAILURE_TOLERATED;
        if !is_lasting && self.report.borrow().phase.is_some() {
            return;
        }
        let is_cut_off = self.rules.as_ref().is_some_and(|rules| rules.phase >= Phase::Sending);
        let failure = Some(Failure { message: error.to_string(), is_cut_off });
        self.report.send_if_modified(|report| std::mem::replace(&mut report.failure, failure.clone()) != failure);
    }

    pub(crate) fn next_change(&self, options: &Options) -> impl Future<Output = Change> + use<> {
        let (run_dir, known, is_on) = (options.run_dir.clone(), self.findings.clone(), self.plan.is_some());
        let started = self.started;
        async move {
            if !is_on {
                return std::future::pending().await;
            }
            loop {
                tokio::time::sleep(CHECK_EVERY - Duration::new(0, started.elapsed().subsec_nanos())).await;
                let found = Process(&run_dir).findings().await;
                if found.as_ref().ok() != Some(&known) {
                    return Change(found);
                }
            }
        }
    }

    pub(crate) fn accept(&mut self, Change(found): Change) {
        match found {
            Ok(findings) => self.findings = findings,
            Err(_) => self.applied = None,
        }
    }
}
