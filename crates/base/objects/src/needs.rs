//! What a pod needs of its node, as the scheduler places it and the worker admits it: amounts, ports
//! of the node, labels.
//!
//! Rules: kubernetes.io/docs/concepts/configuration/manage-resources-containers,
//! …/workloads/pods/init-containers, …/workloads/pods/sidecar-containers, …/scheduling-eviction/pod-overhead,
//! …/scheduling-eviction/assign-pod-node.

use crate::resources::PodResources;
use crate::selector::{Labels, Requirement, from_expression};
use crate::views::{Amount, ContainerPort, Entries, Pod, PodSpec};
use crate::{Value, ValueExt};
use compact_str::CompactString;
use std::collections::BTreeMap;

/// Amounts by resource name: CPU in thousandths, everything else in whole units.
pub type Resources = BTreeMap<CompactString, i64>;

/// More than any node has, and so little that the sum over a node's pods is one.
pub(crate) const AMOUNT_MAX: i64 = 1 << 50;

/// One of the two lists in a `resources` field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Requests,
    Limits,
}

impl Side {
    pub const BOTH: [Side; 2] = [Side::Requests, Side::Limits];

    pub fn name(self) -> &'static str {
        match self {
            Side::Requests => "requests",
            Side::Limits => "limits",
        }
    }

    /// This list of a container, a pod spec or one of their statuses.
    pub fn of(self, owner: &Value) -> &Value {
        owner.at("resources").at(self.name())
    }
}

fn amount(resource: &str, value: Amount) -> i64 {
    let quantity = value.quantity().unwrap_or_default();
    if resource == "cpu" { quantity.milli() } else { quantity.value() }
}

/// The amounts of a `ResourceList`.
pub fn amounts(list: &Value) -> Resources {
    amounts_in(Entries::of(list))
}

pub fn amounts_in<'a>(list: Entries<'a, Amount<'a>>) -> Resources {
    // Collecting would sort the entries in a vector first.
    let mut amounts = Resources::new();
    amounts.extend(list.iter().map(|(name, value)| (name.into(), amount(name, value))));
    amounts
}

pub fn add(total: &mut Resources, more: &Resources) {
    for (name, amount) in more {
        let entry = total.entry(name.clone()).or_default();
        *entry = entry.saturating_add(*amount);
    }
}

pub fn subtract(total: &mut Resources, less: &Resources) {
    for (name, amount) in less {
        *total.entry(name.clone()).or_default() -= amount;
    }
}

/// The requests or limits in the spec of a pod.
pub fn stated(pod: &Value, side: Side) -> Resources {
    PodResources::of(Pod::of(pod)).desired(side)
}

/// What a pod takes from its node; itself counts as one of the node's pods.
pub fn requests(pod: &Value) -> Resources {
    PodResources::of(Pod::of(pod)).node_requests()
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    pub ip: String,
    pub protocol: String,
    pub port: i64,
}

impl HostPort {
    fn is_any(&self) -> bool {
        ["", "0.0.0.0", "::"].contains(&self.ip.as_str())
    }

    pub fn clashes(&self, other: &HostPort) -> bool {
        (&self.protocol, self.port) == (&other.protocol, other.port)
            && (self.is_any() || other.is_any() || self.ip == other.ip)
    }
}

/// Ports of the node that the pod takes: its containers' and its sidecars'.
pub fn host_ports(spec: PodSpec) -> Vec<HostPort> {
    let sidecars = spec.init_containers().iter().filter(|init| init.is_sidecar());
    let ports = spec.containers().iter().chain(sidecars).flat_map(|container| container.ports());
    let host_port = |port: ContainerPort| {
        let number = port.host_port().filter(|number| *number > 0)?;
        let protocol = if port.protocol().is_empty() { "TCP" } else { port.protocol() };
        Some(HostPort { ip: port.host_ip().into(), protocol: protocol.into(), port: number })
    };
    ports.filter_map(host_port).collect()
}

/// A node selector term.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeTerm {
    pub labels: Vec<Requirement>,
    /// On `metadata.name`.
    pub names: Vec<Requirement>,
}

impl NodeTerm {
    /// A term that cannot be understood (`Gt` with a bound that is no number) matches nothing, as an
    /// empty one does.
    pub fn of(term: &Value) -> NodeTerm {
        // An expression that says nothing known must not make its term match more than it says.
        let requirements = |list: &str| term.items(list).iter().map(from_expression).collect::<Option<Vec<_>>>();
        match (requirements("matchExpressions"), requirements("matchFields")) {
            (Some(labels), Some(names)) => NodeTerm { labels, names },
            _ => NodeTerm::default(),
        }
    }

    /// All expressions and fields must match; an empty term matches nothing.
    pub fn matches(&self, node: &str, labels: &Labels) -> bool {
        let name = || Labels::from([("metadata.name".into(), node.into())]);
        let empty = self.labels.is_empty() && self.names.is_empty();
        !empty && self.labels.iter().all(|r| r.matches(labels)) && self.names.iter().all(|r| r.matches(&name()))
    }
}

/// The nodes that a pod's nodeSelector and required node affinity allow.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeChoice {
    selector: Vec<Requirement>,
    /// Alternatives; `None` when there is no required node affinity.
    terms: Option<Vec<NodeTerm>>,
}

impl NodeChoice {
    pub fn of(spec: PodSpec) -> NodeChoice {
        let selector = spec.node_selector().iter().map(|(key, value)| Requirement::In(key.into(), vec![value.into()]));
        let required = spec.affinity().node_affinity().required();
        let terms = || required.node_selector_terms().iter().map(|term| NodeTerm::of(&term.tree())).collect();
        NodeChoice { selector: selector.collect(), terms: required.is_object().then(terms) }
    }

    /// The same without the `nodeSelector`'s entry for a label.
    pub fn without_selector(&self, label: &str) -> NodeChoice {
        let is_other = |requirement: &&Requirement| !matches!(requirement, Requirement::In(key, _) if *key == label);
        NodeChoice { selector: self.selector.iter().filter(is_other).cloned().collect(), terms: self.terms.clone() }
    }

    pub fn allows_all(&self) -> bool {
        self.selector.is_empty() && self.terms.is_none()
    }

    pub fn allows(&self, node: &str, labels: &Labels) -> bool {
        self.selector.iter().all(|requirement| requirement.matches(labels))
            && self.terms.as_ref().is_none_or(|terms| terms.iter().any(|term| term.matches(node, labels)))
    }
}

/// A toleration of 0 s would get a pod placed on a node only to be evicted from it.
pub fn lets_a_pod_stay(toleration: crate::views::Toleration) -> bool {
    toleration.toleration_seconds().is_none_or(|seconds| seconds > 0)
}

pub fn tolerates(spec: PodSpec, taint: crate::views::Taint) -> bool {
    spec.tolerations().iter().filter(|one| lets_a_pod_stay(*one)).any(|one| {
        ["", taint.effect()].contains(&one.effect())
            && ["", taint.key()].contains(&one.key())
            && (one.operator() == "Exists" || one.value() == taint.value())
    })
}
