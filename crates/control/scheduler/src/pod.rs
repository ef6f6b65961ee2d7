//! A pod as placement needs it.

use crate::node::Taint;
use crate::resources;
use compact_str::CompactString;
use objects::features::{self, Feature};
use objects::needs::{HostPort, NodeChoice, NodeTerm, Resources, host_ports};
use objects::resources::PodResources;
use objects::scheduling::{Gang, REBALANCE};
use objects::selector::{Labels, Requirement, Selector};
use objects::views::{self, Indexed, Pod};
use objects::{Key, Record, Value, ValueExt, registry};
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Toleration {
    pub key: String,
    pub exists: bool,
    pub value: String,
    pub effect: String,
}

impl Toleration {
    /// Without a key it tolerates every taint, without an effect every effect.
    ///
    /// Rules: kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration.
    pub fn tolerates(&self, taint: &Taint) -> bool {
        (self.effect.is_empty() || self.effect == taint.effect)
            && (self.key.is_empty() || self.key == taint.key)
            && (self.exists || self.value == taint.value)
    }
}

/// A pod (anti-)affinity term: which pods, within which topology.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodTerm {
    pub topology_key: CompactString,
    /// `None` matches no pod.
    pub selector: Option<Selector>,
    /// By name: the pod's own when the term says nothing about namespaces.
    pub namespaces: Vec<CompactString>,
    /// By label, in addition.
    pub namespace_selector: Option<Selector>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Spread {
    pub max_skew: i64,
    pub topology_key: CompactString,
    pub hard: bool,
    /// `None` matches no pod.
    pub selector: Option<Selector>,
    pub min_domains: i64,
    /// Only nodes that the pod's selector and affinity allow are counted.
    pub honors_affinity: bool,
    /// Only nodes whose taints the pod tolerates are counted.
    pub honors_taints: bool,
}

/// What is a pod's own. The rest is shared by equal pods.
#[derive(Clone, Debug, PartialEq)]
pub struct PodInfo {
    pub key: Key,
    pub created: i64,
    pub claims: Vec<objects::storage::ClaimUse>,
    pub gated: bool,
    /// The UID of its controller.
    pub owner: Option<CompactString>,
    /// `status.nominatedNodeName`.
    pub nominated: Option<CompactString>,
    pub template: Arc<Template>,
}

/// How a pod relates to other pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Template {
    pub labels: Labels,
    pub namespace: CompactString,
    pub leaving: bool,
    pub affinity: Vec<PodTerm>,
    pub anti_affinity: Vec<PodTerm>,
    /// Weights are negative for anti-affinity.
    pub preferences: Vec<(i64, PodTerm)>,
    pub spread: Vec<Spread>,
    /// The ReplicaSet, StatefulSet or ReplicationController that controls it.
    pub set: Option<Key>,
    pub gang: Option<Gang>,
    pub may_preempt: bool,
    pub may_move: bool,
    pub demand: Demand,
}

/// What a pod asks of a node, whatever the labels of the pods there.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Demand {
    /// CPU and memory as scores count them.
    pub scored: [i64; 2],
    pub priority: i64,
    pub requests: Resources,
    pub host_ports: Vec<HostPort>,
    pub tolerations: Vec<Toleration>,
    pub node_choice: NodeChoice,
    pub node_preferences: Vec<(i64, NodeTerm)>,
    pub features: Vec<Feature>,
    pub images: Vec<String>,
    pub scheduler: String,
}

impl Deref for PodInfo {
    type Target = Template;

    fn deref(&self) -> &Template {
        &self.template
    }
}

impl Deref for Template {
    type Target = Demand;

    fn deref(&self) -> &Demand {
        &self.demand
    }
}

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// A label selector together with `matchLabelKeys` and `mismatchLabelKeys`, which stand for the pod's own values of those
/// labels: as they were when it was made, where the selector says so already.
fn selector(constraint: &Value, labels: &Labels) -> Option<Selector> {
    let mut selector = Selector::from_object(constraint.at("labelSelector"))?;
    let said: BTreeSet<String> = selector.0.iter().map(|requirement| requirement.key().to_string()).collect();
    let own = |list: &str| -> Vec<(String, Vec<String>)> {
        let keys = constraint.items(list).iter().filter_map(Value::as_str).filter(|key| !said.contains(*key));
        keys.filter_map(|key| Some((key.to_string(), vec![labels.get(key)?.to_string()]))).collect()
    };
    selector.0.extend(own("matchLabelKeys").into_iter().map(|(key, value)| Requirement::In(key, value)));
    selector.0.extend(own("mismatchLabelKeys").into_iter().map(|(key, value)| Requirement::NotIn(key, value)));
    Some(selector)
}

fn pod_term(term: &Value, record: &Record) -> PodTerm {
    let named = term.items("namespaces").iter().filter_map(Value::as_str).map(CompactString::from);
    let mut namespaces: Vec<CompactString> = named.collect();
    let namespace_selector = Selector::from_object(term.at("namespaceSelector"));
    if namespaces.is_empty() && namespace_selector.is_none() {
        namespaces.push(record.key.namespace.clone());
    }
    PodTerm {
        topology_key: term.text("topologyKey").into(),
        selector: selector(term, &record.header.labels),
        namespaces,
        namespace_selector,
    }
}

fn spread(constraint: &Value, labels: &Labels) -> Spread {
    Spread {
        max_skew: constraint.at("maxSkew").as_i64().unwrap_or(1),
        topology_key: constraint.text("topologyKey").into(),
        hard: constraint.text("whenUnsatisfiable") == "DoNotSchedule",
        selector: selector(constraint, labels),
        min_domains: constraint.at("minDomains").as_i64().unwrap_or(1),
        honors_affinity: constraint.text("nodeAffinityPolicy") != "Ignore",
        honors_taints: constraint.text("nodeTaintsPolicy") == "Honor",
    }
}

fn toleration(toleration: views::Toleration) -> Toleration {
    Toleration {
        key: toleration.key().into(),
        exists: toleration.operator() == "Exists",
        value: toleration.value().into(),
        effect: toleration.effect().into(),
    }
}

impl PodInfo {
    pub fn of(record: &Record, view: &state::View) -> PodInfo {
        let indexed = Indexed::new(record);
        let pod = indexed.view::<Pod>();
        let (spec, affinity) = (pod.spec(), pod.spec().affinity().tree());
        let labels = &record.header.labels;
        let node = affinity.at("nodeAffinity");
        let (near, apart) = (affinity.at("podAffinity"), affinity.at("podAntiAffinity"));
        let weight = |item: &Value| item.at("weight").as_i64().unwrap_or(0);
        let required = |family: &Value| family.items(REQUIRED).iter().map(|term| pod_term(term, record)).collect();
        let preferred = |family: &Value, sign: i64| -> Vec<(i64, PodTerm)> {
            let term = |item: &Value| (sign * weight(item), pod_term(item.at("podAffinityTerm"), record));
            family.items(PREFERRED).iter().map(term).collect()
        };
        let images = spec.containers().iter().chain(spec.init_containers());
        let set = record.header.controller().and_then(|owner| Some((registry::by_kind_name(&owner.kind)?.id, owner)));
        let sizes = PodResources::of(pod);
        let demand = Demand {
            priority: spec.priority().unwrap_or(0),
            requests: sizes.node_requests(),
            scored: resources::scored(&sizes),
            host_ports: host_ports(spec),
            tolerations: spec
                .tolerations()
                .iter()
                .filter(|one| objects::needs::lets_a_pod_stay(*one))
                .map(toleration)
                .collect(),
            node_choice: NodeChoice::of(spec),
            features: features::needed(pod, view),
            node_preferences: node
                .items(PREFERRED)
                .iter()
                .map(|item| (weight(item), NodeTerm::of(item.at("preference"))))
                .collect(),
            images: images.map(|container| container.image().to_string()).collect(),
            scheduler: spec.scheduler_name().into(),
        };
        let template = Template {
            labels: labels.to_map(),
            namespace: record.key.namespace.clone(),
            leaving: record.header.deletion.is_some(),
            affinity: required(near),
            anti_affinity: required(apart),
            preferences: [preferred(near, 1), preferred(apart, -1)].concat(),
            spread: spec.topology_spread_constraints().iter().map(|c| spread(&c.tree(), labels)).collect(),
            set: set.map(|(kind, owner)| Key::new(kind, &record.key.namespace, &owner.name)),
            gang: Gang::of(pod),
            may_preempt: spec.preemption_policy() != "Never",
            may_move: pod.annotation(REBALANCE) == Some("true"),
            demand,
        };
        PodInfo {
            key: record.key.clone(),
            created: record.header.created.map_or(0, |at| at.0),
            claims: objects::storage::claims_of(pod),
            owner: record.header.controller().map(|owner| owner.uid.clone()),
            gated: !spec.scheduling_gates().is_empty(),
            nominated: pod.status().nominated_node_name().map(Into::into),
            template: Arc::new(template),
        }
    }
}

impl Demand {
    /// The position in `features` of the first one that a node lacks.
    pub(crate) fn lacking_feature(&self, node: &crate::NodeInfo) -> Option<usize> {
        self.features.iter().position(|feature| !node.capabilities.contains(&*feature.capability()))
    }

    pub fn tolerates(&self, taint: &Taint) -> bool {
        self.tolerations.iter().any(|toleration| toleration.tolerates(taint))
    }
}

impl Template {
    /// Whether it has any say about the pods around it.
    pub(crate) fn has_affinity(&self) -> bool {
        !(self.affinity.is_empty() && self.anti_affinity.is_empty() && self.preferences.is_empty())
    }
}
