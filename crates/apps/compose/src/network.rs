//! The Services and the NetworkPolicy of a Compose service. Pure.

use super::fields::{Fields, is_true, label, scalar};
use super::isolation::{self, NETWORK};
use super::ports::{self, Port};
use super::service::Parts;
use super::{NAME, Project, object};
use anyhow::Result;
use objects::compose::{ALL_PORTS, DNS_NAMES, DNS_NAMES_MAX, PREFER_READY, is_dns_name};
use objects::kinds::net::texts;
use objects::views::{Service, ServiceType};
use objects::{Value, ValueExt, json};
use std::collections::{BTreeMap, BTreeSet};

const ALIAS: &str = "alias.compose.balsa.dev";
/// A Service with a cluster IP must list a port.
const PLACEHOLDER_PORT: u16 = 9;

pub(crate) fn networks_of(service: &Value) -> Vec<&str> {
    let names =
        Vec::from_iter(service.at("networks").as_object().into_iter().flat_map(|all| all.keys()).map(String::as_str));
    if names.is_empty() { vec!["default"] } else { names }
}

/// The services that each further name resolves to.
pub(crate) fn aliases(services: &BTreeMap<String, Value>) -> BTreeMap<String, BTreeSet<String>> {
    let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, service) in services {
        let networks = service.at("networks").as_object().into_iter().flat_map(|all| all.values());
        let own = networks.flat_map(|network| texts(network, "aliases"));
        let own = own.chain(["container_name", "hostname"].into_iter().filter_map(|key| service.at(key).as_str()));
        let linked = texts(service, "links").into_iter().filter_map(|link| link.split_once(':'));
        for (service, alias) in own.map(|alias| (name.as_str(), alias)).chain(linked) {
            all.entry(alias.to_lowercase()).or_default().insert(service.into());
        }
    }
    all
}

fn service_ports<'a>(ports: impl Iterator<Item = (u16, &'a Port)>) -> Vec<Value> {
    let distinct: BTreeSet<(u16, u16, &str)> =
        ports.map(|(number, port)| (number, port.target, port.protocol.as_str())).collect();
    let entry = |(number, target, protocol): (u16, u16, &str)| json!({"name": format!("{}-{number}", protocol.to_lowercase()), "port": number, "targetPort": target, "protocol": protocol});
    distinct.into_iter().map(entry).collect()
}

/// As in Docker, a container is reachable while its health check fails.
fn service(name: &str, selector: &Value, ports: &[Value]) -> Value {
    let mut service =
        object("v1", "Service", name, json!({"publishNotReadyAddresses": true, "selector": selector, "ports": ports}));
    Service::edit(&mut service).metadata().annotations().set(json!({PREFER_READY: "true"}));
    service
}

/// A name with a stable address, at which every port is reachable.
fn host_name(project: &Project, name: &str, selector: &Value, ports: &[Value]) -> Value {
    let mut service = service(name, selector, ports);
    let written = project.services.keys().chain(project.aliases.keys()).map(|written| written.to_lowercase());
    let further = BTreeSet::from_iter(
        written.filter(|written| written != name && label(written) == name && is_dns_name(written)),
    );
    if !further.is_empty() {
        let listed = Vec::from_iter(further.into_iter().take(DNS_NAMES_MAX)).join(",");
        Service::edit(&mut service).metadata().annotations().insert(DNS_NAMES, listed);
    }
    if !project.has_containerd {
        Service::edit(&mut service).spec().cluster_ip().set("None");
        return service;
    }
    Service::edit(&mut service).metadata().annotations().insert(ALL_PORTS, "true");
    if ports.is_empty() {
        Service::edit(&mut service).spec().ports().set(json!([{"name": "placeholder", "port": PLACEHOLDER_PORT}]));
    }
    service
}

/// Adds the labels of a service's networks, and returns the peers that may connect to it.
///
/// With one network, the pods that a user adds to the namespace are peers too, such as a CronJob for dumps.
fn join_networks(project: &Project, definition: &Value, labels: &mut Value) -> Vec<Value> {
    let mut peers = Vec::new();
    for network in networks_of(definition) {
        let key = format!("{NETWORK}/{}", label(network));
        peers.extend(project.neighbors.peers(if project.has_several_networks { Some(&key) } else { None }));
        labels.object("").insert(key, "true".into());
        if let Some(key) = isolation::external_label(project.model, network) {
            peers.push(isolation::external_peer(&key));
            labels.object("").insert(key, "true".into());
        }
    }
    peers
}

fn ports_of(definition: &Value, fields: &mut Fields, parts: &mut Parts) -> Result<Vec<Port>> {
    let mut all = Vec::new();
    for entry in fields.list("ports") {
        all.extend(ports::parse(entry, &mut parts.unsupported)?);
    }
    let labels = definition.at("labels").as_object().into_iter().flatten();
    let routed = labels.filter(|(key, _)| key.starts_with("traefik.") && key.ends_with(".port"));
    let routed = routed.filter_map(|(_, port)| Some(scalar(port)?.parse::<std::num::NonZeroU16>().ok()?.get().into()));
    for entry in fields.list("expose").into_iter().chain(routed) {
        all.extend(ports::parse(entry, &mut Vec::new())?.into_iter().map(|port| Port { published: None, ..port }));
    }
    Ok(all)
}

/// Returns the labels that the pods need.
pub(crate) fn connect(project: &Project, definition: &Value, fields: &mut Fields, parts: &mut Parts) -> Result<Value> {
    let (ports, name) = (ports_of(definition, fields, parts)?, parts.name.clone());
    let selector = json!({NAME: name});
    let mut labels = selector.clone();
    let peers = join_networks(project, definition, &mut labels);
    for mut settings in fields.pairs("networks").into_values().map(|settings| Fields::of("networks.", settings)) {
        drop(settings.take("aliases"));
        parts.unsupported.extend(settings.unsupported());
    }
    let inside = service_ports(ports.iter().map(|port| (port.target, port)));
    parts.objects.push(host_name(project, &name, &selector, &inside));
    for (alias, services) in project.aliases.iter().filter(|(_, services)| services.contains(&parts.service)) {
        let host = label(alias);
        if !is_dns_name(alias) {
            parts.unsupported.push(format!("{alias} is not a valid host name; other services must use {host}"));
        }
        if project.services.keys().all(|other| label(other) != host) {
            let shared = json!({format!("{ALIAS}/{host}"): "true"});
            if services.len() > 1 {
                labels.object("").insert(format!("{ALIAS}/{host}"), "true".into());
                parts.notes.push(format!("the name {alias} leads to all of its services, whatever their networks"));
            }
            parts.objects.push(host_name(
                project,
                &host,
                if services.len() > 1 { &shared } else { &selector },
                &inside,
            ));
        } else if host != name {
            parts.unsupported.push(format!("the name {alias} leads only to the service of that name"));
        }
    }
    let networks = project.model.document.at("networks");
    let is_internal =
        networks_of(definition).iter().all(|name| networks.get(name).is_some_and(|one| is_true(one.at("internal"))));
    let mut outside = service_ports(ports.iter().filter_map(|port| Some((port.published?, port))));
    if !outside.is_empty() && (is_internal || definition.text("network_mode") == "host") {
        parts.notes.push("as in Docker, no port is published from an internal network or the host's network".into());
        outside.clear();
    }
    parts.objects.push(isolation::policy(&name, &peers, &outside, is_internal));
    if !outside.is_empty() {
        let mut published = service(&format!("{name}-published"), &selector, &outside);
        Service::edit(&mut published).spec().type_().set(ServiceType::LoadBalancer);
        parts.objects.push(published);
        parts.notes.push("its published ports can see a node's address in place of the client's".into());
    }
    Ok(labels)
}
