//! The objects that a hostile tenant sends. `size` multiplies each one's costly dimension.

use objects::{Value, json};

pub(super) const NAMESPACE: &str = "balsa-chaos-tenant";
pub(super) const GROUP: &str = "chaos.balsa.dev";
/// The account with the role `edit`, and one without any.
pub(super) const ACCOUNTS: [&str; 2] = ["editor", "stranger"];

/// What an administrator creates for the tenant.
pub(super) fn setup() -> Vec<Value> {
    let object = |api_version: &str, kind: &str, name: &str, mut fields: Value| {
        (fields["apiVersion"], fields["kind"]) = (api_version.into(), kind.into());
        fields["metadata"] = json!({"name": name, "namespace": NAMESPACE});
        fields
    };
    let rbac = "rbac.authorization.k8s.io/v1";
    let binding = |kind: &str, role: &str| {
        let subject = json!({"kind": "ServiceAccount", "name": ACCOUNTS[0], "namespace": NAMESPACE});
        object(rbac, "RoleBinding", role, json!({"roleRef": {"kind": kind, "name": role}, "subjects": [subject]}))
    };
    let checked = |ty: &str, rule: &str| json!({"type": ty, "x-kubernetes-validations": [{"rule": rule}]});
    let properties = json!({
        "number": checked("number", "'%.70000f'.format([self]) != ''"),
        "duration": checked("string", "timestamp('2020-01-01T00:00:00Z') + duration(self) + duration(self) != null"),
        "quantity": checked("string", "quantity(self).add(quantity(self)).isInteger()"),
    });
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}}});
    let definition = json!({"group": GROUP, "scope": "Namespaced", "names": {"plural": "samples", "kind": "Sample"}, "versions": [version]});
    let rule = json!({"apiGroups": [GROUP], "resources": ["samples"], "verbs": ["create"]});
    vec![
        object(
            "apiextensions.k8s.io/v1",
            "CustomResourceDefinition",
            &format!("samples.{GROUP}"),
            json!({"spec": definition}),
        ),
        object("v1", "Namespace", NAMESPACE, json!({})),
        object("v1", "ServiceAccount", ACCOUNTS[0], json!({})),
        object("v1", "ServiceAccount", ACCOUNTS[1], json!({})),
        object(rbac, "Role", "samples", json!({"rules": [rule]})),
        binding("Role", "samples"),
        binding("ClusterRole", "edit"),
    ]
}

/// Two ReplicaSets and the Deployment that adopts them. One has a negative revision.
pub(super) fn adopted_revision(name: &str, image: &str) -> [(&'static str, Value); 3] {
    let workload = |suffix: &str, labels: Value, annotations: Value| {
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": image}]}});
        json!({
            "metadata": {"name": format!("{name}{suffix}"), "labels": {"app": name}, "annotations": annotations},
            "spec": {"replicas": 0, "selector": {"matchLabels": labels}, "template": template},
        })
    };
    [
        (
            "replicasets",
            workload("-old", json!({"app": name, "v": "old"}), json!({"deployment.kubernetes.io/revision": "-1"})),
        ),
        ("replicasets", workload("-new", json!({"app": name}), json!({}))),
        ("deployments", workload("", json!({"app": name}), json!({}))),
    ]
}

/// Custom resources on whose data the functions of the definition's rules overflow.
pub(super) fn samples() -> [Value; 3] {
    [("number", json!(1.5)), ("duration", json!("2562047000000h")), ("quantity", json!("1e2147483647"))]
        .map(|(field, value)| json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Sample", "metadata": {"generateName": "s"}, field: value}))
}

/// A pod that is ready once `script` has run in an `emptyDir`.
pub(super) fn pod(name: &str, image: &str, script: &str) -> Value {
    let container = |name: &str, script: &str| {
        json!({
            "name": name, "image": image, "imagePullPolicy": "IfNotPresent", "command": ["sh", "-c", script], "workingDir": "/data",
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        })
    };
    let spec = json!({
        "initContainers": [container("fill", script)], "containers": [container("c", "sleep 86400")],
        "volumes": [{"name": "data", "emptyDir": {}}], "terminationGracePeriodSeconds": 1,
    });
    json!({"metadata": {"name": name}, "spec": spec})
}

pub(super) fn fill_script(size: usize) -> String {
    format!("for d in $(seq {size}); do mkdir $d; (cd $d; seq 150000 | xargs touch); done")
}

pub(super) fn tolerant_pod(name: &str, image: &str, size: usize) -> Value {
    let mut pod = pod(name, image, "true");
    pod["spec"]["tolerations"] =
        (0..20_000 * size).map(|i| json!({"key": format!("k{i}"), "operator": "Exists"})).collect();
    pod
}

/// A pod with so many copies of a container.
pub(super) fn containers(container: &str, n: usize) -> String {
    format!(r#"{{"metadata":{{"name":"many"}},"spec":{{"containers":[{}]}}}}"#, vec![container; n].join(","))
}

pub(super) fn policy(name: &str, size: usize) -> Value {
    let blocks: Value = (0..500 * size)
        .map(|i| json!({"ipBlock": {"cidr": format!("198.18.{}.{}/32", i / 100, i % 100 * 2)}}))
        .collect();
    let ports: Value = (0..400 * size).map(|i| json!({"port": 1_000 + 2 * i})).collect();
    json!({"metadata": {"name": name}, "spec": {"podSelector": {}, "ingress": [{"from": blocks, "ports": ports}]}})
}

pub(super) fn lease() -> Value {
    json!({"metadata": {"generateName": "l"}, "spec": {"holderIdentity": "x".repeat(100_000)}})
}
