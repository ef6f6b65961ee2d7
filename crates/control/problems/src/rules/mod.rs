//! The rules. Each takes one subject, and returns what is wrong with it now. docs/reference/problems.md lists them.

mod autoscalers;
mod certificates;
mod claims;
mod cluster;
mod disks;
pub(crate) mod gateways;
mod ingresses;
pub(crate) mod losses;
mod masters;
pub(crate) mod nodes;
mod pods;
mod services;
mod tasks;
mod workloads;

use crate::facts::Facts;
use crate::finding::{Found, HOLD_MS, MINUTE_MS};
use crate::subjects::{self, Subject};
use metering::Report;
use objects::compose::PROJECT;
use objects::{Key, Record, Timestamp, registry};
use state::View;
use std::collections::BTreeMap;

/// A deploy creates the objects of a project in the order of their dependencies, which takes up to this long.
const DEPLOY_MAX_MS: i64 = 10 * MINUTE_MS;

pub(crate) struct Context<'a> {
    pub(crate) view: &'a View,
    pub(crate) facts: &'a Facts,
    pub(crate) now: Timestamp,
    pub(crate) nodes: &'a nodes::Memory,
    pub(crate) losses: &'a losses::Memory,
    pub(crate) short_claims: &'a BTreeMap<Key, disks::Shortage>,
}

impl Context<'_> {
    fn age_ms(&self, record: &Record) -> i64 {
        self.now.since_ms(record.header.created.unwrap_or_default())
    }

    /// Copies a part of a member's report. `None` if it has sent none recently.
    fn reported<T>(&self, member: &str, read: impl FnOnce(&Report) -> T) -> Option<T> {
        self.facts.usage.read().latest(member, self.now).map(|(report, _)| read(report))
    }

    /// The hold for an object that names another, which does not exist.
    fn hold_for_missing_ms(&self, record: &Record) -> i64 {
        let is_being_deployed = record.annotation(PROJECT).is_some() && self.age_ms(record) < DEPLOY_MAX_MS;
        if is_being_deployed { DEPLOY_MAX_MS } else { HOLD_MS }
    }
}

/// The command that shows an object with its Events.
fn describe(key: &Key) -> String {
    let command = format!("balsa describe {}/{}", registry::must(key.kind).singular, key.name);
    if key.namespace.is_empty() { format!("`{command}`") } else { format!("`{command} -n {}`", key.namespace) }
}

/// What the latest reports show. They cause no change of the state.
#[derive(Default)]
pub(crate) struct Reported {
    /// The nodes that need a look.
    pub(crate) nodes: Vec<Key>,
    pub(crate) short_claims: BTreeMap<Key, disks::Shortage>,
}

pub(crate) fn reported(facts: &Facts) -> Reported {
    let mut reported = Reported::default();
    for (node, report) in facts.usage.read().all_latest(facts.now) {
        let has_tunnel_fault = !report.unreachable.is_empty() || !report.tunnel_error.is_empty();
        if has_tunnel_fault
            || report.disk.is_some_and(|space| disks::shortage(space, disks::NODE_PERCENT_MAX).is_some())
        {
            reported.nodes.push(Key::new(registry::NODE, "", node));
        }
        for (claim, shortage) in report.claims.iter().filter_map(|claim| Some((claim, disks::of_claim(claim)?))) {
            let key = Key::new(registry::PERSISTENT_VOLUME_CLAIM, &claim.namespace, &claim.name);
            reported.short_claims.insert(key, shortage);
        }
    }
    reported
}

fn examine_object(record: &std::sync::Arc<Record>, context: &Context, found: &mut Found) {
    let namespace = context.view.get(&Key::new(registry::NAMESPACE, "", &record.key.namespace));
    if namespace.is_some_and(|namespace| namespace.header.deletion.is_some()) || !subjects::is_top(record) {
        return;
    }
    match record.key.kind {
        registry::NAMESPACE => found.add(cluster::of_namespace(record, context)),
        registry::POD => found.add(workloads::of_bare_pod(record, context)),
        _ if record.header.deletion.is_some() => {}
        registry::NODE => nodes::examine(record, context, found),
        registry::JOB => found.add(tasks::of_job(record, context)),
        registry::CRON_JOB => tasks::examine_cron_job(record, context, found),
        registry::SERVICE => found.add(services::examine(record, context)),
        registry::INGRESS => ingresses::examine(record, context, found),
        registry::AUTOSCALER => found.add(autoscalers::examine(record, context)),
        registry::PERSISTENT_VOLUME_CLAIM => claims::examine(record, context, found),
        registry::PERSISTENT_VOLUME => found.add(claims::of_volume(record)),
        registry::API_SERVICE => found.add(cluster::of_api_service(record)),
        kind if kind.is_custom() => gateways::examine(record, context, found),
        _ => workloads::examine(record, context, found),
    }
}

pub(crate) fn examine(subject: &Subject, context: &Context) -> Found {
    let mut found = Found::default();
    match subject {
        Subject::Cluster => {
            masters::examine(context, &mut found);
            cluster::examine(context, &mut found);
        }
        Subject::Hosts => ingresses::examine_shared(context, &mut found),
        Subject::Volumes => found.add(claims::without_destination(context)),
        Subject::IngressesOf(_) => {}
        Subject::Object(key) => {
            if let Some(record) = context.view.get(key) {
                examine_object(record, context, &mut found);
            }
        }
    }
    found
}
