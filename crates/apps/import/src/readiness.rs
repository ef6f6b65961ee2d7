//! Waits for imported objects to work, and lists those that do not.

use cli_support::progress::Progress;
use cli_support::rest::Rest;
use cli_support::text::printable;
use inventory::Inventory;
use inventory::causes::{self, State};
use objects::views::Object;
use objects::{Value, ValueExt};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

const POLL: Duration = Duration::from_secs(1);
/// A container without a probe is ready until it crashes.
const STEADY_POLLS: usize = 6;
/// The first reading gets this time, whatever the timeout.
const FIRST_READING_MIN: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub(crate) struct Waiting {
    /// How long to wait for the objects to be ready, in seconds or as a duration such as 5m.
    #[arg(long, default_value = "60", value_parser = cli_support::text::duration)]
    pub(crate) timeout: Duration,
    /// Do not check whether the objects become ready.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct Finding {
    kind: String,
    namespace: String,
    name: String,
    state: State,
    cause: String,
    #[serde(skip)]
    pub(crate) is_held: bool,
}

/// Fails if something does not work. What is held is not meant to work yet, nor what depends on it.
pub(crate) fn verdict(findings: &[Finding]) -> anyhow::Result<()> {
    let has_held = findings.iter().any(|finding| finding.is_held);
    let is_bad = |finding: &&Finding| finding.state == State::Failed || (finding.state == State::Waiting && !has_held);
    match findings.iter().filter(is_bad).count() {
        0 => Ok(()),
        n => anyhow::bail!("{n} of the objects did not become ready; correct the causes, or pass a longer --timeout"),
    }
}

impl Finding {
    pub(crate) fn is_ready(&self) -> bool {
        self.state == State::Warning
    }
}

async fn read(rest: &Rest, objects: &[&Value]) -> Inventory {
    let mut cluster = Inventory::default();
    for (kind, namespace) in
        BTreeSet::from_iter(objects.iter().map(|one| (Object::of(one).kind(), Object::of(one).namespace())))
    {
        cluster.try_load(rest, &[kind, "Pod", "Event"], namespace).await;
        if kind == "Ingress" {
            cluster.try_load(rest, &["Service", "Secret"], namespace).await;
            cluster.try_load(rest, &["IngressClass"], "").await;
        }
    }
    cluster
}

fn findings(objects: &[&Value], cluster: &Inventory) -> Vec<Finding> {
    let finding = |object: &&Value| {
        let [kind, namespace, name] = ["kind", "metadata.namespace", "metadata.name"].map(|path| object.text(path));
        let (state, cause) = match cluster.get(kind, namespace, name) {
            Some(present) => causes::of(present, cluster)?,
            None if cluster.knows(kind, namespace) => (State::Failed, "it is not in the target".into()),
            None => (State::Waiting, "it could not be read".into()),
        };
        let is_held = cluster.get(kind, namespace, name).is_some_and(inventory::hold::is_held);
        Some(Finding { kind: kind.into(), namespace: namespace.into(), name: name.into(), state, cause, is_held })
    };
    objects.iter().filter_map(finding).collect()
}

pub(crate) async fn wait(rest: &Rest, objects: &[&Value], waiting: &Waiting) -> Vec<Finding> {
    let objects = Vec::from_iter(objects.iter().copied().filter(|object| causes::is_checked(object)));
    let (progress, started) = (Progress::start("Waiting for the objects"), Instant::now());
    let (mut found, mut n_steady) = (findings(&objects, &Inventory::default()), 0);
    while let Ok(cluster) =
        tokio::time::timeout_at(started + waiting.timeout.max(FIRST_READING_MIN), read(rest, &objects)).await
    {
        found = findings(&objects, &cluster);
        let n_waiting = found.iter().filter(|finding| finding.state == State::Waiting).count();
        n_steady = if n_waiting == 0 { n_steady + 1 } else { 0 };
        let has_pods = cluster.of_kinds(&["Pod"]).next().is_some();
        if (n_waiting == 0 && !has_pods) || n_steady == STEADY_POLLS || started.elapsed() + POLL >= waiting.timeout {
            break;
        }
        progress.step(format!("Waiting for {n_waiting} of {} objects", objects.len()));
        tokio::time::sleep(POLL).await;
    }
    found
}

pub(crate) fn text(findings: &[Finding]) -> String {
    let sections: [(&str, &[State]); 3] = [
        ("Ready, with a warning", &[State::Warning]),
        ("Stopped", &[State::Stopped]),
        ("Not ready", &[State::Waiting, State::Failed]),
    ];
    let mut lines = Vec::new();
    for (heading, states) in sections {
        let own = Vec::from_iter(findings.iter().filter(|finding| states.contains(&finding.state)));
        if !own.is_empty() {
            lines.push(format!("{heading} ({})", own.len()));
            lines.extend(
                own.iter()
                    .map(|one| printable(&format!("  {} {}/{}: {}", one.kind, one.namespace, one.name, one.cause))),
            );
        }
    }
    if lines.is_empty() { "No workload, claim or route reports a problem.".into() } else { lines.join("\n") }
}
