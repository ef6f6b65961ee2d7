//! Sequences for the objects that select or count pods: Services, disruption budgets and quotas.

use super::kubelet::Action::{Delete, Evict, Fail, Relabel, Run, Succeed, Unready};
use super::workloads::{self, DEPLOYMENTS, REPLICA_SETS, STATEFUL_SETS};
use super::{Builder, CLAIMS, N_CHANGES, PODS, template};
use crate::case::merged;
use crate::random::Choose;
use objects::{Value, json};

const SERVICES: &str = "/api/v1/namespaces/${ns}/services";
const ENDPOINTS: &str = "/api/v1/namespaces/${ns}/endpoints";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/${ns}/endpointslices";
const BUDGETS: &str = "/apis/policy/v1/namespaces/${ns}/poddisruptionbudgets";
const QUOTAS: &str = "/api/v1/namespaces/${ns}/resourcequotas";
const NAMES: [&str; 3] = ["a", "b", "c"];

/// Creates a pod with some of the optional fields of a spec and of a container.
fn create_pod(b: &mut Builder, name: &str, spec: &Value, container: &Value) {
    let mut pod = merged(template("a:1"), &json!({"spec": b.rng.optional_fields(spec)}));
    pod["spec"]["containers"][0] = merged(pod["spec"]["containers"][0].take(), &b.rng.optional_fields(container));
    b.create(PODS, name, pod);
}

pub(super) fn endpoints(b: &mut Builder) {
    b.observe(&[ENDPOINTS, SLICES]);
    let web = |port: u16, protocol: &str| json!([{"name": "web", "containerPort": port, "protocol": protocol}]);
    let sidecar = json!([{"name": "s", "image": "a:1", "restartPolicy": "Always", "ports": web(83, "TCP")}]);
    for name in NAMES {
        let spec = json!({"hostname": [name], "subdomain": ["x", "x", "other"], "initContainers": [sidecar]});
        create_pod(b, name, &spec, &json!({"ports": [web(81, "TCP"), web(82, "TCP"), web(81, "UDP")]}));
    }
    let options = json!({
        "ports": [[{"port": 80, "targetPort": "web"}], [{"name": "a", "port": 80, "appProtocol": "http"}, {"name": "b", "port": 53, "targetPort": "web"}]],
        "publishNotReadyAddresses": [false, true], "selector": [{"app": "x"}, {"app": "x"}, {"app": "other"}, {}],
    });
    let kind = b.rng.item(json!([{}, {}, {"clusterIP": "None"}, {"clusterIP": "None", "ports": null}]));
    let spec = merged(
        merged(json!({"selector": {"app": "x"}, "ports": [{"port": 80}]}), &kind),
        &b.rng.optional_fields(&options),
    );
    b.create(SERVICES, "x", json!({"metadata": {"labels": {"a": "b"}}, "spec": spec}));
    b.run_all();
    for _ in 0..N_CHANGES {
        match b.rng.below(10) {
            0..3 => b.change_option(SERVICES, &options),
            3 => b.patch(SERVICES, "x", json!({"metadata": {"labels": {"a": null, "c": "d"}}})),
            4 => {
                let subset = json!({"addresses": [{"ip": "192.0.2.1"}], "notReadyAddresses": [{"ip": "2001:db8::1"}], "ports": [{"port": 80}]});
                b.create(ENDPOINTS, "x", json!({"subsets": [subset]}));
            }
            _ => b.disturb_pod(&[Run, Unready, Fail(1), Succeed, Delete, Relabel]),
        }
    }
    b.delete(SERVICES, "x");
}

pub(super) fn budget(b: &mut Builder) {
    b.observe(&[BUDGETS]);
    let owner = b.rng.one(&[DEPLOYMENTS, REPLICA_SETS, STATEFUL_SETS]);
    if b.rng.chance(4, 5) {
        let parallel = (owner == STATEFUL_SETS).then_some("Parallel");
        b.create(
            owner,
            "x",
            json!({"spec": workloads::spec(&json!({"replicas": 3, "podManagementPolicy": parallel}))}),
        );
    }
    if b.case.steps.is_empty() || b.rng.chance(1, 5) {
        b.create(PODS, "a", merged(template("a:1"), &json!({"metadata": {"labels": {"app": "bare"}}})));
    }
    b.run_all();
    let options = json!({"unhealthyPodEvictionPolicy": ["IfHealthyBudget", "AlwaysAllow"], "selector": [{}, {"matchLabels": {"app": "x"}}]});
    let bound = |b: &mut Builder| {
        let mut spec = json!({"minAvailable": null, "maxUnavailable": null});
        spec[b.rng.one(&["minAvailable", "maxUnavailable"])] = b.rng.item(json!([0, 1, 2, 5, "50%", "100%", null]));
        spec
    };
    let spec = merged(merged(json!({"selector": {}}), &bound(b)), &b.rng.optional_fields(&options));
    b.create(BUDGETS, "x", json!({"spec": spec}));
    for _ in 0..N_CHANGES {
        let (spec, replicas) = (bound(b), b.rng.below(5));
        match b.rng.below(14) {
            0 => b.change_option(BUDGETS, &options),
            1 => b.patch(BUDGETS, "x", json!({"spec": spec})),
            2 => b.patch(owner, "x", json!({"spec": {"replicas": replicas}})),
            3..6 => b.run_all(),
            _ => b.disturb_pod(&[Evict, Evict, Evict, Unready, Unready, Fail(1), Delete]),
        }
    }
    // Kubernetes updates only one of a pod's budgets, so an overlap comes last.
    b.create(BUDGETS, "y", json!({"spec": {"selector": {}, "minAvailable": 0}}));
}

pub(super) fn quota(b: &mut Builder) {
    b.observe(&[QUOTAS]);
    let mut hard = json!({
        "pods": ["1", "2"], "count/pods": ["2"], "requests.example.com/a": ["1"],
        b.rng.one(&["cpu", "requests.cpu", "limits.cpu", "requests.memory", "limits.memory"]): ["1500m", "1Gi"],
    });
    let by_class = |operator: &str| json!({"matchExpressions": [{"scopeName": "PriorityClass", "operator": operator}]});
    let scope = b.rng.item(json!([
        {}, {}, {}, {"scopes": []}, {"scopes": ["Terminating"]}, {"scopes": ["NotTerminating", "NotBestEffort"]}, {"scopes": ["BestEffort"]},
        {"scopeSelector": by_class("Exists")}, {"scopeSelector": by_class("DoesNotExist")},
    ]));
    if scope == json!({}) {
        hard = merged(
            hard,
            &json!({
                "requests.ephemeral-storage": ["1Gi"],
                "services": ["1"], "services.nodeports": ["1", "3"], "services.loadbalancers": ["0", "1"], "persistentvolumeclaims": ["1"],
                "requests.storage": ["3Gi"], "none.storageclass.storage.k8s.io/requests.storage": ["2Gi"], "count/replicasets.apps": ["1"],
            }),
        );
    }
    let options = json!({"hard": [b.rng.optional_fields(&hard), b.rng.optional_fields(&hard), {}]});
    let position = b.rng.below(3) as usize;
    for i in 0..N_CHANGES + 2 {
        if i == position {
            b.create(QUOTAS, "x", json!({"spec": merged(json!({"hard": options["hard"][0]}), &scope)}));
        }
        match b.rng.below(8) {
            0 => b.change_option(QUOTAS, &options),
            1 | 2 => b.disturb_pod(&[Run, Succeed, Fail(1), Delete]),
            _ => consume(b, &format!("n{i}")),
        }
    }
}

fn consume(b: &mut Builder, name: &str) {
    let amounts = json!([
        {"limits": {"cpu": "500m", "memory": "100M"}}, {"limits": {"cpu": "1", "memory": "512Mi", "example.com/a": "1"}},
        {"requests": {"cpu": "0", "memory": "256Mi", "ephemeral-storage": "600Mi"}},
    ]);
    match b.rng.below(6) {
        0 => {
            let kind = b.rng.item(json!([{}, {"type": "NodePort"}, {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false}]));
            b.create(SERVICES, name, json!({"spec": merged(kind, &json!({"ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2}]}))}));
        }
        1 => {
            let resources = json!({"requests": {"storage": b.rng.one(&["1G", "2Gi"])}});
            b.create(CLAIMS, name, json!({"spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "none", "resources": resources}}));
        }
        2 => b.create(REPLICA_SETS, name, json!({"spec": workloads::spec(&json!({"replicas": 0, "selector": {"matchLabels": {"app": name}}, "template": {"metadata": {"labels": {"app": name}}}}))})),
        _ => {
            let init = json!({"name": "i", "image": "a:1", "resources": amounts[0], "restartPolicy": b.rng.item(json!([null, "Always"]))});
            let containers = json!([{"name": "c", "image": "a:1", "resources": b.rng.item(amounts.clone())}]);
            let spec = json!({"activeDeadlineSeconds": [3_600], "initContainers": [[init]], "containers": [containers]});
            create_pod(b, name, &spec, &json!({"resources": amounts}));
        }
    }
}
