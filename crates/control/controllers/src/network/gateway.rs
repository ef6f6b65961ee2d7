//! Writes the statuses of GatewayClasses, Gateways and HTTPRoutes, and creates the built-in class.

use crate::{ANY_KIND, Context, Definition, Plan, network::exposure};
use objects::{Key, Timestamp, Value, ValueExt, json, registry};
use state::{Event, View};

pub(crate) const CONTROLLER: Definition = Definition {
    name: "gateway",
    watches: &[(ANY_KIND, |event, view| Vec::from_iter(matters(event, view).then(key)))],
    other_keys: |_| vec![key()],
    since: 2,
    reconcile,
    ..Definition::BASE
};

/// Gateways compete for ports, so all are reconciled together.
fn key() -> Key {
    Key::new(registry::DEFINITION, "", gateway::GROUP)
}

fn matters(event: &Event, view: &View) -> bool {
    let is_installed = || gateway::kind_ids(view).next().is_some();
    match event.key.kind {
        registry::DEFINITION => event.key.name.ends_with(gateway::GROUP),
        registry::NODE => is_installed() && exposure::changes_entry(event),
        registry::SERVICE | registry::SECRET | registry::NAMESPACE => is_installed(),
        _ if gateway::hosts::matters(&event.key) => is_installed(),
        kind => kind.is_custom() && gateway::kind_ids(view).any(|id| id == kind),
    }
}

/// Gives each condition in `status` its transition time. A condition keeps the one at its place in `old`.
fn stamp(status: &mut Value, old: &Value, now: Timestamp) {
    for (field, list) in status.as_object_mut().into_iter().flatten() {
        for (i, item) in list.as_array_mut().into_iter().flatten().enumerate() {
            let before = &old[field][i];
            match field.as_str() {
                "conditions" if ["type", "status"].iter().all(|part| item[part] == before[part]) => {
                    item.default_to("lastTransitionTime", before["lastTransitionTime"].clone())
                }
                "conditions" => item.default_to("lastTransitionTime", now.rfc3339()),
                _ => stamp(item, before, now),
            }
        }
    }
}

fn reconcile(_: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let [Some(classes), gateways, ..] = gateway::definitions(view) else { return plan };
    if !classes.is_terminating && view.get(&Key::new(classes.id, "", gateway::CLASS)).is_none() {
        plan.create(
            classes.id,
            json!({"metadata": {"name": gateway::CLASS}, "spec": {"controllerName": gateway::CONTROLLER}}),
        );
    }
    let nodes = exposure::entry_nodes(view).into_iter().flat_map(|(_, addresses)| addresses);
    // The API allows 16 addresses.
    let addresses: Vec<Value> = nodes.take(16).map(|ip| json!({"type": "IPAddress", "value": ip})).collect();
    for (record, mut status) in gateway::resolve(view).statuses {
        let mut object = record.value();
        if gateways.as_ref().is_some_and(|gateways| gateways.id == record.key.kind) {
            status["addresses"] = addresses.clone().into();
            if addresses.is_empty() {
                let why = "no Ready worker runs the proxy; it needs root and the containerd runtime";
                [("status", "False"), ("reason", "AddressNotAssigned"), ("message", why)]
                    .into_iter()
                    .for_each(|(field, value)| status["conditions"][1][field] = value.into());
            }
        }
        if status == json!({"parents": []}) && object.items("status.parents").is_empty() {
            continue;
        }
        stamp(&mut status, object.at("status"), context.now);
        object["status"] = status;
        plan.put(record.key.kind, Some(&record), object);
    }
    plan
}
