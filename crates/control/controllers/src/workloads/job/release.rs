//! Removes the tracking finalizer from pods that no Job will count: their Job is gone, finished, or has released them.

use super::{TRACKING, is_ours, is_tracked};
use crate::workloads::workload::without_finalizer;
use crate::{Context, Definition, Plan};
use objects::kinds::job::outcome;
use objects::views::Job;
use objects::{Key, registry};
use state::{Event, View};

pub(crate) const CONTROLLER: Definition = Definition {
    name: "job-release",
    watches: &[
        (registry::POD, |event, _| event.new.iter().filter(|pod| is_tracked(pod)).map(|pod| pod.key.clone()).collect()),
        (registry::JOB, pods_of_ended_job),
    ],
    other_keys: |view| {
        view.list(registry::POD, "", None).filter(|pod| is_tracked(pod)).map(|pod| pod.key.clone()).collect()
    },
    reconcile,
    ..Definition::BASE
};

fn pods_of_ended_job(event: &Event, view: &View) -> Vec<Key> {
    let has_ended =
        event.new.as_ref().is_none_or(|job| job.header.deletion.is_some() || outcome(&job.value()).is_some());
    let pods = event.old.iter().filter(|_| has_ended).flat_map(|job| view.owned_by(&job.header.uid));
    pods.filter(|pod| is_tracked(pod)).map(|pod| pod.key.clone()).collect()
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let mut plan = Plan::default();
    let Some(pod) = context.view.get(key).filter(|pod| is_tracked(pod)) else { return plan };
    let job = pod.header.controller().and_then(|owner| {
        context
            .view
            .get(&Key::new(registry::JOB, &key.namespace, &owner.name))
            .filter(|job| job.header.uid == owner.uid)
    });
    let will_count = job.is_some_and(|record| {
        let job = record.value();
        !is_ours(Job::of(&job)) || (record.header.deletion.is_none() && outcome(&job).is_none())
    });
    if !will_count {
        plan.update(pod, without_finalizer(pod.value(), TRACKING));
    }
    plan
}
