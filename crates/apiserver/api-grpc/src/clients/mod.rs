//! `Observe.Clients`: finds what a NetworkPolicy for a namespace could cut off.

mod mentions;

use crate::Sender;
use crate::placement::compute;
use authz::Attributes;
use front::Front;
use objects::views::{Node, Pod};
use objects::{Key, Record, Status, registry};
use protos::observe as pb;
use state::View;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The addresses and names of pods, by their node.
type Targets = BTreeMap<String, Vec<(String, String)>>;

fn peer(record: &Record, labels: impl Iterator<Item = (String, String)>, view: &View) -> pb::Peer {
    let namespace = view.get(&Key::new(registry::NAMESPACE, "", &record.key.namespace));
    let namespace_labels = namespace.into_iter().flat_map(|namespace| namespace.header.labels.iter());
    pb::Peer {
        namespace: record.key.namespace.to_string(),
        kind: registry::must(record.key.kind).kind.into(),
        name: record.key.name.to_string(),
        labels: labels.collect(),
        namespace_labels: namespace_labels.map(|(key, value)| (key.to_string(), value.to_string())).collect(),
    }
}

/// A finished pod has released its addresses, and those of the host's network are its node's.
fn own_addresses(pod: &Record) -> &[IpAddr] {
    let has_finished = matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"));
    if has_finished || pod.view::<Pod>().spec().host_network() { &[] } else { &pod.header.pod_ips }
}

fn targets(namespace: &str, view: &View) -> Targets {
    let is_ready = |name: &str| {
        let node = view.get(&Key::new(registry::NODE, "", name));
        node.is_some_and(|node| node.view::<Node>().status().conditions().is_true("Ready"))
    };
    let mut targets = Targets::new();
    for pod in view.list(registry::POD, namespace, None) {
        let Some(node) = pod.header.node_name.as_deref().filter(|node| is_ready(node)) else { continue };
        for address in own_addresses(pod) {
            targets.entry(node.into()).or_default().push((address.to_string(), pod.key.name.to_string()));
        }
    }
    targets
}

/// Adds the pod behind each client address. Leaves out the target's own node, the proxies and the pods that are gone.
fn identify(by_node: Vec<(String, Vec<pb::Connection>)>, view: &View) -> Vec<pb::Connection> {
    let all_pods = view.list(registry::POD, "", None);
    let pods =
        BTreeMap::from_iter(all_pods.flat_map(|pod| own_addresses(pod).iter().map(move |address| (*address, pod))));
    let mut subnets = Vec::new();
    for node in view.list(registry::NODE, "", None) {
        let listed = node.view::<Node>().spec().pod_cidrs().iter();
        subnets.extend(listed.filter_map(|text| text.parse::<ipnet::IpNet>().ok()));
    }
    let mut identified = Vec::new();
    for (node, connections) in by_node {
        let node = view.get(&Key::new(registry::NODE, "", &node)).map(|node| node.value()).unwrap_or_default();
        let local = objects::kinds::node::internal_addresses(&node);
        for mut connection in connections {
            let Ok(address) = connection.client_address.parse::<IpAddr>() else { continue };
            // A node uses the first address of its subnet in a tunnel.
            let is_no_host = |subnet: &ipnet::IpNet| subnet.contains(&address) && subnet.network() != address;
            if let Some(pod) = pods.get(&address) {
                let labels = pod.header.labels.iter().map(|(key, value)| (key.to_string(), value.to_string()));
                connection.client = Some(peer(pod, labels, view));
            } else if local.contains(&address) || subnets.iter().any(is_no_host) {
                continue;
            }
            identified.push(connection);
        }
    }
    identified
}

pub(crate) async fn list(
    front: &Front,
    sender: &Sender,
    asked: pb::ClientsRequest,
) -> Result<pb::ClientsResponse, Status> {
    let needed = Attributes {
        verb: "create",
        group: "networking.k8s.io",
        resource: "networkpolicies".into(),
        namespace: &asked.namespace,
        ..Attributes::default()
    };
    front.authorize_read((&sender.0, &sender.1), &needed)?;
    if asked.namespace.is_empty() {
        return Err(Status::bad_request("namespace: Required value"));
    }
    let namespace = asked.namespace.clone();
    let targets = compute(front, sender, move |view| Ok(targets(&namespace, &view))).await?;
    let ask = async |(node, pods): (String, Vec<(String, String)>)| {
        let result = front::connections::ask_worker(front, &node, &asked.namespace, pods).await;
        (node, result)
    };
    let mut response = pb::ClientsResponse::default();
    let mut by_node = Vec::new();
    for (node, result) in futures::future::join_all(targets.into_iter().map(ask)).await {
        match result {
            Ok(connections) => by_node.push((node, connections)),
            Err(why) => _ = response.unchecked_nodes.insert(node, why),
        }
    }
    compute(front, sender, move |view| {
        response.connections = identify(by_node, &view);
        response.mentions = mentions::of(&asked.namespace, &view);
        Ok(response)
    })
    .await
}
