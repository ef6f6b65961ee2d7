//! Keeps the services that share data, or that have data on their host, on one node. Pure.

use super::service::Translated;
use super::{NAME, Options, earlier_workload};
use inventory::Inventory;
use inventory::pods;
use objects::storage::SELECTED_NODE;
use objects::views::{Deployment, Node, Pod, PodSpec, Workload};
use objects::volumes::moves::FOLLOWS;
use objects::{Value, ValueExt, json};
use std::collections::BTreeSet;

pub(crate) use inventory::pods::HOSTNAME;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Data {
    Claim(String),
    /// All host paths were on one Docker host, and links can join them.
    Host,
}

#[derive(Default)]
struct Group<'a> {
    data: BTreeSet<Data>,
    services: Vec<&'a mut Translated>,
}

pub(crate) fn data_of(spec: &Value) -> BTreeSet<Data> {
    let claims = pods::claims(PodSpec::of(spec)).map(|claim| Data::Claim(claim.into()));
    claims.chain(pods::host_paths(PodSpec::of(spec)).map(|_| Data::Host)).collect()
}

fn groups(services: &mut [Translated]) -> Vec<Group<'_>> {
    let mut groups: Vec<Group> = Vec::new();
    for service in services {
        let data = data_of(&Deployment::of(&service.workload).spec().template().spec().tree());
        if Deployment::of(&service.workload).kind() == "DaemonSet" {
            if data.iter().any(|one| *one != Data::Host) {
                service
                    .parts
                    .unsupported
                    .push("its claims are on one node, so it runs only there; use host paths".into());
            }
        } else if !data.is_empty() {
            let mut joined = Group { data: data.clone(), services: vec![service] };
            for mut other in groups.extract_if(.., |other| !other.data.is_disjoint(&data)) {
                joined.data.append(&mut other.data);
                joined.services.append(&mut other.services);
            }
            groups.push(joined);
        }
    }
    groups
}

/// The nodes that have a service's data since an earlier import.
fn present_nodes(service: &Translated, namespace: &str, cluster: &Inventory) -> BTreeSet<String> {
    let claims = pods::claims(Deployment::of(&service.workload).spec().template().spec());
    let claims = claims.filter_map(|claim| cluster.get("PersistentVolumeClaim", namespace, claim));
    let mut nodes = BTreeSet::from_iter(claims.filter_map(|claim| claim.annotation(SELECTED_NODE)));
    let earlier = earlier_workload(cluster, namespace, &service.parts.name).map(|one| one.at("spec.template.spec"));
    if let Some(spec) = earlier.filter(|spec| nodes.is_empty() && !data_of(spec).is_empty()) {
        let own = cluster.all("Pod", namespace).filter(|pod| pod.label(NAME) == Some(&service.parts.name));
        match PodSpec::of(spec).node_selector().get(HOSTNAME) {
            Some(node) => _ = nodes.insert(node),
            None => nodes.extend(own.filter_map(|pod| Pod::of(pod).spec().member("nodeName").as_str())),
        }
    }
    nodes.into_iter().map(String::from).collect()
}

/// This host if it is a node, because it has the host paths. Otherwise, the node with the most memory.
fn new_node(group: &Group, cluster: &Inventory, options: &Options) -> Option<String> {
    let fits = |node: &Node| {
        objects::kinds::node::condition(&node.tree(), "Ready") == "True"
            && !node.spec().unschedulable()
            && node.spec().taints().iter().all(|taint| taint.effect() == "PreferNoSchedule")
            && group.services.iter().all(|service| {
                pods::may_run_on(Deployment::of(&service.workload).spec().template().spec(), &node.tree())
            })
    };
    let rank = |node: &Node| {
        let memory = objects::storage::bytes(&node.status().allocatable().member("memory").tree());
        std::cmp::Reverse((node.name() == options.host_name, memory))
    };
    options
        .node
        .clone()
        .or_else(|| Some(cluster.all("Node", "").map(Node::of).filter(fits).min_by_key(rank)?.name().into()))
}

/// Whether a user who cannot read the nodes has placed the group before. Its claims keep it on their node, and naming that
/// node would only restart it.
fn keeps_affinity(group: &Group, namespace: &str, cluster: &Inventory) -> bool {
    let mut earlier = group.services.iter().map(|one| earlier_workload(cluster, namespace, &one.parts.name));
    cluster.all("Node", "").next().is_none()
        && !group.data.contains(&Data::Host)
        && earlier.all(|one| {
            one.is_some_and(|one| Workload::of(one).spec().template().spec().affinity().pod_affinity().is_object())
        })
}

pub(crate) fn place(services: &mut [Translated], namespace: &str, cluster: &Inventory, options: &Options) {
    // The scheduler keeps a single service with its claims.
    for group in
        groups(services).into_iter().filter(|group| group.services.len() > 1 || group.data.contains(&Data::Host))
    {
        let present = BTreeSet::from_iter(group.services.iter().flat_map(|one| present_nodes(one, namespace, cluster)));
        let common = present.first().cloned().or_else(|| new_node(&group, cluster, options));
        let names = BTreeSet::from_iter(group.services.iter().map(|service| service.parts.name.clone()));
        let keeps_affinity = options.node.is_none() && present.len() < 2 && keeps_affinity(&group, namespace, cluster);
        let can_move = !group.data.contains(&Data::Host);
        for service in group.services {
            let node = present_nodes(service, namespace, cluster).pop_first().or(common.clone());
            let Translated { workload, parts, .. } = service;
            let (Some(node), false) = (node, keeps_affinity) else {
                let selector = json!({"matchExpressions": [{"key": NAME, "operator": "In", "values": names}]});
                let path = "spec.template.spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution";
                workload.set(path, json!([{"labelSelector": selector, "topologyKey": HOSTNAME}]));
                parts
                    .unsupported
                    .push("no node is known for its data, so it can start without that data; pass --node".into());
                continue;
            };
            if present.len() > 1 {
                let nodes = Vec::from_iter(present.iter().cloned()).join(" and ");
                parts
                    .unsupported
                    .push(format!("it shares data that is on {nodes}; move it to one node with `balsa volume move`"));
            } else if options.node.as_ref().is_some_and(|wanted| *wanted != node) {
                parts.unsupported.push(format!("--node does not move it away from its data on {node}"));
            }
            parts.notes.push(format!("it runs only on the node {node}, with its data"));
            let host_name = cluster.get("Node", "", &node).and_then(|node| node.label(HOSTNAME)).unwrap_or(&node);
            Deployment::edit(workload).spec().template().spec().node_selector().insert(HOSTNAME, host_name);
            if can_move && Deployment::of(workload).kind() == "Deployment" {
                Deployment::edit(workload).metadata().annotations().insert(FOLLOWS, "true");
            }
        }
    }
}
