//! Removes a terminating pod with `balsa.dev/fence-after` from an unreachable node, once its lease must have expired.
//!
//! The first step marks the pod, after which no master renews its lease. The second records the time at which this leader
//! saw the mark. The third deletes the pod. A new leader repeats the second step, and so waits the full time again.

use crate::workloads::workload::set_annotation;
use crate::{Context, Definition, Plan};
use objects::fence::{self, MARK};
use objects::kinds::node::{CAPABILITY_FENCING, condition, has_capability};
use objects::views::Pod;
use objects::{Event, Key, Record, ValueExt, registry, storage};
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "fencing",
    lane: crate::Lane::Reserved,
    watches: &[
        (registry::POD, |event, _| terminating(event.new.iter())),
        (registry::NODE, |event, view| terminating(view.pods_of_node(&event.key.name))),
    ],
    other_keys: |view| terminating(view.list(registry::POD, "", None)),
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "fencing-controller";

fn terminating<'a>(pods: impl Iterator<Item = &'a Arc<Record>>) -> Vec<Key> {
    let may_opt_in = |pod: &Record| pod.annotation(fence::AFTER).is_some();
    pods.filter(|pod| pod.header.deletion.is_some() && may_opt_in(pod)).map(|pod| pod.key.clone()).collect()
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan, tenure) = (context.view, Plan::default(), context.facts.tenure);
    let Some(record) = view.get(key).filter(|pod| pod.header.deletion.is_some()) else { return plan };
    let mut pod = record.value();
    let node = view.get(&Key::new(registry::NODE, "", Pod::of(&pod).spec().node_name()));
    let (Some(period_ms), Some(node)) = (fence::period_ms(Pod::of(&pod)), node) else { return plan };
    let (machine, wait_ms) = (node.value(), fence::wait_ms(period_ms));
    if Pod::of(&pod).metadata().deletion_grace_period_seconds() == Some(0)
        || !has_capability(&machine, CAPABILITY_FENCING)
        || storage::is_pinned(&pod, |key| view.get(key).map(|found| found.value()))
    {
        return plan;
    }
    let seen_at = |mark: &str| {
        mark.strip_prefix(&format!("{:x}/", tenure.id))?.parse::<i64>().ok().filter(|ms| *ms <= tenure.elapsed_ms)
    };
    match pod.annotation(MARK).map(seen_at) {
        None if condition(&machine, "Ready") != "Unknown" => return plan,
        None => {
            set_annotation(&mut pod, MARK, "revoked");
            let message = format!(
                "Node {} is unreachable; the pod's lease is revoked, and the pod is removed in {} s",
                node.key.name,
                (wait_ms + 999) / 1_000
            );
            plan.tell(record, COMPONENT, Event::warning("Fencing", &message), context);
        }
        Some(None) => set_annotation(&mut pod, MARK, format!("{:x}/{}", tenure.id, tenure.elapsed_ms)),
        Some(Some(since_ms)) if since_ms + wait_ms > tenure.elapsed_ms => {
            plan.wake_after(since_ms + wait_ms - tenure.elapsed_ms)
        }
        Some(Some(_)) => {
            let mut together = Plan::default();
            super::storage::attachments::revoke(record, view, &mut together);
            if together.actions.is_empty() {
                plan.delete(record, Some(0));
            } else {
                together.delete(record, Some(0));
                plan.together(together, Vec::new());
            }
            plan.tell(
                record,
                COMPONENT,
                Event::normal("Fenced", "The pod's lease has expired, so it can be replaced"),
                context,
            );
        }
    }
    plan.put(registry::POD, Some(record), pod);
    plan
}
