//! Finds the nodes that have fallen silent, among those that this worker uses.
//!
//! A suspicion needs no master. It only steers new connections and retries, so a wrong one is harmless.

mod detector;
mod targets;

pub use detector::TICK_MS;
pub use targets::{Targets, announcers, standing_by};

use crate::Cluster;
use crate::model::{Endpoint, Protocol, Slice};
use compact_str::CompactString;
use detector::{Detector, Verdict};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// The nftables set of the subnets and node addresses that Services and the proxy have recently sent to.
pub const USED_SET: &str = "used";

/// On a Node whose session is silent too: the name of the neighbour that has reported it. Its pool addresses move.
pub const SUSPECTED_BY: &str = "balsa.dev/suspected-by";

/// A node that has missed its probes for this long may only be dropping ICMP, so a connection to a pod is tried.
const CONNECT_AFTER_MS: u64 = 5_000;
/// The pause between the connections to one node, and the timeout of each.
pub const CONNECT_EVERY_MS: u64 = 1_000;
/// A node that has never responded to a probe is unresponsive after this time without a connection.
const UNCONNECTED_MAX_MS: u64 = 5 * CONNECT_EVERY_MS / 2;
/// The ports of one node that are tried in turn. A NetworkPolicy can close some of them.
const PORTS_MAX: usize = 2;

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
    /// The result of `doubted`. These nodes are probed also while they are not in use.
    pub doubted: BTreeSet<IpAddr>,
    /// The result of `ports`.
    pub ports: BTreeMap<CompactString, Vec<SocketAddr>>,
}

/// The addresses of the pods on nodes that the masters have lost.
pub fn doubted(cluster: &Cluster) -> BTreeSet<IpAddr> {
    let endpoints = cluster.doubtful_slices().flat_map(|slice| &slice.endpoints);
    let evicted = cluster.evicted.values().filter(|pod| pod.is_terminating).flat_map(|pod| &pod.addresses);
    endpoints.filter(|one| one.is_last_resort).map(|one| one.address).chain(evicted.copied()).collect()
}

/// TCP ports of serving pods, on the nodes that are `avoided` or that the masters have lost.
pub fn ports(
    cluster: &Cluster,
    targets: &Targets,
    avoided: &BTreeSet<CompactString>,
) -> BTreeMap<CompactString, Vec<SocketAddr>> {
    let mut by_node: BTreeMap<CompactString, Vec<SocketAddr>> = BTreeMap::new();
    let mut add = |slice: &Slice| {
        let Some(port) = slice.ports.iter().find(|port| port.protocol == Protocol::Tcp) else { return };
        for Endpoint { address, serving, is_last_resort, .. } in &slice.endpoints {
            let Some(target) = targets.of_destination(*address) else { continue };
            if *is_last_resort || (*serving && avoided.contains(&target.node)) {
                let ports = by_node.entry(target.node.clone()).or_default();
                if ports.len() < PORTS_MAX {
                    ports.push(SocketAddr::new(*address, port.port));
                }
            }
        }
    };
    if avoided.is_empty() {
        cluster.doubtful_slices().for_each(&mut add);
    } else {
        cluster.all_slices().for_each(&mut add);
    }
    by_node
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
    /// The nodes whose pods do not respond. Unlike an avoided node, one of these can lose a Service's last endpoints.
    pub unresponsive: BTreeSet<CompactString>,
}

/// The connections to the pods of a node that misses its probes.
#[derive(Debug)]
struct Connections {
    n_tried: usize,
    due_at: u64,
    /// The last success, or else the first attempt.
    trusted_at: u64,
}

/// One worker's view of its peers. Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub struct Watch {
    inputs: Inputs,
    /// The node of each address that is probed.
    nodes: BTreeMap<IpAddr, CompactString>,
    detector: Detector,
    connections: BTreeMap<CompactString, Connections>,
    /// The time of the last tick.
    now: u64,
}

impl Watch {
    /// `used` has the elements of `USED_SET`.
    pub fn update(&mut self, inputs: Inputs, used: &[IpAddr]) {
        let in_use =
            used.iter().chain(&inputs.doubted).filter_map(|destination| inputs.targets.of_destination(*destination));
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
        self.now = now;
        self.detector.tick(now)
    }

    /// Returns the ports to connect to, each with its node. It must follow each `tick`.
    pub fn due_connections(&mut self) -> Vec<(CompactString, SocketAddr)> {
        let now = self.now;
        let is_due = |(_, since): &(IpAddr, Option<u64>)| since.is_none_or(|since| now >= since + CONNECT_AFTER_MS);
        let failing = self.detector.failing().filter(is_due).filter_map(|(address, _)| self.nodes.get(&address));
        let failing = BTreeSet::from_iter(failing.filter(|node| self.inputs.ports.contains_key(*node)));
        self.connections.retain(|node, _| failing.contains(node));
        let mut due = Vec::new();
        for node in failing {
            let new = Connections { n_tried: 0, due_at: now, trusted_at: now };
            let connections = self.connections.entry(node.clone()).or_insert(new);
            let ports = self.inputs.ports.get(node).map_or(&[][..], Vec::as_slice);
            if now >= connections.due_at
                && let Some(port) = ports.iter().cycle().nth(connections.n_tried % PORTS_MAX)
            {
                due.push((node.clone(), *port));
                connections.n_tried += 1;
                connections.due_at = now + CONNECT_EVERY_MS;
            }
        }
        due
    }

    /// Records that a pod of this node has accepted a connection. Its missed probes are therefore no failure.
    pub fn connected(&mut self, node: &str) {
        let Some(connections) = self.connections.get_mut(node) else { return };
        connections.trusted_at = self.now;
        let failing = Vec::from_iter(self.detector.failing().map(|(address, _)| address));
        for address in failing {
            if self.nodes.get(&address).is_some_and(|owner| owner == node) {
                self.detector.mark_filtered(address);
            }
        }
    }

    fn unresponsive(&self) -> BTreeSet<CompactString> {
        let doubted = self.inputs.doubted.iter().filter_map(|address| self.inputs.targets.of_destination(*address));
        let doubted = BTreeSet::from_iter(doubted.map(|target| &target.node));
        let accepts_connections =
            |node| self.connections.get(node).is_some_and(|tried| self.now < tried.trusted_at + UNCONNECTED_MAX_MS);
        let of_failing = |(address, silent_since): (IpAddr, Option<u64>)| {
            let node = self.nodes.get(&address)?;
            let is_unresponsive = silent_since.is_some() || (doubted.contains(node) && !accepts_connections(node));
            is_unresponsive.then(|| node.clone())
        };
        self.detector.failing().filter_map(of_failing).collect()
    }

    pub fn findings(&self) -> Findings {
        let mut findings = Findings {
            is_standing_by: !self.inputs.standing_by.is_empty(),
            unresponsive: self.unresponsive(),
            ..Findings::default()
        };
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
