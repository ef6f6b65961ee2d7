//! Finds the nodes that have fallen silent, among those that this worker uses.
//!
//! A suspicion needs no master. It only steers new connections and retries, so a wrong one is harmless.

mod detector;
mod targets;

pub use detector::TICK_MS;
pub use targets::{Targets, announcers, standing_by};

use crate::Cluster;
use compact_str::CompactString;
use detector::{Detector, Verdict};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The nftables set of the subnets and node addresses that Services and the proxy have recently sent to.
pub const USED_SET: &str = "used";

/// On a Node whose session is silent too: the name of the neighbour that has reported it. Its pool addresses move.
pub const SUSPECTED_BY: &str = "balsa.dev/suspected-by";

/// The subnets and addresses of the suspected nodes, sorted and without overlaps.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Suspects(Vec<IpNet>);

impl FromIterator<IpNet> for Suspects {
    fn from_iter<I: IntoIterator<Item = IpNet>>(networks: I) -> Suspects {
        let mut networks = IpNet::aggregate(&Vec::from_iter(networks));
        networks.sort_by_key(IpNet::network);
        Suspects(networks)
    }
}

impl Suspects {
    pub fn of(cluster: &Cluster, own: &str, names: &BTreeSet<CompactString>) -> Suspects {
        let Some(own) = cluster.nodes.get(own) else { return Suspects::default() };
        let nodes = names.iter().filter_map(|name| cluster.nodes.get(name));
        // A node chooses its own addresses, which must not divert the traffic of another node's pods.
        let is_pod = |network: &IpNet| cluster.settings.pod_cidrs.iter().any(|pods| pods.contains(network));
        let of_node =
            |node| targets::networks(node, own).filter(|one| one.prefix_len() < one.max_prefix_len() || !is_pod(one));
        nodes.flat_map(of_node).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        let n_before = self.0.partition_point(|network| network.network() <= address);
        self.0[..n_before].last().is_some_and(|network| network.contains(&address))
    }
}

/// What a worker's plan means for its probes.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    pub targets: Arc<Targets>,
    /// The result of `standing_by`.
    pub standing_by: Vec<(CompactString, IpAddr)>,
    /// The suspected nodes that still have a serving endpoint. They would be in use without the suspicion.
    pub wanted: BTreeSet<CompactString>,
}

/// The nodes among `names` that have a serving endpoint.
pub fn serving(cluster: &Cluster, targets: &Targets, names: &BTreeSet<CompactString>) -> BTreeSet<CompactString> {
    if names.is_empty() {
        return BTreeSet::new();
    }
    let endpoints = cluster.all_endpoints().filter(|(_, endpoint)| endpoint.ready || endpoint.serving);
    let nodes = endpoints.filter_map(|(_, endpoint)| Some(&targets.of_destination(endpoint.address)?.node));
    nodes.filter(|node| names.contains(*node)).cloned().collect()
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Findings {
    /// The nodes that get no new connections.
    pub avoided: BTreeSet<CompactString>,
    /// The announcing nodes that are silent on their link. The masters need to know.
    pub silent_announcers: BTreeSet<CompactString>,
    pub is_standing_by: bool,
}

/// One worker's view of its peers. Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub struct Watch {
    inputs: Inputs,
    /// The node of each address that is probed.
    nodes: BTreeMap<IpAddr, CompactString>,
    detector: Detector,
}

impl Watch {
    /// `used` has the elements of `USED_SET`.
    pub fn update(&mut self, inputs: Inputs, used: &[IpAddr]) {
        let in_use = used.iter().filter_map(|destination| inputs.targets.of_destination(*destination));
        let mut nodes = BTreeMap::from_iter(in_use.map(|target| (target.address, target.node.clone())));
        let suspects = self.detector.suspects().filter_map(|(address, _)| self.nodes.get_key_value(&address));
        let kept = suspects.filter(|(_, node)| inputs.wanted.contains(*node));
        nodes.extend(kept.map(|(address, node)| (*address, node.clone())));
        nodes.extend(inputs.standing_by.iter().map(|(node, address)| (*address, node.clone())));
        if !Arc::ptr_eq(&self.inputs.targets, &inputs.targets) {
            let is_known = |address| nodes.contains_key(&address) || inputs.targets.of_destination(address).is_some();
            self.detector.retain(is_known);
        }
        self.detector.watch(nodes.keys().copied().collect());
        (self.inputs, self.nodes) = (inputs, nodes);
    }

    pub fn is_idle(&self) -> bool {
        self.detector.is_idle()
    }

    /// Records the response to the probe that was sent at `sent`.
    pub fn receive(&mut self, from: IpAddr, sent: u64, now: u64) {
        self.detector.receive(from, sent, now);
    }

    /// Returns the addresses to probe. Calls must be at least `TICK_MS` apart, and follow the responses that have arrived.
    pub fn tick(&mut self, now: u64) -> Vec<IpAddr> {
        self.detector.tick(now)
    }

    pub fn findings(&self) -> Findings {
        let mut findings = Findings { is_standing_by: !self.inputs.standing_by.is_empty(), ..Findings::default() };
        for (address, verdict) in self.detector.suspects() {
            let Some(node) = self.nodes.get(&address) else { continue };
            findings.avoided.insert(node.clone());
            let is_announcer = self.inputs.standing_by.iter().any(|(_, on_link)| *on_link == address);
            if is_announcer && matches!(verdict, Verdict::Silent { .. }) {
                findings.silent_announcers.insert(node.clone());
            }
        }
        findings
    }
}
