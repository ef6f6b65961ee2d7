//! Reports pods whose worker lacks a capability that they need, so that an old worker ignores nothing in silence.

use crate::wakes::keys_of;
use crate::{Context, Definition, Plan};
use objects::kinds::node::{CAPABILITY_FENCING, CAPABILITY_NETWORK_POLICY, CAPABILITY_POD_FEATURES, Summary};
use objects::kinds::pod::is_sidecar;
use objects::kinds::unrunnable;
use objects::selector::Selector;
use objects::views::Pod;
use objects::{Key, Record, Value, ValueExt, registry};
use state::{Event, View};

pub(crate) const CONTROLLER: Definition = Definition {
    name: "capabilities",
    watches: &[(registry::POD, if_newly_bound), (registry::NETWORK_POLICY, pods_of_policy)],
    other_keys: |view| {
        keys_of(view, registry::NODE, "").iter().flat_map(|node| pods_if_lacking(&node.name, view)).collect()
    },
    since: 2,
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "capability-controller";

fn if_newly_bound(event: &Event, _: &View) -> Vec<Key> {
    let Some(new) = event.new.as_ref().map(|new| &new.header).filter(|new| new.node_name.is_some()) else {
        return Vec::new();
    };
    let changed =
        event.old.as_ref().is_none_or(|old| old.header.node_name.is_none() || old.header.labels != new.labels);
    Vec::from_iter(changed.then(|| event.key.clone()))
}

fn selects(policy: &Record, pod: &Record) -> bool {
    let selector = policy.derived(|| Selector::from_object(policy.value().at("spec.podSelector")));
    selector.as_ref().as_ref().is_some_and(|selector| selector.matches(&pod.header.labels))
}

fn pods_of_policy(event: &Event, view: &View) -> Vec<Key> {
    let Some(policy) = &event.new else { return Vec::new() };
    let selected = view.list(registry::POD, &event.key.namespace, None).filter(|pod| selects(policy, pod));
    selected.map(|pod| pod.key.clone()).collect()
}

fn pods_if_lacking(node: &str, view: &View) -> Vec<Key> {
    let is_old = view
        .get(&Key::new(registry::NODE, "", node))
        .is_none_or(|node| !Summary::of(node).has_capability(CAPABILITY_POD_FEATURES));
    view.pods_of_node(node).take_while(|_| is_old).map(|pod| pod.key.clone()).collect()
}

/// The first feature of a pod that workers of feature level 1 do not implement.
fn newer_feature(pod: &Value) -> Option<&'static str> {
    let all = || pod.items("spec.initContainers").iter().chain(pod.items("spec.containers"));
    let has_grpc = |one: &Value| {
        ["livenessProbe", "readinessProbe", "startupProbe"].iter().any(|probe| !one.at(probe).at("grpc").is_null())
    };
    let has_expression =
        |one: &Value| one.items("volumeMounts").iter().any(|mount| !mount.text("subPathExpr").is_empty());
    let features = [
        ("sidecar containers", all().any(is_sidecar)),
        ("gRPC probes", all().any(has_grpc)),
        ("subPathExpr", all().any(has_expression)),
    ];
    features.into_iter().find(|(_, is_used)| *is_used).map(|(name, _)| name)
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(pod) = view.get(key).filter(|pod| pod.header.deletion.is_none()) else { return plan };
    let node = pod.header.node_name.as_ref().and_then(|name| view.get(&Key::new(registry::NODE, "", name)));
    let Some((name, node)) = node.map(|node| (&node.key.name, Summary::of(node))) else { return plan };
    let object = pod.value();
    let withheld = unrunnable::withheld(Pod::of(&object), view);
    if !withheld.is_empty() {
        let message = format!("The pod cannot start: {}", withheld.join("; "));
        plan.tell(pod, COMPONENT, ("Warning", "FeatureNotSupported", &message), context);
    }
    if !node.has_capability(CAPABILITY_POD_FEATURES)
        && let Some(feature) = newer_feature(&object)
    {
        let message = format!("The worker on node {name} does not support {feature}; upgrade it");
        plan.tell(pod, COMPONENT, ("Warning", "FeatureNotSupported", &message), context);
    }
    if !node.has_capability(CAPABILITY_FENCING) && objects::fence::period_ms(Pod::of(&object)).is_some() {
        let message =
            format!("The worker on node {name} cannot fence pods: that needs a current worker with containerd");
        plan.tell(pod, COMPONENT, ("Warning", "FeatureNotSupported", &message), context);
    }
    if !node.has_capability(CAPABILITY_NETWORK_POLICY) {
        let mut policies = view.list(registry::NETWORK_POLICY, &key.namespace, None);
        if let Some(policy) = policies.find(|policy| selects(policy, pod)) {
            let message = format!(
                "NetworkPolicy {} is not enforced on node {name}: that needs a current worker with the containerd runtime \
                 and the kernel module br_netfilter",
                policy.key.name
            );
            plan.tell(pod, COMPONENT, ("Warning", "NetworkPolicyNotEnforced", &message), context);
            plan.tell(policy, COMPONENT, ("Warning", "NetworkPolicyNotEnforced", &message), context);
        }
    }
    plan
}
