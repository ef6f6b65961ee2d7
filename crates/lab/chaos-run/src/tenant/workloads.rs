//! The expensive workloads and requests of a crowd of tenants. None of their pods starts a container.

use objects::views::{Deployment, PodManagementPolicy, PodSpec, StatefulSet};
use objects::{Value, json};

pub(super) const N_CONFIG_MAPS: usize = 20;

/// A workload whose pods have an image that no node has.
pub(super) fn workload(name: &str, replicas: usize, mut pod_spec: Value) -> Value {
    PodSpec::edit(&mut pod_spec).containers().set_default(json!([container(json!([]))]));
    PodSpec::edit(&mut pod_spec).termination_grace_period_seconds().set(0);
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod_spec});
    let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template});
    json!({"metadata": {"name": name}, "spec": spec})
}

fn container(env: Value) -> Value {
    json!({"name": "c", "image": "registry.local/missing:1", "imagePullPolicy": "Never", "env": env})
}

pub(super) fn config_map(i: usize) -> Value {
    json!({"metadata": {"name": format!("m{i}")}, "data": {"a": "x".repeat(1_000_000)}})
}

/// Each with its resource in the group `apps`. The pods with ConfigMaps go to `node`.
pub(super) fn all(node: &str) -> [(&'static str, Value); 4] {
    let gates = json!([{"name": "example.com/closed"}]);
    let keys: Vec<String> = (0..1_000).map(|i| format!("k{i}")).collect();
    let spread = json!({
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": {},
        "matchLabelKeys": keys,
    });
    let mut label_keys =
        workload("label-keys", 50, json!({"topologySpreadConstraints": [spread], "schedulingGates": gates}));
    Deployment::edit(&mut label_keys)
        .spec()
        .template()
        .metadata()
        .labels()
        .members_mut()
        .extend(keys.into_iter().map(|key| (key, "".into())));

    let term = |i| {
        let selector = json!({"matchExpressions": [{"key": format!("k{i}"), "operator": "DoesNotExist"}]});
        json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": selector})
    };
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": (0..6_000).map(term).collect::<Value>()});
    let terms = workload("terms", 10, json!({"affinity": {"podAffinity": required}}));

    let env = (0..10_000).map(|i| json!({"name": format!("V{i}")})).collect();
    let mut burst = workload("burst", 250, json!({"containers": [container(env)], "schedulingGates": gates}));
    StatefulSet::edit(&mut burst).spec().pod_management_policy().set(PodManagementPolicy::Parallel);

    let volumes: Value =
        (0..N_CONFIG_MAPS).map(|i| json!({"name": format!("m{i}"), "configMap": {"name": format!("m{i}")}})).collect();
    let copies = workload("copies", 25, json!({"nodeName": node, "volumes": volumes}));
    [("replicasets", copies), ("replicasets", terms), ("replicasets", label_keys), ("statefulsets", burst)]
}

/// A protobuf body of 3 MB, which has the most objects for its size.
pub(super) fn protobuf_body() -> Vec<u8> {
    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let (mut bytes, mut length) = (vec![number << 3 | 2], content.len());
        while length > 0x7F {
            bytes.push(length as u8 | 0x80);
            length >>= 7;
        }
        [&bytes[..], &[length as u8], content].concat()
    }
    let container = field(2, &field(7, &field(3, &field(1, b""))));
    let pod = field(2, &container.repeat(3_000_000 / container.len()));
    [b"k8s\0".to_vec(), field(1, &[field(1, b"v1"), field(2, b"Pod")].concat()), field(2, &pod)].concat()
}

/// An admission policy whose expression consists of opening brackets.
pub(super) fn bracket_policy() -> Value {
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let spec =
        json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "[".repeat(9_999)}]});
    json!({"metadata": {"name": "balsa-chaos-brackets"}, "spec": spec})
}
