//! Endpoints controller: keeps the EndpointSlices and the Endpoints of a Service in step with the pods it selects.
//! For a Service without a selector it mirrors the user's Endpoints to slices.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/endpoint-slices.

use crate::network::slices::{self, Group, Groups};
use crate::wakes::versions;
use crate::workloads::claim::owner_reference;
use crate::workloads::replicaset::ready_since;
use crate::{Context, Definition, Plan};
use objects::compose::MIN_READY_SECONDS;
use objects::kinds::endpoint_slice::SERVICE_NAME;
use objects::node_failure::is_last_resort;
use objects::views::{Endpoint, Endpoints, Pod, Service, ServicePort, ServiceType};
use objects::{Key, Record, Timestamp, Value, ValueExt, json, network, registry};
use state::{Event, View};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "endpoints",
    lane: crate::Lane::Reserved,
    primary: Some(registry::SERVICE),
    watches: &[
        (registry::POD, services_of_pod),
        (registry::ENDPOINTS, |event, _| vec![Key { kind: registry::SERVICE, ..event.key.clone() }]),
        (registry::ENDPOINT_SLICE, service_of_slice),
        (registry::NODE, services_of_node),
    ],
    other_keys: |view| {
        view.list(registry::ENDPOINTS, "", None).map(|one| Key { kind: registry::SERVICE, ..one.key.clone() }).collect()
    },
    reconcile,
    ..Definition::BASE
};

pub(crate) const ZONE: &str = "topology.kubernetes.io/zone";
const SLICE_CONTROLLER: &str = "endpointslice-controller.k8s.io";
const MIRROR_CONTROLLER: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The label, and its value, of the Endpoints that this controller writes.
const MANAGED: (&str, &str) = ("endpoints.kubernetes.io/managed-by", "endpoint-controller");
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
/// Addresses in one Endpoints object.
const ADDRESSES_MAX: usize = 1_000;

fn services_of_pod(event: &Event, view: &View) -> Vec<Key> {
    if let (Some(old), Some(new)) = (&event.old, &event.new) {
        let has_same_mark = new.header.pod_ips.is_empty() || is_last_resort(old) == is_last_resort(new);
        let (old, new) = (&old.header, &new.header);
        let same_state = has_same_mark
            && (old.ready, old.deletion.is_some(), &old.phase) == (new.ready, new.deletion.is_some(), &new.phase);
        if same_state && (&old.labels, &old.pod_ips, &old.node_name) == (&new.labels, &new.pod_ips, &new.node_name) {
            return Vec::new();
        }
    }
    let addressed = versions(event).filter(|pod| !pod.header.pod_ips.is_empty());
    addressed.flat_map(|pod| view.services_selecting(pod)).map(|service| service.key.clone()).collect()
}

pub(crate) fn service_of_slice(event: &Event, _: &View) -> Vec<Key> {
    let names = versions(event).filter_map(|slice| slice.header.labels.get(SERVICE_NAME));
    names.map(|name| Key::new(registry::SERVICE, &event.key.namespace, name)).collect()
}

/// An endpoint carries the zone of its node.
fn services_of_node(event: &Event, view: &View) -> Vec<Key> {
    let zone = |node: &Option<Arc<Record>>| node.as_ref().and_then(|node| node.header.labels.get(ZONE).cloned());
    let pods = view.pods_of_node(&event.key.name).take_while(|_| zone(&event.old) != zone(&event.new));
    pods.flat_map(|pod| view.services_selecting(pod)).map(|service| service.key.clone()).collect()
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let mut plan = wanted(key, context.view, context.now);
    // A terminating namespace accepts no new object, but its pods must leave their Services before they stop.
    let namespace = context.view.get(&Key::new(registry::NAMESPACE, "", &key.namespace));
    if namespace.is_some_and(|namespace| namespace.header.deletion.is_some()) {
        plan.actions.retain(|action| !creates(action));
    }
    plan
}

fn creates(action: &crate::Action) -> bool {
    match action {
        crate::Action::Create { .. } => true,
        crate::Action::Together { actions, .. } => actions.iter().any(creates),
        crate::Action::Update { .. } | crate::Action::Delete { .. } => false,
    }
}

fn wanted(key: &Key, view: &state::View, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let stored = view.get(&Key { kind: registry::ENDPOINTS, ..key.clone() });
    let is_ours = |record: &&Arc<Record>| record.header.labels.get(MANAGED.0).is_some_and(|value| value == MANAGED.1);
    let Some(record) = view.get(key) else {
        stored.filter(is_ours).into_iter().for_each(|endpoints| plan.delete(endpoints, None));
        slices::delete_all(key, &[SLICE_CONTROLLER, MIRROR_CONTROLLER], view, &mut plan);
        return plan;
    };
    if record.header.deletion.is_some() {
        return plan;
    }
    let service = record.value();
    let mut labels = json!(*record.header.labels);
    if Service::of(&service).spec().cluster_ip() == "None" {
        labels["service.kubernetes.io/headless"] = "".into();
    }
    match &record.header.selector {
        Some(selector) if Service::of(&service).spec().type_() != ServiceType::ExternalName => {
            let pods = view.pods_labelled(&key.namespace, selector);
            let unproven = unproven(record, &pods, now, &mut plan);
            let groups = selected(Service::of(&service), &pods, &unproven, view);
            slices::delete_all(key, &[MIRROR_CONTROLLER], view, &mut plan);
            slices::reconcile(record, owner_reference(record), (SLICE_CONTROLLER, &labels), &groups, view, &mut plan);
            write_endpoints(Service::of(&service), labels, &groups, stored, &mut plan);
        }
        _ => {
            // A Service that loses its selector keeps its slices, so it has endpoints until the user replaces them.
            if Service::of(&service).spec().type_() == ServiceType::ExternalName {
                slices::delete_all(key, &[SLICE_CONTROLLER], view, &mut plan);
            }
            let is_mirrored = |one: &&Arc<Record>| {
                one.header.deletion.is_none() && one.header.labels.get(SKIP_MIRROR).is_none_or(|skip| skip != "true")
            };
            match stored
                .filter(is_mirrored)
                .filter(|_| Service::of(&service).spec().type_() != ServiceType::ExternalName)
            {
                Some(endpoints) => {
                    let (owner, labels) = (owner_reference(endpoints), json!(*endpoints.header.labels));
                    let groups = mirrored(endpoints.view());
                    slices::reconcile(endpoints, owner, (MIRROR_CONTROLLER, &labels), &groups, view, &mut plan);
                }
                None => slices::delete_all(key, &[MIRROR_CONTROLLER], view, &mut plan),
            }
        }
    }
    plan
}

/// The ready pods that `MIN_READY_SECONDS` keeps from receiving traffic.
fn unproven<'a>(service: &Record, pods: &[&'a Arc<Record>], now: Timestamp, plan: &mut Plan) -> BTreeSet<&'a Key> {
    let Some(seconds) = service.annotation(MIN_READY_SECONDS).and_then(|text| text.parse::<u16>().ok()) else {
        return BTreeSet::new();
    };
    let mut remaining_ms = BTreeMap::new();
    let mut has_proven = false;
    for pod in pods.iter().filter(|pod| pod.header.ready && pod.header.deletion.is_none()) {
        let since = ready_since(pod.view()).unwrap_or_default();
        match since.plus_secs(seconds.into()).since_ms(now) {
            ..=0 => has_proven = true,
            ms => _ = remaining_ms.insert(&pod.key, ms),
        }
    }
    remaining_ms.values().for_each(|ms| plan.wake_after(*ms));
    if has_proven { remaining_ms.into_keys().collect() } else { BTreeSet::new() }
}

/// A port as slices and Endpoints list it.
fn port_entry(port: ServicePort, number: Option<i64>) -> Value {
    let mut entry = json!({"name": port.name(), "protocol": port.protocol(), "port": number});
    if !port.app_protocol().is_empty() {
        ServicePort::edit(&mut entry).app_protocol().set(port.app_protocol());
    }
    entry
}

/// The ports of a Service as a pod serves them. A named target port that the pod lacks is left out.
fn target_ports(service: Service, pod: &Value) -> Vec<Value> {
    let resolve = |port: ServicePort| match port.target_port().as_str() {
        Some(name) => {
            let mut declared = netplan::project::container_ports(pod);
            let named = declared.find(|one| one.name() == name && one.protocol() == port.protocol())?;
            Some(port_entry(port, named.container_port()))
        }
        None => Some(port_entry(port, port.target_port().as_i64())),
    };
    service.spec().ports().iter().filter_map(resolve).collect()
}

/// The fields of a pod that its endpoint depends on and that its header lacks.
fn selected(service: Service, pods: &[&Arc<Record>], unproven: &BTreeSet<&Key>, view: &View) -> Groups {
    let families = Vec::from_iter(service.spec().ip_families());
    let has_named_ports = service.spec().ports().iter().any(|port| port.target_port().as_str().is_some());
    let mut groups = Groups::new();
    for pod in pods.iter().filter(|pod| !matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"))) {
        let header = &pod.header;
        let ports = target_ports(service, &if has_named_ports { pod.value() } else { Value::Null });
        let terminating = header.deletion.is_some();
        let serving = header.ready && !unproven.contains(&pod.key);
        let ready = service.spec().publish_not_ready_addresses() || serving && !terminating;
        let mut endpoint = json!({
            "conditions": {"ready": ready, "serving": serving, "terminating": terminating},
            "targetRef": {"kind": "Pod", "namespace": pod.key.namespace, "name": pod.key.name, "uid": header.uid},
        });
        if let Some(name) = &header.node_name {
            endpoint["nodeName"] = name.as_str().into();
            let node = view.get(&Key::new(registry::NODE, "", name));
            if let Some(zone) = node.and_then(|node| node.header.labels.get(ZONE)) {
                endpoint["zone"] = zone.as_str().into();
            }
        }
        let spec = pod.view::<Pod>().spec();
        if spec.subdomain() == service.name() && !spec.hostname().is_empty() {
            endpoint["hostname"] = spec.hostname().into();
        }
        // A worker that runs pods as plain processes may report a loopback address, which no endpoint may have.
        let addresses = header.pod_ips.iter().filter(|address| !address.is_loopback());
        for address in addresses.filter(|address| families.contains(&network::family(**address))) {
            endpoint["addresses"] = json!([address]);
            Group::of(&mut groups, network::family(*address), &ports).push(endpoint.clone());
        }
    }
    // A family without endpoints has an empty slice, which shows that the Service was processed.
    for family in families {
        if !groups.values().any(|group| group.family == family) {
            Group::of(&mut groups, family, &[]);
        }
    }
    groups
}

fn mirrored(endpoints: Endpoints) -> Groups {
    let mut groups = Groups::new();
    for subset in endpoints.subsets() {
        let ports: Vec<Value> = subset.ports().iter().map(|port| port_entry(port.cast(), port.port())).collect();
        let ready = subset.addresses().iter().map(|address| (address, true));
        let not_ready = subset.not_ready_addresses().iter().map(|address| (address, false));
        for (address, ready) in ready.chain(not_ready).take(ADDRESSES_MAX) {
            let Ok(ip) = address.ip().parse::<IpAddr>() else { continue };
            let mut endpoint = json!({"addresses": [ip], "conditions": {"ready": ready}});
            copy_identity(&address.tree(), &mut endpoint);
            Group::of(&mut groups, network::family(ip), &ports).push(endpoint);
        }
    }
    groups
}

fn copy_identity(from: &Value, to: &mut Value) {
    for field in ["hostname", "nodeName", "targetRef"] {
        if let Some(value) = from.get(field).filter(|value| *value != "") {
            to[field] = value.clone();
        }
    }
}

/// Writes the Endpoints object: the first family only, and no terminating pods unless they are published as ready.
fn write_endpoints(
    service: Service,
    mut labels: Value,
    groups: &Groups,
    stored: Option<&Arc<Record>>,
    plan: &mut Plan,
) {
    let family = Vec::from_iter(service.spec().ip_families()).first().copied().unwrap_or("IPv4");
    let (mut subsets, mut n_addresses) = (Vec::new(), 0);
    for group in groups.values().filter(|group| group.family == family) {
        let mut lists: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        for endpoint in &group.endpoints {
            let ready = Endpoint::of(endpoint).conditions().ready() == Some(true);
            let lacks_ports = group.ports.is_empty() && !service.spec().ports().is_empty();
            if lacks_ports || !ready && Endpoint::of(endpoint).conditions().terminating() == Some(true) {
                continue;
            }
            n_addresses += 1;
            if n_addresses <= ADDRESSES_MAX {
                let mut address = json!({"ip": endpoint["addresses"][0]});
                copy_identity(endpoint, &mut address);
                lists.entry(if ready { "addresses" } else { "notReadyAddresses" }).or_default().push(address);
            }
        }
        if !lists.is_empty() {
            let mut ports = group.ports.clone();
            ports
                .iter_mut()
                .filter(|port| ServicePort::of(port).name().is_empty())
                .for_each(|port| ServicePort::edit(port).name().remove());
            lists.extend((!ports.is_empty()).then_some(("ports", ports)));
            subsets.push(json!(lists));
        }
    }
    let metadata = json!({"name": service.name(), "namespace": service.namespace()});
    let mut object = stored.map_or_else(|| json!({"metadata": metadata}), |stored| stored.value());
    labels[MANAGED.0] = MANAGED.1.into();
    Endpoints::edit(&mut object).metadata().labels().set(labels);
    match subsets.is_empty() {
        true => Endpoints::edit(&mut object).subsets().remove(),
        false => Endpoints::edit(&mut object).subsets().set(subsets),
    }
    if n_addresses > ADDRESSES_MAX {
        Endpoints::edit(&mut object).metadata().annotations().insert(OVER_CAPACITY, "truncated");
    } else if object.annotation(OVER_CAPACITY).is_some() {
        Endpoints::edit(&mut object).metadata().annotations().members_mut().remove(OVER_CAPACITY);
    }
    plan.put(registry::ENDPOINTS, stored, object);
}
