//! Pods that are evicted or rejected by their node. Each is replaced, so only their repetition is a problem.

use super::Context;
use super::pods::{self, Trouble};
use crate::finding::{self, Finding, MINUTE_MS};
use crate::subjects;
use objects::views::Pod;
use objects::{Key, Record, Timestamp, registry};
use state::{Event, View};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// So many losses within the window recur.
const LOSSES_MIN: usize = 3;
const WINDOW_MS: i64 = 30 * MINUTE_MS;
/// Of each namespace.
const REMEMBERED_MAX: usize = 32;

/// The lost pods of StatefulSets and DaemonSets, which delete them at once. Each has the key of its workload.
#[derive(Default)]
pub(crate) struct Memory(BTreeMap<String, VecDeque<(Key, Arc<Record>)>>);

fn is_eviction(pod: &Record) -> bool {
    pod.view::<Pod>().status().reason() == "Evicted"
}

/// A pod that its node rejects fails without having had containers.
fn is_lost(pod: &Record) -> bool {
    let is_rejected = || pod.view::<Pod>().status().container_statuses().is_empty();
    pod.header.phase.as_deref() == Some("Failed") && (is_eviction(pod) || is_rejected())
}

fn is_deleted_promptly(pod: &Record) -> bool {
    pod.header.controller().is_some_and(|owner| ["StatefulSet", "DaemonSet"].contains(&&*owner.kind))
}

fn is_recent(pod: &Record, now: Timestamp) -> bool {
    now.since_ms(pod.header.created.unwrap_or_default()) < WINDOW_MS
}

impl Memory {
    pub(crate) fn observe(&mut self, event: &Event, view: &View) {
        let (Some(pod), None) = (&event.old, &event.new) else { return };
        if pod.key.kind != registry::POD || !is_deleted_promptly(pod) || !is_lost(pod) {
            return;
        }
        let own = self.0.entry(pod.key.namespace.to_string()).or_default();
        own.push_front((subjects::top(pod, view), pod.clone()));
        own.truncate(REMEMBERED_MAX);
    }

    pub(crate) fn forget_old(&mut self, now: Timestamp) {
        self.0.retain(|_, own| {
            own.retain(|(_, pod)| is_recent(pod, now));
            !own.is_empty()
        });
    }

    fn of<'a>(&'a self, workload: &'a Key) -> impl Iterator<Item = &'a Record> {
        let own = self.0.get(workload.namespace.as_str()).into_iter().flatten();
        own.filter(move |(key, _)| key == workload).map(|(_, pod)| pod.as_ref())
    }
}

/// Equal for the pods of one template.
fn version(pod: &Record) -> (Option<&str>, Option<&str>) {
    let revision = pod.header.labels.get("controller-revision-hash");
    (pod.header.controller().map(|owner| owner.uid.as_str()), revision.map(|hash| hash.as_str()))
}

/// `all` are the workload's pods. Those of an earlier template do not count, and rejections only while it lacks pods.
fn counted<'a>(workload: &'a Key, all: &[&'a Record], lacks_pods: bool, context: &Context<'a>) -> Vec<&'a Record> {
    let mut lost = Vec::from_iter(all.iter().copied().filter(|pod| is_lost(pod)).chain(context.losses.of(workload)));
    if lost.is_empty() {
        return lost;
    }
    let in_use = BTreeSet::from_iter(all.iter().filter(|pod| pods::is_active(pod)).map(|pod| version(pod)));
    let is_current = |pod: &Record| in_use.is_empty() || in_use.contains(&version(pod));
    lost.retain(|pod| is_recent(pod, context.now) && is_current(pod) && (lacks_pods || is_eviction(pod)));
    lost
}

pub(super) fn examine(workload: &Key, all: &[&Record], lacks_pods: bool, context: &Context) -> Option<Finding> {
    let lost = counted(workload, all, lacks_pods, context);
    Some(Trouble::of_failed(lost.get(LOSSES_MIN - 1)?, context)?.finding(workload, "keeps losing its pods"))
}

/// The open problem of a workload whose deleted pods an earlier leader has counted. It stays while the workload has a
/// recent replacement from that time, or loses further pods.
pub(super) fn counted_earlier(workload: &Key, all: &[&Record], context: &Context) -> Option<Key> {
    let elapsed_ms = context.facts.elapsed_ms;
    if elapsed_ms >= WINDOW_MS || !all.iter().any(|pod| is_deleted_promptly(pod)) {
        return None;
    }
    let id = finding::id_by_kind(workload);
    let is_open = crate::stored(context.view.get(&id)?).reason == "Evicted";
    let is_replacement = |pod: &&Record| (elapsed_ms + 1..WINDOW_MS).contains(&context.age_ms(pod));
    (is_open && (all.iter().any(is_replacement) || !counted(workload, all, false, context).is_empty())).then_some(id)
}
