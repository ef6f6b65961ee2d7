//! Keeps the services that share data, or that have data on their host, on one node. Pure.

use super::colocation::{self, Data, Group, data_of};
use super::service::Translated;
use super::{NAME, Options, earlier_workload};
use inventory::Inventory;
use inventory::pods;
use objects::storage::SELECTED_NODE;
use objects::views::{Deployment, Pod};
use objects::volumes::moves::FOLLOWS;
use objects::{ValueExt, json};
use std::collections::BTreeSet;

pub(crate) use inventory::pods::HOSTNAME;

/// Which groups get a `nodeSelector`.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Pins {
    All,
    /// A release must outlast a move of its claims, so `colocation` places those.
    OnlyHostPaths,
}

pub(crate) struct Placer<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) cluster: &'a Inventory,
    pub(crate) options: &'a Options,
    pub(crate) pins: Pins,
}

fn require_affinity(service: &mut Translated, names: &BTreeSet<String>) {
    let selector = json!({"matchExpressions": [{"key": NAME, "operator": "In", "values": names}]});
    let term = json!({"labelSelector": selector, "topologyKey": HOSTNAME});
    Deployment::edit(&mut service.workload)
        .spec()
        .template()
        .spec()
        .affinity()
        .pod_affinity()
        .required()
        .set(vec![term]);
}

impl Placer<'_> {
    /// The nodes that have a service's data since an earlier import. `--node` replaces one that has left the cluster.
    fn present_nodes(&self, service: &Translated) -> BTreeSet<String> {
        let Placer { namespace, cluster, .. } = *self;
        let claims = pods::claims(Deployment::of(&service.workload).spec().template().spec());
        let claims = claims.filter_map(|claim| cluster.get("PersistentVolumeClaim", namespace, claim));
        let mut nodes = BTreeSet::from_iter(claims.filter_map(|claim| claim.annotation(SELECTED_NODE)));
        let earlier = earlier_workload(cluster, namespace, &service.parts.name).and_then(pods::spec);
        if let Some(spec) = earlier.filter(|spec| nodes.is_empty() && !data_of(*spec).is_empty()) {
            let own = cluster.all("Pod", namespace).filter(|pod| pod.label(NAME) == Some(&service.parts.name));
            match spec.node_selector().get(HOSTNAME) {
                Some(node) => _ = nodes.insert(node),
                None => nodes.extend(own.map(|pod| Pod::of(pod).spec().node_name()).filter(|node| !node.is_empty())),
            }
        }
        if self.options.node.is_some() && cluster.knows("Node", "") {
            let exists = |name: &str| cluster.all("Node", "").any(|node| node.label(HOSTNAME) == Some(name));
            nodes.retain(|name| cluster.get("Node", "", name).is_some() || exists(name));
        }
        nodes.into_iter().map(String::from).collect()
    }

    /// Whether a user who cannot read the nodes has placed the group before. A change would only restart it.
    fn has_affinity(&self, services: &[&mut Translated]) -> bool {
        services.iter().all(|service| {
            let earlier = earlier_workload(self.cluster, self.namespace, &service.parts.name).and_then(pods::spec);
            earlier.is_some_and(|spec| spec.affinity().pod_affinity().is_object())
        })
    }

    fn pin(&self, service: &mut Translated, node: &str, group: &Group, present: &BTreeSet<String>) {
        let Translated { workload, parts, .. } = service;
        if present.len() > 1 {
            let nodes = Vec::from_iter(present.iter().cloned()).join(" and ");
            parts
                .unsupported
                .push(format!("it shares data that is on {nodes}; move it to one node with `balsa volume move`"));
        } else if self.options.node.as_ref().is_some_and(|wanted| wanted != node) {
            parts.unsupported.push(format!("--node does not move it away from its data on {node}"));
        }
        if self.pins == Pins::OnlyHostPaths && !group.has_host_paths() {
            return;
        }
        parts.notes.push(format!("it runs only on the node {node}, with its data"));
        let host_name = self.cluster.get("Node", "", node).and_then(|node| node.label(HOSTNAME)).unwrap_or(node);
        Deployment::edit(workload).spec().template().spec().node_selector().insert(HOSTNAME, host_name);
        if !group.has_host_paths() && Deployment::of(workload).kind() == "Deployment" {
            Deployment::edit(workload).metadata().annotations().insert(FOLLOWS, "true");
        }
    }

    fn place_group(&self, group: &Group, mut services: Vec<&mut Translated>) {
        let present = BTreeSet::from_iter(services.iter().flat_map(|service| self.present_nodes(service)));
        let workloads = Vec::from_iter(services.iter().map(|service| &service.workload));
        let common = present.first().cloned().or_else(|| colocation::new_node(&workloads, self.cluster, self.options));
        let names = BTreeSet::from_iter(services.iter().map(|service| service.parts.name.clone()));
        let has_own_claims = self.pins == Pins::OnlyHostPaths && !group.has_host_paths();
        let sees_no_node = self.options.node.is_none() && self.cluster.all("Node", "").next().is_none();
        let may_keep_affinity = !group.has_host_paths() && present.len() < 2 && (has_own_claims || sees_no_node);
        let keeps_affinity = may_keep_affinity && self.has_affinity(&services);
        for service in &mut services {
            match self.present_nodes(service).pop_first().or(common.clone()) {
                Some(node) if !keeps_affinity => self.pin(service, &node, group, &present),
                // The first pod binds the only claim, and the others follow it.
                None if has_own_claims && !keeps_affinity && group.data.len() == 1 => {}
                _ => {
                    require_affinity(service, &names);
                    if !has_own_claims {
                        let note = "no node is known for its data, so it can start without that data; pass --node";
                        service.parts.unsupported.push(note.into());
                    }
                }
            }
        }
    }

    pub(crate) fn place(&self, services: &mut [Translated]) {
        for service in services.iter_mut().filter(|service| Deployment::of(&service.workload).kind() == "DaemonSet") {
            if pods::spec(&service.workload).map(data_of).unwrap_or_default().iter().any(|data| *data != Data::Host) {
                service
                    .parts
                    .unsupported
                    .push("its claims are on one node, so it runs only there; use host paths".into());
            }
        }
        let groups = colocation::groups(services.iter().map(|service| &service.workload));
        // The scheduler keeps a single service with its claims.
        for group in groups.iter().filter(|group| group.members.len() > 1 || group.has_host_paths()) {
            let members = services.iter_mut().enumerate().filter(|(position, _)| group.members.contains(position));
            self.place_group(group, members.map(|(_, service)| service).collect());
        }
    }
}
