//! The LoadBalancer Service that holds the address of a Gateway.

use crate::Plan;
use gateway::address::OwnAddress;
use netplan::project::GATEWAY_ANNOTATION;
use objects::kinds::service::pool_addresses;
use objects::network::Settings;
use objects::views::{Gateway, Service};
use objects::{Key, Record, Value, ValueExt, json, registry};
use state::View;
use std::collections::BTreeSet;
use std::net::IpAddr;

const NAME_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
const LABEL_BYTES_MAX: usize = 63;

/// Draws node ports. An update by a controller does not pass the API's allocation.
pub(super) struct NodePorts<'a> {
    pub(super) view: &'a View,
    pub(super) drawn: BTreeSet<u16>,
}

impl NodePorts<'_> {
    fn draw(&mut self) -> Option<u16> {
        let is_claimed =
            |port: &u16| self.view.get(&Key::new(registry::NODE_PORT_CLAIM, "", &port.to_string())).is_some();
        // Users choose their ports from the start of the range.
        let port =
            Settings::of(self.view).node_ports.rev().find(|port| !self.drawn.contains(port) && !is_claimed(port))?;
        self.drawn.insert(port);
        Some(port)
    }
}

/// Plans the Service. Returns the Gateway's addresses, or the reason and the message why it has none.
pub(super) fn reconcile(
    gateway: &Record,
    own: &OwnAddress,
    node_ports: &mut NodePorts,
    plan: &mut Plan,
) -> Result<Vec<IpAddr>, (&'static str, String)> {
    let requested = own.requested.clone().map_err(|why| ("AddressNotUsable", why))?;
    let (key, object) = (&own.service_key, gateway.parsed());
    if own.service.is_none() && node_ports.view.get(key).is_some() {
        return Err(("AddressNotAssigned", format!("the Service {} belongs to another object; delete it", key.name)));
    }
    let mut ports = Vec::new();
    for &(protocol, port) in &own.ports {
        let node_port = own.node_port(protocol, port).or_else(|| node_ports.draw());
        let node_port = node_port.ok_or(("AddressNotAssigned", "no node port is free; widen nodePortRange".into()))?;
        let name = format!("{}-{port}", protocol.to_lowercase());
        ports
            .push(json!({"name": name, "protocol": protocol, "port": port, "targetPort": port, "nodePort": node_port}));
    }
    if ports.is_empty() || gateway.header.deletion.is_some() {
        return Ok(Vec::new());
    }
    let owner = json!({
        "apiVersion": format!("{}/v1", gateway::GROUP), "kind": "Gateway", "name": gateway.key.name,
        "uid": gateway.header.uid, "controller": true,
    });
    let new = || json!({"metadata": {"name": key.name, "namespace": key.namespace, "ownerReferences": [owner]}, "spec": {"type": "LoadBalancer"}});
    let mut service: Value = own.service.as_ref().map_or_else(new, |stored| stored.value());
    for field in ["labels", "annotations"] {
        let wanted =
            Gateway::of(&object).spec().infrastructure().member(field).tree().as_object().cloned().unwrap_or_default();
        if !wanted.is_empty() {
            service.object(&format!("metadata.{field}")).extend(wanted);
        }
    }
    if gateway.key.name.len() <= LABEL_BYTES_MAX {
        Service::edit(&mut service).metadata().labels().insert(NAME_LABEL, gateway.key.name.as_str());
    }
    Service::edit(&mut service).metadata().annotations().insert(GATEWAY_ANNOTATION, gateway.key.name.as_str());
    Service::edit(&mut service).spec().ports().set(ports);
    match requested {
        Some(address) => Service::edit(&mut service).spec().load_balancer_ip().set(address.to_string()),
        None => Service::edit(&mut service).spec().load_balancer_ip().remove(),
    }
    let addresses = pool_addresses(&service);
    plan.put(registry::SERVICE, own.service.as_ref(), service);
    if addresses.is_empty() || requested.is_some_and(|address| !addresses.contains(&address)) {
        return Err(("AddressNotAssigned", format!("the Service {} has no address yet; see its events", key.name)));
    }
    Ok(addresses)
}
