//! Records which namespace holds each host name, and reports the objects that name another namespace's host.
//!
//! `gateway::hosts` has the rules.

use crate::{ANY_KIND, Action, Context, Definition, Plan};
use gateway::hosts::{self, RECORD, RECORD_KEY, RECORD_NAMESPACE};
use objects::views::ConfigMap;
use objects::{Key, json, registry};
use state::{Event, View};

pub(crate) const CONTROLLER: Definition = Definition {
    name: "hosts",
    watches: &[(ANY_KIND, |event, view| Vec::from_iter(matters(event, view).then(key)))],
    other_keys: |_| vec![key()],
    reconcile,
    ..Definition::BASE
};

/// A record must fit in a ConfigMap. Further hosts of the namespace go by the age of their objects.
const RECORD_BYTES_MAX: usize = 900 << 10;
/// Events are removed after an hour, and a conflict can last longer.
const REPORT_EVERY_MS: i64 = 600_000;
const EVENTS_MAX: usize = 100;

/// Hosts compete with each other, so all are reconciled together.
fn key() -> Key {
    Key::new(registry::CONFIG_MAP, RECORD_NAMESPACE, RECORD)
}

fn matters(event: &Event, view: &View) -> bool {
    let kind = &event.key.kind;
    hosts::matters(&event.key) || (kind.is_custom() && gateway::kind_ids(view).any(|id| id == *kind))
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan, mut records) = (context.view, Plan::default(), Plan::default());
    if view.get(&Key::new(registry::NAMESPACE, "", RECORD_NAMESPACE)).is_none() {
        return plan;
    }
    let hosts = gateway::hosts(view);
    let held = hosts.by_namespace();
    for (namespace, names) in &held {
        let (own, mut text) = (hosts::record_key(namespace), String::new());
        for name in names {
            if text.len() < RECORD_BYTES_MAX {
                text.extend([name, "\n"]);
            }
        }
        let stored = view.get(&own);
        let mut object = stored.map_or_else(
            || json!({"metadata": {"name": own.name, "namespace": own.namespace}}),
            |stored| stored.value(),
        );
        ConfigMap::edit(&mut object).data().set(json!({RECORD_KEY: text}));
        records.put(own.kind, stored, object);
    }
    for record in view.list(registry::CONFIG_MAP, RECORD_NAMESPACE, None) {
        let namespace = record.key.name.strip_prefix(RECORD).and_then(|rest| rest.strip_prefix('.'));
        if namespace.is_some_and(|namespace| !held.contains_key(namespace)) && record.header.deletion.is_none() {
            records.delete(record, None);
        }
    }
    if !hosts.is_enforced {
        // The rules start only after the hosts that are shared today have been recorded.
        if records.actions.is_empty() {
            records.create(key.kind, json!({"metadata": {"name": key.name, "namespace": key.namespace}}));
        }
        return records;
    }
    // A host that moves must never be recorded for two namespaces.
    plan.together(records, Vec::new());
    for (object, denied) in &hosts.denied {
        let (Some(record), Some(host)) = (view.get(object), denied.first()) else { continue };
        let warning = objects::Event::warning("HostnameConflict", hosts::conflict(host));
        let event = crate::event(view, record, "ingress-controller", warning, context.now);
        if matches!(event, Action::Create { .. }) && record.header.deletion.is_none() && plan.actions.len() < EVENTS_MAX
        {
            plan.actions.push(event);
        }
        plan.wake_after(REPORT_EVERY_MS);
    }
    plan
}
