//! Chooses the node to which some volumes move. Every pod of their claims must pass the filters there, together.

use crate::columns::Slot;
use crate::pod::PodInfo;
use crate::verdict::Reason;
use crate::{Case, Model, NodeInfo, filter};
use objects::Key;
use objects::volumes::moves::HOSTNAME;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Each check of a node counts the affinities of all pods again.
const CHECKS_MAX: usize = 32;
/// The nodes whose reasons an error names.
const REASONS_MAX: usize = 5;
/// A volume does not move to a node with one of these, whatever its pods tolerate.
const UNFIT: [&str; 3] =
    ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable", "node.kubernetes.io/disk-pressure"];

#[derive(Clone, Copy, Debug, Default)]
pub struct Relocation<'a> {
    pub claims: &'a [Key],
    /// Other claims of the pods that will not be on the old node.
    pub abandoned: &'a [Key],
    pub pods: &'a [Key],
    /// The pods that idle workloads will create for the claims. Each must fit beside `pods`.
    pub future: &'a [PodInfo],
    /// The measured size of the `local` volumes together, as far as it is known.
    pub local_bytes: u64,
    /// The pods whose replacements will select the new node's host name instead of the old one.
    pub followers: &'a [Key],
    pub from: &'a str,
    /// The only node to consider.
    pub to: Option<&'a str>,
    /// The capability that the node needs.
    pub capability: &'a str,
    /// The space for the volumes is already counted on that node.
    pub is_reserved: bool,
    /// The pods of other moves, with the nodes that they will have.
    pub incoming: &'a [(Key, String)],
}

impl Model {
    /// Returns the best node, or the reasons why there is none.
    pub fn relocation_target(&mut self, relocation: Relocation) -> Result<String, String> {
        let Relocation { claims, abandoned, pods, incoming, .. } = relocation;
        let pods = Vec::from_iter(pods.iter().filter_map(|key| self.pod(key)));
        let future = Vec::from_iter(relocation.future.iter().filter(|pod| self.could_run(pod, relocation)).cloned());
        // These reservations are for pods that are counted themselves.
        let arriving = incoming.iter().filter_map(|(key, _)| self.pod(key));
        let mut counted = BTreeSet::from_iter(claims.iter().cloned());
        arriving.for_each(|pod| counted.extend(pod.claims.iter().map(|used| used.claim.clone())));
        let placeholders = self.placeholders(&counted);
        let ephemeral = pods.iter().flat_map(|pod| &pod.claims).filter(|used| used.owner.is_some());
        self.storage.ignored =
            claims.iter().chain(abandoned).chain(ephemeral.map(|used| &used.claim)).cloned().collect();

        let pods = Vec::from_iter(pods.iter().map(|pod| pod.key.clone()));
        let (news, mut homes) = (self.news.clone(), BTreeMap::new());
        for key in pods.iter().chain(incoming.iter().map(|(key, _)| key)).chain(&placeholders) {
            homes.insert(key.clone(), self.node_of(key).map(|slot| self.columns.places[slot].name.clone()));
        }
        placeholders.iter().for_each(|key| self.relocate(key, None));
        for (key, node) in incoming {
            if let Some(slot) = self.slot_of_node(node) {
                self.relocate(key, Some(slot));
            }
        }
        let followers = pods.iter().filter(|key| relocation.followers.contains(key));
        let pinned = Vec::from_iter(followers.filter_map(|key| self.unpin(key)));
        let chosen = self.choose(Relocation { pods: &pods, future: &future, ..relocation });
        for pod in pinned {
            self.exchange(pod);
        }
        for (key, home) in homes {
            let slot = home.map(|name| self.columns.slot(&name));
            self.relocate(&key, slot);
        }
        self.storage.ignored.clear();
        self.news = news;
        chosen
    }

    /// A future pod that is too large for the old node, or excluded from it, must not keep its volumes there.
    fn could_run(&self, pod: &PodInfo, relocation: Relocation) -> bool {
        let mut claims = pod.claims.iter().map(|used| &used.claim);
        if !claims.all(|claim| self.storage.has_claim(claim)) {
            return false;
        }
        let Some(node) = self.node(relocation.from) else { return true };
        filter::is_eligible(pod, node) && pod.requests.iter().all(|(name, amount)| *amount <= node.allocatable(name))
    }

    /// Why no node fits a pod that the state does not have.
    pub fn obstacle(&self, pod: &PodInfo) -> Option<String> {
        let case = Case::new(self, pod);
        let mut rejected = Vec::new();
        for node in self.nodes() {
            let (_, reasons) = filter::fits(&case, node).err()?;
            rejected.push(format!("{}: {}", node.name, listed(&reasons)));
        }
        Some(no_node(rejected))
    }

    /// Returns the pod as it was.
    fn unpin(&mut self, key: &Key) -> Option<Arc<PodInfo>> {
        let mut pod = PodInfo::clone(&*self.pod(key)?);
        let demand = &mut Arc::make_mut(&mut pod.template).demand;
        demand.node_choice = demand.node_choice.without_selector(HOSTNAME);
        self.exchange(Arc::new(pod))
    }

    /// A slot without a node is freed with its last pod.
    fn slot_of_node(&self, name: &str) -> Option<Slot> {
        self.node(name).and(self.columns.slots.get(name).copied())
    }

    fn choose(&mut self, relocation: Relocation) -> Result<String, String> {
        let (mut rejected, mut n_checks) = (Vec::new(), 0);
        for (name, reason) in self.candidates(relocation) {
            let reason = reason.or_else(|| self.check_node(relocation, self.node(&name)?));
            let reason = match reason {
                Some(reason) => reason,
                None if n_checks == CHECKS_MAX => break,
                None => {
                    n_checks += 1;
                    let Some(reason) = self.check_pods(relocation, &name) else { return Ok(name) };
                    reason
                }
            };
            rejected.push(format!("{name}: {reason}"));
        }
        Err(no_node(rejected))
    }

    /// The best first, each with the reason that already excludes it.
    fn candidates(&mut self, relocation: Relocation) -> Vec<(String, Option<String>)> {
        relocation.pods.iter().for_each(|key| self.relocate(key, None));
        let mut candidates = Vec::new();
        match relocation.pods.first().and_then(|key| Some((key, self.explain(key)?))) {
            Some((key, reports)) => {
                for report in reports {
                    // The pod may need one of the others, which have no node at the moment.
                    let is_open = ["", "InterPodAffinity"].contains(&report.filter);
                    let reason = if is_open { None } else { Some(pod_reason(key, &report.reasons)) };
                    candidates.push((report.node, reason));
                }
            }
            None => {
                let mut nodes = Vec::from_iter(self.nodes());
                nodes.sort_by_key(|node| Reverse(self.storage.free_bytes(node)));
                candidates.extend(nodes.iter().map(|node| (node.name.to_string(), None)));
            }
        }
        candidates.retain(|(name, _)| name != relocation.from && relocation.to.is_none_or(|to| to == name));
        candidates
    }

    fn check_node(&self, relocation: Relocation, node: &NodeInfo) -> Option<String> {
        if !node.capabilities.contains(relocation.capability) {
            return Some(match relocation.capability {
                volume_moves::TRANSFERS => volume_moves::TRANSFERS_REMEDY.into(),
                _ => "it needs a worker of version 0.6 or newer with containerd".into(),
            });
        }
        // Nothing is known about the tolerations of the claims' next pods.
        let is_unguided = relocation.pods.is_empty() && relocation.future.is_empty() && relocation.to.is_none();
        let mut taints = node.taints.iter().filter(|taint| taint.effect != "PreferNoSchedule");
        if let Some(taint) = taints.find(|taint| is_unguided || UNFIT.contains(&taint.key.as_str())) {
            return Some(format!("it has the taint {}", taint.key));
        }
        if node.unschedulable {
            return Some("it is cordoned".into());
        }
        let reason = self.storage.check_room(relocation, node)?;
        if reason != Reason::NoStorage || relocation.local_bytes == 0 {
            return Some(reason.to_string());
        }
        let free_mib = self.storage.free_bytes(node).max(0) >> 20;
        Some(format!(
            "the local volumes need {} MiB, and it has {free_mib} MiB to spare",
            relocation.local_bytes.div_ceil(1 << 20)
        ))
    }

    /// Checks each pod while the others are on the node.
    fn check_pods(&mut self, relocation: Relocation, name: &str) -> Option<String> {
        let pods = relocation.pods;
        let slot = self.slot_of_node(name);
        pods.iter().for_each(|key| self.relocate(key, slot));
        for key in pods {
            self.relocate(key, None);
            let (Some(pod), Some(node)) = (self.pod(key), self.node(name)) else { continue };
            if let Err((_, reasons)) = filter::fits(&Case::new(self, &pod), node) {
                return Some(pod_reason(key, &reasons));
            }
            self.relocate(key, slot);
        }
        let node = self.node(name)?;
        relocation.future.iter().find_map(|pod| {
            let (_, reasons) = filter::fits(&Case::new(self, pod), node).err()?;
            Some(format!("{}, for the next pod of {}", listed(&reasons), pod.key.name))
        })
    }
}

fn no_node(mut rejected: Vec<String>) -> String {
    rejected.truncate(REASONS_MAX);
    if rejected.is_empty() {
        return "the cluster has no other node".into();
    }
    format!("no node fits ({})", rejected.join("; "))
}

fn listed(reasons: &[impl ToString]) -> String {
    Vec::from_iter(reasons.iter().map(ToString::to_string)).join(", ")
}

fn pod_reason(pod: &Key, reasons: &[impl ToString]) -> String {
    format!("{}, for pod {}", listed(reasons), pod.name)
}
