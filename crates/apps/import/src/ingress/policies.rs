//! Makes a NetworkPolicy that admitted the source's ingress controller admit Balsa's proxy.

use super::controllers::Controller;
use crate::classes::NGINX;
use compose::peers::{NAMESPACE_NAME, proxy_peer};
use inventory::Inventory;
use inventory::pods;
use objects::views::{Deployment, NetworkPolicyPeer, Object};
use objects::{Value, json};

pub(crate) fn pod(namespace: &str, labels: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": namespace, "labels": labels}})
}

/// Whether a peer of a policy in the namespace `own` selects the pods of a workload.
pub(crate) fn selects(peer: &Value, own: &str, workload: &Value, cluster: &Inventory) -> bool {
    let peer = NetworkPolicyPeer::of(peer);
    let (name, by_labels) = (Deployment::of(workload).namespace(), peer.pod_selector());
    if by_labels.is_set() && !pods::template(workload).is_some_and(|pod| pods::selects(&by_labels.tree(), &pod.tree()))
    {
        return false;
    }
    if !peer.namespace_selector().is_set() {
        return name == own && by_labels.is_set();
    }
    let mut namespace = cluster.get("Namespace", "", name).cloned().unwrap_or(json!({}));
    Object::edit(&mut namespace).metadata().labels().insert(NAMESPACE_NAME, name);
    pods::selects(&peer.namespace_selector().tree(), &namespace)
}

/// The replaced pods of a controller, or else those of its default installation.
pub(crate) fn pods_of(controller: &Controller) -> Vec<Value> {
    if controller.stays || !controller.replaced.is_empty() {
        return controller.replaced.clone();
    }
    let [namespace, name, instance] =
        if controller.name == NGINX { ["ingress-nginx"; 3] } else { ["kube-system", "traefik", "traefik-kube-system"] };
    let labels = json!({"app.kubernetes.io/name": name, "app.kubernetes.io/instance": instance, "app.kubernetes.io/component": "controller"});
    vec![pod(namespace, labels)]
}

/// Returns whether the policy has changed.
pub(crate) fn admit_proxy(policy: &mut Value, controllers: &[Value], source: &Inventory) -> bool {
    let (own, mut has_changed) = (Object::of(policy).namespace().to_string(), false);
    for rule in policy.pointer_mut("/spec/ingress").and_then(Value::as_array_mut).into_iter().flatten() {
        let Some(Value::Array(peers)) = rule.get_mut("from") else { continue };
        if !peers.contains(&proxy_peer())
            && peers.iter().any(|peer| controllers.iter().any(|one| selects(peer, &own, one, source)))
        {
            peers.push(proxy_peer());
            has_changed = true;
        }
    }
    has_changed
}
