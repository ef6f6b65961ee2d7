//! `balsa volume backup`: starts the backups of claims, or their verifications, and waits for the results.

use crate::api::{Api, Name, POLL_EVERY};
use crate::{Place, list, moves};
use anyhow::{Context, Result, anyhow, bail, ensure};
use backup_catalog::api::Claim;
use cli_support::println;
use cli_support::progress::{Progress, size};
use cli_support::text::printable;
use objects::json;
use objects::views::Object;
use objects::volumes::JOB;
use objects::volumes::backup::{NOW, Status, VERIFY_NOW};
use std::time::{Duration, Instant};

/// The controller starts a job at once, unless something prevents that.
const START_MAX: Duration = Duration::from_secs(90);

#[derive(clap::Args)]
pub struct Args {
    /// The claims, each as NAME or NAMESPACE/NAME. Those of one pod are backed up at the same moment.
    #[arg(required = true)]
    claims: Vec<String>,
    #[command(flatten)]
    place: Place,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Task {
    Backup,
    Verification,
}

impl Task {
    fn annotation(self) -> &'static str {
        if self == Task::Backup { NOW } else { VERIFY_NOW }
    }

    fn trigger(self, status: &Status) -> &str {
        match self {
            Task::Backup => &status.trigger,
            Task::Verification => status.verification.as_ref().map_or("", |last| &last.trigger),
        }
    }

    fn result(self, claim: &Name, status: Status) -> Result<String> {
        if self == Task::Verification {
            let last = status.verification.unwrap_or_default();
            ensure!(last.error.is_empty(), "the verification of {claim} failed: {}", printable(&last.error));
            let warning =
                if last.warning.is_empty() { String::new() } else { format!(" But {}", printable(&last.warning)) };
            return Ok(format!("Verified the backup {} of {claim}.{warning}", last.id));
        }
        ensure!(!status.is_inconsistent, "{claim} was saved as {}, but {}", status.id, printable(&status.error));
        ensure!(status.error.is_empty(), "the backup of {claim} failed: {}", printable(&status.error));
        ensure!(status.succeeded_ms == status.started_ms, "the backup of {claim} was cancelled");
        Ok(format!("Backed up {claim} as {} ({}).", status.id, size(status.bytes.unwrap_or(0))))
    }
}

pub(crate) fn name(claim: &Claim) -> Name {
    Name { namespace: claim.namespace.clone(), name: claim.name.clone() }
}

fn start(api: &Api, claim: &Claim, task: Task, has_bucket: bool) -> Result<()> {
    let name = name(claim);
    ensure!(claim.phase == "Bound", "{name} is {}, so it has no data to read", claim.phase);
    ensure!(claim.node.is_empty() || claim.is_node_ready, "the node {} of {name} is not ready", claim.node);
    ensure!(
        has_bucket || !claim.secret.is_empty(),
        "the cluster has no bucket for {name}; run `balsa backup setup URL`"
    );
    api.merge(&name.claim_path(), &json!({"metadata": {"annotations": {task.annotation(): crate::nonce()}}})).map(drop)
}

fn wait(api: &Api, name: &Name, task: Task) -> Result<()> {
    let progress = Progress::start("Waiting");
    let mut idle_since = Instant::now();
    loop {
        let claim = moves::get(api, name)?;
        let status = Status::of(&claim).map_err(|why| anyhow!("claim {name}: {why}"))?;
        // A later request of another user also covers this one.
        let has_started = Object::of(&claim).annotation(task.annotation()) == Some(task.trigger(&status));
        if Object::of(&claim).label(JOB).is_some() {
            progress.step(format!("Reading {name}"));
            idle_since = Instant::now();
        } else if has_started {
            drop(progress);
            println!("{}", task.result(name, status)?);
            return Ok(());
        } else if idle_since.elapsed() > START_MAX {
            bail!(
                "the job for {name} has not started; `kubectl describe pvc -n {} {}` shows why",
                name.namespace,
                name.name
            );
        }
        std::thread::sleep(POLL_EVERY);
    }
}

/// Starts all before it waits for any.
pub fn perform(api: &Api, claims: &[Claim], task: Task) -> Result<()> {
    let Some(first) = claims.first() else { return Ok(()) };
    let has_bucket = claims.iter().any(|claim| claim.secret.is_empty())
        && crate::choice::catalog(api, &first.namespace, &first.namespace)?.has_bucket;
    let started = Vec::from_iter(claims.iter().map(|claim| start(api, claim, task, has_bucket).map(|()| name(claim))));
    crate::all_of(started.into_iter().map(|name| wait(api, &name?, task)))
}

pub fn run(args: &Args) -> Result<()> {
    let api = args.place.api()?;
    let find = |text: &String| {
        let wanted = args.place.claim(&api, text)?;
        let found = list::claims(&api, &wanted.namespace)?.into_iter().find(|claim| claim.name == wanted.name);
        found.with_context(|| format!("the claim {wanted} does not exist"))
    };
    perform(&api, &args.claims.iter().map(find).collect::<Result<Vec<_>>>()?, Task::Backup)
}
