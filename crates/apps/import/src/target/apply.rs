//! Writes the objects of a report in their order. An object that fails does not stop the others.

use super::webhooks::{GUARDS, fails_open};
use super::writer::Writer;
use crate::readiness::{self, Waiting};
use crate::report::Report;
use anyhow::Result;
use cli_support::eprintln;
use cli_support::progress::Progress;
use cli_support::rest::Rest;
use inventory::entry::{Action, Category, Entry, Outcome};
use inventory::volume::{Location, Volume};
use inventory::{hold, pods};
use objects::Value;
use std::collections::BTreeSet;

pub(crate) struct Settings<'a> {
    pub(crate) access: &'a client::Access,
    pub(crate) is_stopped: bool,
    pub(crate) waiting: &'a Waiting,
}

struct Applier<'a> {
    rest: &'a Rest,
    settings: &'a Settings<'a>,
    writer: Writer<'a>,
    volumes: &'a [Volume],
    held_namespaces: &'a BTreeSet<String>,
    /// The claims that have their directory's files.
    copied: BTreeSet<&'a str>,
    /// Pods would now start without a policy or a webhook that they had in the source.
    is_unguarded: bool,
}

fn is_guard(entry: &Entry) -> bool {
    entry.kind == "NetworkPolicy" || (GUARDS.contains(&entry.kind.as_str()) && entry.kind != "APIService")
}

impl Applier<'_> {
    /// Copies the small directories of a Compose service into its new claims.
    async fn copy_directories(&mut self, workload: &Value) -> Result<()> {
        for volume in self.volumes {
            let Volume { claim, location: Location::Directory { is_copied: true, .. }, .. } = volume else { continue };
            if self.copied.contains(claim.as_str()) || pods::claims_beside(workload, claim).is_empty() {
                continue;
            }
            volume_copy::fill_claim(self.settings.access, volume, workload, self.settings.waiting.timeout).await?;
            self.copied.insert(claim);
        }
        Ok(())
    }

    async fn write(&mut self, entry: &Entry, object: &Value) -> Result<(Outcome, bool)> {
        if entry.action != Some(Action::KeepOwn) {
            self.copy_directories(object).await?;
            for old in &entry.replaces {
                super::remove(self.rest, old).await?;
            }
        }
        let is_stopped = self.settings.is_stopped
            || entry.replaces.iter().any(hold::is_held)
            || (entry.action == Some(Action::Create)
                && (self.is_unguarded || self.held_namespaces.contains(&entry.namespace)));
        let (outcome, is_pending) = self.writer.write(object, is_stopped && !entry.is_server).await?;
        Ok((
            if outcome == Outcome::Created && !entry.replaces.is_empty() { Outcome::Updated } else { outcome },
            is_pending,
        ))
    }

    fn stop_workloads(&mut self, why: &str) {
        if !std::mem::replace(&mut self.is_unguarded, true) {
            eprintln!("New workloads are created stopped, because {why}. Correct that, and run `balsa start`.");
        }
    }
}

pub(crate) async fn apply(rest: &Rest, report: &mut Report, settings: &Settings<'_>) {
    let (writer, volumes) = (Writer::new(rest, &report.entries), report.volumes.as_slice());
    let held_namespaces = &report.held_namespaces;
    let mut applier =
        Applier { rest, settings, writer, volumes, held_namespaces, copied: BTreeSet::new(), is_unguarded: false };
    let failed = |error: anyhow::Error| Outcome::Failed(format!("{error:#}"));
    let (mut pending, mut servers, mut are_servers_ready) = (Vec::new(), Vec::new(), true);
    let progress = Progress::start("Creating the objects");
    if let Some(entry) = report.entries.iter().find(|entry| is_guard(entry) && entry.category == Category::Unsupported)
    {
        applier.stop_workloads(&format!("a {} is not supported", entry.kind));
    }
    for entry in &mut report.entries {
        let Some(object) = &entry.object else { continue };
        if entry.is_server {
            servers.push(object.clone());
        } else if !servers.is_empty() {
            let findings =
                readiness::wait(rest, &Vec::from_iter(&std::mem::take(&mut servers)), settings.waiting).await;
            are_servers_ready = findings.iter().all(readiness::Finding::is_ready);
        }
        progress.step(format!("Creating {}", entry.kind));
        let (outcome, is_pending) = applier.write(entry, object).await.unwrap_or_else(|error| (failed(error), false));
        if is_guard(entry) && matches!(outcome, Outcome::Failed(_)) {
            applier.stop_workloads(&format!("a {} was not imported", entry.kind));
        } else if is_guard(entry) && fails_open(object) && !are_servers_ready {
            applier.stop_workloads("the server of a webhook is not ready");
        }
        entry.outcome = Some(outcome);
        if is_pending {
            pending.push(entry);
        }
    }
    for entry in pending {
        if let Some(object) = &entry.object
            && let Err(error) = applier.writer.finish(object).await
        {
            entry.outcome = Some(failed(error));
        }
    }
}
