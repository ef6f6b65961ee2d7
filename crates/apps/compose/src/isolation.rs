//! The NetworkPolicy that gives a service the neighbors that it would have in Docker. Pure.

use super::fields::{is_true, label};
use super::{Model, NAME, WORKLOADS, earlier_workload, object, peers};
use inventory::target::PROJECT;
use inventory::{Inventory, pods};
use objects::views::{Deployment, NetworkPolicySpec, Object, PodTemplateSpec, ServicePort};
use objects::{Value, ValueExt, json};

/// With a slash and the key of a network, a label of the pods in it.
pub const NETWORK: &str = "network.compose.balsa.dev";
/// The same with the name of an external network, which joins projects.
const EXTERNAL_NETWORK: &str = "external-network.compose.balsa.dev";
/// The label of a pod that names its project. A pod from Balsa 0.6 gets it when a deploy next changes its service.
pub(crate) const PROJECT_LABEL: &str = "compose.balsa.dev/project";

/// The pods of a namespace that belong to no other project.
pub struct Neighbors {
    project: String,
    /// The workloads of other projects whose pods lack `PROJECT_LABEL`.
    unlabelled: Vec<String>,
}

/// Whether a pod's label decides which policies admit it.
pub fn is_network_label(key: &str) -> bool {
    key == PROJECT_LABEL || key.split_once('/').is_some_and(|(prefix, _)| [NETWORK, EXTERNAL_NETWORK].contains(&prefix))
}

/// The peers of a NetworkPolicy for the networks of a pod.
pub fn network_peers(pod: PodTemplateSpec) -> Vec<Value> {
    let networks = pod.metadata().labels().keys().filter(|key| key.starts_with(NETWORK));
    networks.map(|key| json!({"podSelector": {"matchLabels": {key: "true"}}})).collect()
}

/// `None` unless the network is external.
pub(crate) fn external_label(model: &Model, key: &str) -> Option<String> {
    let definition = model.document.get("networks")?.get(key)?;
    let external = definition.get("external").filter(|external| is_true(external) || external.is_object())?;
    let name = definition.get("name").or(external.get("name")).and_then(Value::as_str).unwrap_or(key);
    Some(format!("{EXTERNAL_NETWORK}/{}", label(name)))
}

pub(crate) fn external_peer(key: &str) -> Value {
    json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {key: "true"}}})
}

/// Names the project of imported pods. A workload from Balsa 0.6 stays without the label, which would replace its pods.
pub(crate) fn label_imported(workload: &mut Value, model: &Model, cluster: &Inventory) {
    let earlier = earlier_workload(cluster, &model.namespace, Object::of(workload).name());
    if earlier.and_then(pods::template).is_none_or(|pod| pod.label(PROJECT_LABEL).is_some()) {
        Deployment::edit(workload).spec().template().metadata().labels().insert(PROJECT_LABEL, label(&model.name));
    }
}

impl Neighbors {
    pub fn of(project: &str, namespace: &str, cluster: &Inventory) -> Neighbors {
        let is_unlabelled_stranger = |workload: &&Value| {
            workload.annotation(PROJECT).is_some_and(|other| other != project)
                && pods::template(workload).is_some_and(|pod| pod.label(PROJECT_LABEL).is_none())
        };
        let strangers = WORKLOADS.iter().flat_map(|kind| cluster.all(kind, namespace)).filter(is_unlabelled_stranger);
        Neighbors { project: label(project), unlabelled: strangers.map(|one| Object::of(one).name().into()).collect() }
    }

    /// With `network`, only the pods that have that label.
    pub fn peers(&self, network: Option<&str>) -> [Value; 2] {
        let own = vec![json!({"key": PROJECT_LABEL, "operator": "In", "values": [self.project]})];
        let mut unlabelled = vec![json!({"key": PROJECT_LABEL, "operator": "DoesNotExist"})];
        if !self.unlabelled.is_empty() {
            unlabelled.push(json!({"key": NAME, "operator": "NotIn", "values": self.unlabelled}));
        }
        [own, unlabelled].map(|mut terms| {
            terms.extend(network.map(|key| json!({"key": key, "operator": "In", "values": ["true"]})));
            json!({"podSelector": {"matchExpressions": terms}})
        })
    }
}

/// `published` are the ports of the service's LoadBalancer Service, with numbers as their targets.
pub fn policy(name: &str, peers: &[Value], published: &[Value], is_internal: bool) -> Value {
    let mut rules = vec![json!({"from": peers}), json!({"from": [peers::proxy_peer()]})];
    if !published.is_empty() {
        let open = published.iter().map(ServicePort::of);
        let open = open.map(|port| json!({"port": port.target_port(), "protocol": port.protocol()}));
        rules.push(json!({"ports": Value::from_iter(open)}));
    }
    let mut spec = json!({"podSelector": {"matchLabels": {NAME: name}}, "ingress": rules});
    if is_internal {
        let egress = json!([{"to": peers}, {"to": [peers::system_peer("k8s-app", "kube-dns")]}]);
        NetworkPolicySpec::edit(&mut spec).egress().set(egress);
    }
    object("networking.k8s.io/v1", "NetworkPolicy", name, spec)
}
