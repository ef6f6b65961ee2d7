//! Writes the statuses of GatewayClasses, Gateways, routes and policies, and creates the built-in class.

use crate::network::{conditions, exposure, gateway_service};
use crate::wakes::versions;
use crate::{ANY_KIND, Context, Definition, Plan};
use netplan::gateway::Gateway;
use objects::views::{self, ConfigMap, GatewayStatus};
use objects::{Key, Value, json, registry};
use state::{Event, View};
use std::net::IpAddr;

/// The limit of the API.
const ADDRESSES_MAX: usize = 16;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "gateway",
    watches: &[(ANY_KIND, |event, view| Vec::from_iter(matters(event, view).then(key)))],
    other_keys: |_| vec![key()],
    reconcile,
    ..Definition::BASE
};

/// Gateways compete for ports, so all are reconciled together.
fn key() -> Key {
    Key::new(registry::DEFINITION, "", gateway::GROUP)
}

fn may_have_ca(config_map: &objects::Record) -> bool {
    config_map.view::<ConfigMap>().data().get("ca.crt").is_some()
}

fn matters(event: &Event, view: &View) -> bool {
    let is_installed = || gateway::kind_ids(view).next().is_some();
    match event.key.kind {
        registry::DEFINITION => event.key.name.ends_with(gateway::GROUP),
        registry::NODE => is_installed() && exposure::changes_proxy(event),
        registry::SERVICE | registry::SECRET | registry::NAMESPACE => is_installed(),
        registry::CONFIG_MAP if event.key == objects::network::key() || versions(event).any(may_have_ca) => {
            is_installed()
        }
        _ if gateway::hosts::matters(&event.key) => is_installed(),
        kind => kind.is_custom() && crd::kind_by_id(view, kind).is_some_and(|kind| kind.group == gateway::GROUP),
    }
}

/// The addresses of the workers that serve a Gateway without an address of its own.
fn shared_addresses(
    object: views::Gateway,
    served: &Gateway,
    view: &View,
) -> Result<Vec<IpAddr>, (&'static str, String)> {
    let ports = Vec::from_iter(served.listeners.iter().map(|listener| listener.port));
    let published = Vec::from_iter(object.status().addresses().iter().map(|address| address.value()));
    let nodes = exposure::proxy_nodes(view, &ports, &published);
    let mut addresses = Vec::from_iter(exposure::addresses_of(&nodes).listed.iter().filter_map(|address| address.ip));
    if addresses.is_empty() {
        let why = "no Ready worker runs the proxy; it needs root, the containerd runtime and free ports";
        return Err(("AddressNotAssigned", why.into()));
    }
    addresses.truncate(ADDRESSES_MAX);
    Ok(addresses)
}

fn reconcile(_: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(classes) = gateway::definition(view, "gatewayclasses") else { return plan };
    let gateways = gateway::definition(view, "gateways");
    if !classes.is_terminating && view.get(&Key::new(classes.id, "", gateway::CLASS)).is_none() {
        plan.create(
            classes.id,
            json!({"metadata": {"name": gateway::CLASS}, "spec": {"controllerName": gateway::CONTROLLER}}),
        );
    }
    let (resolution, mut node_ports) =
        (gateway::resolve(view), gateway_service::NodePorts { view, drawn: Default::default() });
    for (record, mut status) in resolution.statuses {
        let mut object = record.value();
        if gateways.as_ref().is_some_and(|gateways| gateways.id == record.key.kind) {
            let addresses = match resolution.own_addresses.get(&record.key) {
                Some(own) => gateway_service::reconcile(&record, own, &mut node_ports, &mut plan),
                None => {
                    let served = resolution.gateways.get(&(record.key.namespace.clone(), record.key.name.clone()));
                    shared_addresses(views::Gateway::of(&object), served.unwrap_or(&Gateway::default()), view)
                }
            };
            let entries: Value =
                addresses.iter().flatten().map(|ip| json!({"type": "IPAddress", "value": ip})).collect();
            GatewayStatus::edit(&mut status).addresses().set(entries);
            if let Err((reason, why)) = addresses {
                [("status", "False"), ("reason", reason), ("message", &why)]
                    .into_iter()
                    .for_each(|(field, value)| status["conditions"][1][field] = value.into());
            }
        }
        let is_empty = |list: &str| {
            status == json!({list: []}) && views::Gateway::of(&object).status().member(list).elements().next().is_none()
        };
        if is_empty("parents") || is_empty("ancestors") {
            continue;
        }
        conditions::carry_over(&mut status, &views::Gateway::of(&object).status().tree(), context.now);
        object["status"] = status;
        plan.put(record.key.kind, Some(&record), object);
    }
    plan
}
