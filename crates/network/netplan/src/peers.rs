//! The pods that a worker must know to enforce a NetworkPolicy. `rules::policy` uses no others.

use crate::model::{Policy, PolicyPeer, PolicyRule};
use compact_str::CompactString;
use objects::selector::{Labels, Selector};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Namespaces {
    Matching(Selector),
    Named(CompactString),
}

/// Pods, as one peer of a policy describes them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    pub namespaces: Namespaces,
    pub pods: Selector,
}

impl Group {
    pub(crate) fn of(namespace: &str, peer: &PolicyPeer) -> Option<Group> {
        let pods = Selector::from_object(&peer.pod_selector);
        Some(match Selector::from_object(&peer.namespace_selector) {
            Some(selector) => Group { namespaces: Namespaces::Matching(selector), pods: pods.unwrap_or_default() },
            None => Group { namespaces: Namespaces::Named(namespace.into()), pods: pods? },
        })
    }

    pub fn covers(&self, namespace: &str, labels: &Labels) -> bool {
        match &self.namespaces {
            Namespaces::Matching(selector) => selector.matches(labels),
            Namespaces::Named(name) => name == namespace,
        }
    }
}

/// A policy needs `groups` on the nodes of the pods that `selects` matches.
#[derive(Debug)]
pub struct Needs {
    pub selects: Selector,
    pub groups: Vec<Group>,
}

/// A named port of an egress rule is looked up in each destination, which an address range does not narrow by labels.
fn needs_all_pods(egress: &PolicyRule) -> bool {
    egress.ports.iter().any(|port| port.port.is_string())
        && (egress.peers.is_empty() || egress.peers.iter().any(|peer| peer.ip_block.is_some()))
}

pub fn needs(namespace: &str, policy: &Policy) -> Needs {
    let peers = policy.ingress.iter().chain(&policy.egress).flat_map(|rule| &rule.peers);
    let mut groups: Vec<Group> =
        peers.filter(|peer| peer.ip_block.is_none()).filter_map(|peer| Group::of(namespace, peer)).collect();
    if policy.egress.iter().any(needs_all_pods) {
        groups = vec![Group { namespaces: Namespaces::Matching(Selector::default()), pods: Selector::default() }];
    }
    Needs { selects: Selector::from_object(&policy.pod_selector).unwrap_or_default(), groups }
}
