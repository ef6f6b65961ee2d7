//! Reports pods whose worker lacks a capability that they need, so that no node ignores a part of a pod in silence.

use crate::{Context, Definition, Plan};
use objects::kinds::node::{CAPABILITY_FENCING, CAPABILITY_NETWORK_POLICY, Summary};
use objects::kinds::unrunnable;
use objects::selector::Selector;
use objects::views::{Indexed, NetworkPolicy, Pod};
use objects::{Key, Record, registry};
use state::{Event, View};

pub(crate) const CONTROLLER: Definition = Definition {
    name: "capabilities",
    watches: &[(registry::POD, if_newly_bound), (registry::NETWORK_POLICY, pods_of_policy)],
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "capability-controller";

/// A larger pod is left to `reconcile`, whose time is charged to its namespace.
const CHECKED_BYTES_MAX: usize = 8 << 10;

fn if_newly_bound(event: &Event, view: &View) -> Vec<Key> {
    let Some((pod, node)) = event.new.as_ref().and_then(|new| Some((new, new.header.node_name.as_ref()?))) else {
        return Vec::new();
    };
    if event.old.as_ref().is_some_and(|old| old.header.node_name.is_some() && old.header.labels == pod.header.labels) {
        return Vec::new();
    }
    let Some(node) = view.get(&Key::new(registry::NODE, "", node)).map(|node| Summary::of(node)) else {
        return Vec::new();
    };
    let ignores_policies = !node.has_capability(CAPABILITY_NETWORK_POLICY)
        && view.list(registry::NETWORK_POLICY, &pod.key.namespace, None).next().is_some();
    let may_report =
        ignores_policies || pod.json.len() > CHECKED_BYTES_MAX || !unsupported(pod, &node, view).is_empty();
    Vec::from_iter(may_report.then(|| event.key.clone()))
}

fn selects(policy: &Record, pod: &Record) -> bool {
    let selector =
        policy.derived(|| Selector::from_object(&policy.view::<NetworkPolicy>().spec().pod_selector().tree()));
    selector.as_ref().as_ref().is_some_and(|selector| selector.matches(&pod.header.labels))
}

fn pods_of_policy(event: &Event, view: &View) -> Vec<Key> {
    let Some(policy) = &event.new else { return Vec::new() };
    let selected = view.list(registry::POD, &event.key.namespace, None).filter(|pod| selects(policy, pod));
    selected.map(|pod| pod.key.clone()).collect()
}

/// A message for each kind of feature that a pod uses and its node lacks.
fn unsupported(record: &Record, node: &Summary, view: &View) -> Vec<String> {
    let (indexed, mut messages) = (Indexed::new(record), Vec::new());
    let pod = indexed.view::<Pod>();
    let (name, withheld) = (pod.spec().node_name(), unrunnable::withheld(pod, view));
    if !withheld.is_empty() {
        messages.push(format!("The pod cannot start: {}", withheld.join("; ")));
    }
    if !node.has_capability(CAPABILITY_FENCING) && objects::fence::period_ms(pod).is_some() {
        messages.push(format!("The worker on node {name} cannot fence pods: that needs a worker with containerd"));
    }
    messages
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(pod) = view.get(key).filter(|pod| pod.header.deletion.is_none()) else { return plan };
    let node = pod.header.node_name.as_ref().and_then(|name| view.get(&Key::new(registry::NODE, "", name)));
    let Some((name, node)) = node.map(|node| (&node.key.name, Summary::of(node))) else { return plan };
    for message in unsupported(pod, &node, view) {
        plan.tell(pod, COMPONENT, objects::Event::warning("FeatureNotSupported", &message), context);
    }
    if !node.has_capability(CAPABILITY_NETWORK_POLICY) {
        let mut policies = view.list(registry::NETWORK_POLICY, &key.namespace, None);
        if let Some(policy) = policies.find(|policy| selects(policy, pod)) {
            let message = format!(
                "NetworkPolicy {} is not enforced on node {name}: that needs a worker with the containerd runtime \
                 and the kernel module br_netfilter",
                policy.key.name
            );
            plan.tell(pod, COMPONENT, objects::Event::warning("NetworkPolicyNotEnforced", &message), context);
            plan.tell(policy, COMPONENT, objects::Event::warning("NetworkPolicyNotEnforced", &message), context);
        }
    }
    plan
}
