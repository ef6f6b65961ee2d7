//! Events for people: written, counted when they repeat, and removed when they are old.
//!
//! Rules: kubernetes.io/docs/reference/kubernetes-api/cluster-resources/event-v1.

use crate::{Action, Context, Definition, Plan};
use objects::{Event, Key, Record, Timestamp, Value, ValueExt, json, registry};
use state::View;

pub(crate) const CONTROLLER: Definition =
    Definition { name: "events", primary: Some(registry::NAMESPACE), reconcile, ..Definition::BASE };

/// As in Kubernetes: an hour after it was last seen, an event goes.
const AGE_MAX_MS: i64 = 3_600_000;
/// Removed in one plan; the rest follows at once.
const BURST_MAX: usize = 500;
/// Old events may stay this much longer, so that they go in bunches.
const SWEEP_EVERY_MS: i64 = 60_000;

/// An Event about `about`. The same word about the same thing is one object that counts.
pub fn event(
    view: &View,
    about: &Record,
    component: &str,
    Event { ty, reason, message }: Event,
    now: Timestamp,
) -> Action {
    let kind = crd::kind_by_id(view, about.key.kind).unwrap_or(&registry::CUSTOM);
    let namespace = if about.key.namespace.is_empty() { "default" } else { about.key.namespace.as_str() };
    let time = now.rfc3339();
    let mut object = json!({
        "metadata": {"namespace": namespace},
        "involvedObject": {
            "apiVersion": kind.api_version(), "kind": kind.kind, "name": about.key.name.as_str(),
            "namespace": about.key.namespace.as_str(), "uid": about.header.uid.as_str(),
            "resourceVersion": about.header.revision.to_string(),
        },
        "reason": reason, "message": message, "type": ty, "count": 1,
        "source": {"component": component}, "reportingComponent": component, "reportingInstance": "",
        "firstTimestamp": time, "lastTimestamp": time,
    });
    match api::events::fold(view, &mut object, now) {
        Some(record) => Action::Update { record, object },
        None => Action::Create { kind: registry::EVENT, object },
    }
}

/// A time in the future does not count, because it would keep the event for ever.
fn last_seen(event: &Value, created: Timestamp, now: Timestamp) -> Timestamp {
    let times = ["series.lastObservedTime", "lastTimestamp", "eventTime"];
    let times = times.iter().filter_map(|path| Timestamp::parse(event.text(path)));
    times.filter(|time| !crate::clock::is_future(*time, now)).max().unwrap_or(created).max(created)
}

/// Removes the old events of a namespace.
pub(crate) fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let mut plan = Plan::default();
    let Some(namespace) = context.view.get(key).filter(|namespace| namespace.header.deletion.is_none()) else {
        return plan;
    };
    let mut next_ms = AGE_MAX_MS;
    for record in context.view.list(registry::EVENT, &namespace.key.name, None) {
        let created = record.header.created.unwrap_or_default();
        let young = AGE_MAX_MS - context.now.since_ms(created);
        let left_ms = if young > 0 {
            young
        } else {
            AGE_MAX_MS - context.now.since_ms(last_seen(&record.value(), created, context.now))
        };
        if left_ms > 0 && !crate::clock::is_future(created, context.now) {
            next_ms = next_ms.min(left_ms);
        } else if plan.actions.len() < BURST_MAX {
            plan.delete(record, None);
        } else {
            next_ms = 0;
        }
    }
    plan.wake_after(if next_ms == 0 { 0 } else { next_ms.max(SWEEP_EVERY_MS) });
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_in_the_future_does_not_keep_an_event() {
        let (created, now) = (Timestamp(1_000), Timestamp(1_700_000_000_000));
        assert_eq!(last_seen(&json!({"lastTimestamp": "2999-01-01T00:00:00Z"}), created, now), created);
    }
}
