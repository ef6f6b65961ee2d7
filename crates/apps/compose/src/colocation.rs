//! Finds the workloads that must run on one node, and places their data without naming that node in a release. Pure.
//!
//! A bound claim keeps its pods on its node, wherever it moves. So only the first binding needs a decision.

use super::Options;
use inventory::Inventory;
use inventory::pods::{self, HOSTNAME};
use objects::storage::SELECTED_NODE;
use objects::views::{Node, Object, PodSpec, PodTemplateSpec};
use objects::volumes::moves::FOLLOWS;
use objects::{Value, ValueExt};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Data {
    Claim(String),
    /// All host paths were on one Docker host, and links can join them.
    Host,
}

/// Workloads that are connected by their data.
#[derive(Default)]
pub(crate) struct Group {
    pub(crate) data: BTreeSet<Data>,
    /// Positions in the list of workloads.
    pub(crate) members: Vec<usize>,
}

pub(crate) fn data_of(spec: PodSpec) -> BTreeSet<Data> {
    let claims = pods::claims(spec).map(|claim| Data::Claim(claim.into()));
    claims.chain(pods::host_paths(spec).map(|_| Data::Host)).collect()
}

impl Group {
    pub(crate) fn has_host_paths(&self) -> bool {
        self.data.contains(&Data::Host)
    }

    pub(crate) fn claims(&self) -> impl Iterator<Item = &str> {
        self.data.iter().filter_map(|data| if let Data::Claim(name) = data { Some(name.as_str()) } else { None })
    }
}

/// A DaemonSet runs on every node, so it is in no group.
pub(crate) fn groups<'a>(objects: impl IntoIterator<Item = &'a Value>) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for (position, object) in objects.into_iter().enumerate() {
        let data = pods::spec(object).map(data_of).unwrap_or_default();
        if data.is_empty() || Object::of(object).kind() == "DaemonSet" {
            continue;
        }
        let mut joined = Group { data: data.clone(), members: vec![position] };
        for mut other in groups.extract_if(.., |other| !other.data.is_disjoint(&data)) {
            joined.data.append(&mut other.data);
            joined.members.append(&mut other.members);
        }
        groups.push(joined);
    }
    groups
}

/// This host if it is a node, because it has the host paths. Otherwise, the node with the most memory.
pub(crate) fn new_node(workloads: &[&Value], cluster: &Inventory, options: &Options) -> Option<String> {
    let fits = |node: &Node| {
        node.status().conditions().is_true("Ready")
            && !node.spec().unschedulable()
            && node.spec().taints().iter().all(|taint| taint.effect() == "PreferNoSchedule")
            && workloads
                .iter()
                .filter_map(|workload| pods::spec(workload))
                .all(|spec| pods::may_run_on(spec, &node.tree()))
    };
    let rank = |node: &Node| {
        let memory = node.status().allocatable().to_value().get("memory").map(objects::storage::bytes);
        std::cmp::Reverse((node.name() == options.host_name, memory))
    };
    let best = || Some(cluster.all("Node", "").map(Node::of).filter(fits).min_by_key(rank)?.name().into());
    options.node.clone().or_else(best)
}

fn node_of_claims<'a>(group: &Group, namespace: &str, cluster: &'a Inventory) -> Option<&'a str> {
    group.claims().find_map(|claim| cluster.get("PersistentVolumeClaim", namespace, claim)?.annotation(SELECTED_NODE))
}

/// The node on which each claim is created, if several workloads share it or its neighbors.
pub fn claim_nodes(
    objects: &[Value],
    namespace: &str,
    cluster: &Inventory,
    options: &Options,
) -> BTreeMap<String, String> {
    let mut nodes = BTreeMap::new();
    for group in groups(objects).iter().filter(|group| group.members.len() > 1 && !group.has_host_paths()) {
        let workloads = Vec::from_iter(group.members.iter().filter_map(|position| objects.get(*position)));
        let present = node_of_claims(group, namespace, cluster).map(String::from);
        if let Some(node) = present.or_else(|| new_node(&workloads, cluster, options)) {
            nodes.extend(group.claims().map(|claim| (claim.to_string(), node.clone())));
        }
    }
    nodes
}

/// Removes the node that Balsa 0.6 recorded for the workloads whose data is all in claims.
pub fn unpin(objects: &mut [Value]) {
    for group in groups(&*objects).iter().filter(|group| !group.has_host_paths()) {
        for position in &group.members {
            let Some(workload) = objects.get_mut(*position) else { continue };
            if pods::spec(workload).is_none_or(|spec| spec.node_selector().get(HOSTNAME).is_none()) {
                continue;
            }
            Object::edit(workload).metadata().annotations().remove_key(FOLLOWS);
            let Some(template) = pods::template_mut(workload) else { continue };
            PodTemplateSpec::edit(template).spec().node_selector().remove_key(HOSTNAME);
            if PodTemplateSpec::of(template).spec().node_selector().is_empty() {
                PodTemplateSpec::edit(template).spec().node_selector().remove();
            }
        }
    }
}

/// A recorded workload with host paths gets the node that its live counterpart has now.
pub fn follow(recorded: &mut Value, live: &Value) {
    let node = |workload: &Value| pods::spec(workload)?.node_selector().get(HOSTNAME).map(String::from);
    if let (Some(_), Some(now), Some(template)) = (node(recorded), node(live), pods::template_mut(recorded)) {
        PodTemplateSpec::edit(template).spec().node_selector().insert(HOSTNAME, now);
    }
}
