//! Ordinary objects, for the cost gate and the golden record.

use objects::{Value, json};

pub(super) const NODE: &str = "node";
pub(super) const BOOT_ID: &str = "boot";

pub(super) fn object(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// The network settings, the Secret that enables token volumes, a node, and the definition of `widget`.
pub(super) fn infrastructure() -> [Value; 4] {
    let network = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": objects::network::NAME, "namespace": "kube-system"},
        "data": {"podCIDRs": "10.1.0.0/16"},
    });
    let signing = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": objects::token::SIGNING_SECRET, "namespace": "kube-system"}});
    let mut node = object("v1", "Node", NODE, json!({"podCIDR": "10.1.0.0/24", "podCIDRs": ["10.1.0.0/24"]}));
    node["metadata"]["labels"] = json!({"kubernetes.io/hostname": NODE});
    node["metadata"]["annotations"] = json!({
        objects::kinds::node::BOOT_ID: BOOT_ID,
        objects::kinds::node::CAPABILITIES: "feed,pod-features-2,volumes,tokens,network,network-policy,ingress,routes-2",
    });
    node["status"] = json!({
        "allocatable": {"cpu": "1000", "memory": "1Ti", "pods": "5000"}, "conditions": [{"type": "Ready", "status": "True"}],
        "addresses": [{"type": "InternalIP", "address": "10.0.0.1"}],
    });
    let text = json!({"type": "string", "maxLength": 200});
    let variable = json!({"type": "object", "required": ["name"], "properties": {"name": text, "value": text}});
    let spec = json!({"type": "object", "x-kubernetes-validations": [{"rule": "self.replicas <= 100"}], "properties": {
        "image": text, "replicas": {"type": "integer", "default": 1},
        "env": {"type": "array", "items": variable, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]},
    }});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let definition = json!({
        "group": "cost.example", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    });
    [
        network,
        signing,
        node,
        object("apiextensions.k8s.io/v1", "CustomResourceDefinition", "widgets.cost.example", definition),
    ]
}

pub(super) fn template(app: &str) -> Value {
    let container =
        json!({"name": "c", "image": "app:1", "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}}});
    json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [container]}})
}

pub(super) fn pod(name: &str) -> Value {
    let mut pod = object("v1", "Pod", name, template("plain")["spec"].take());
    pod["metadata"]["labels"] = json!({"app": "plain"});
    pod
}

/// A Deployment or a StatefulSet.
pub(super) fn workload(kind: &str, name: &str, replicas: usize) -> Value {
    let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template(name)});
    object("apps/v1", kind, name, spec)
}

pub(super) fn config_map(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"key": value}})
}

pub(super) fn widget(name: &str) -> Value {
    let spec = json!({"image": "app:1", "env": [{"name": "A", "value": "1"}, {"name": "B", "value": "2"}]});
    object("cost.example/v1", "Widget", name, spec)
}

pub(super) fn quota(n_pods: usize) -> Value {
    object("v1", "ResourceQuota", "quota", json!({"hard": {"pods": n_pods.to_string(), "requests.cpu": "1000"}}))
}

/// A mutating and a validating webhook for Secrets.
pub(super) fn unrelated_webhooks() -> [Value; 2] {
    let webhook = json!({
        "name": "secrets.cost.example", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"service": {"namespace": "default", "name": "absent"}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["*"], "resources": ["secrets"]}],
    });
    ["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"].map(|kind| {
        json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": "a"}, "webhooks": [webhook]})
    })
}

/// The status of the `i`th running pod.
pub(super) fn running(i: usize) -> Value {
    let (time, address) = ("2023-11-14T22:13:20Z", format!("10.1.0.{}", 2 + i % 250));
    let conditions = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"]
        .map(|ty| json!({"type": ty, "status": "True", "lastTransitionTime": time}));
    let container = json!({
        "name": "c", "image": "app:1", "imageID": "sha256:0", "containerID": "containerd://0", "ready": true, "started": true,
        "restartCount": 0, "state": {"running": {"startedAt": time}},
    });
    json!({
        "phase": "Running", "conditions": conditions, "containerStatuses": [container], "hostIP": "10.0.0.1", "podIP": address,
        "podIPs": [{"ip": address}], "qosClass": "Burstable", "startTime": time, "observedGeneration": 1,
    })
}
