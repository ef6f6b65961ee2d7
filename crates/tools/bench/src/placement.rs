//! The pods and nodes of the scheduler's benchmarks, and the scheduler alone.

use objects::{Key, KindId, Value, ValueExt, json, record, registry};
use scheduler::{Decision, Model};
use state::{LeaderId, Op, State, Txn, View};
use std::time::Instant;

const HOST: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";
pub(crate) const CASES: [&str; 7] = [
    "plain",
    "spread",
    "required affinity",
    "preferred affinity",
    "required anti-affinity",
    "preferred anti-affinity",
    "500 templates",
];

/// A Node without a worker.
pub(crate) fn node(i: usize, cpu: &str) -> Value {
    let (name, amounts) = (format!("n{i}"), json!({"cpu": cpu, "memory": "256Gi", "pods": "250"}));
    json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {HOST: name, ZONE: format!("z{}", i % 10)}}, "status": {"capacity": amounts, "allocatable": amounts}})
}

/// A pod of the group `app` that tolerates every taint.
pub(crate) fn pod(case: &str, app: &str, i: usize) -> Value {
    let term = |key: &str| json!({"topologyKey": key, "labelSelector": {"matchLabels": {"app": app}}});
    let container =
        json!({"name": "c", "image": "app:1", "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}}});
    let mut spec = json!({"containers": [container], "tolerations": [{"operator": "Exists"}], "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 0});
    let (family, key) = if case.contains("anti") { ("podAntiAffinity", HOST) } else { ("podAffinity", ZONE) };
    match case.split(' ').next() {
        Some("required") => {
            spec["affinity"] = json!({family: {"requiredDuringSchedulingIgnoredDuringExecution": [term(key)]}})
        }
        Some("preferred") => {
            spec["affinity"] = json!({family: {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "podAffinityTerm": term(key)}]}})
        }
        Some("spread") => {
            spec["topologySpreadConstraints"] = json!([{"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", "topologyKey": ZONE, "labelSelector": {"matchLabels": {"app": app}}}])
        }
        Some("500") => spec["containers"][0].set("resources.requests.cpu", format!("{}m", 100 + i % 500)),
        _ => {}
    }
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("{app}-{i}"), "namespace": "default", "labels": {"app": app}}, "spec": spec})
}

fn add(state: &mut State, kind: KindId, object: &Value) {
    let key = Key::new(kind, object.text("metadata.namespace"), object.text("metadata.name"));
    state.apply(
        LeaderId::default(),
        &Txn { ops: vec![Op::Create { key, object: record::encode(object) }], ..Txn::default() },
    );
}

/// Microseconds for each of `n_pods` pods: plain and with anti-affinity, each of one template and all different.
pub(crate) fn alone(n_nodes: usize, n_pods: usize) -> anyhow::Result<[f64; 4]> {
    let (mut state, mut model, mut costs) = (State::new(), Model::default(), [0.0; 4]);
    (0..n_nodes).for_each(|i| add(&mut state, registry::NODE, &node(i, "64")));
    for (column, cost) in costs.iter_mut().enumerate() {
        for i in 0..n_pods {
            let differs = column % 2 == 1;
            let mut pod = pod(CASES[column / 2 * 4], &format!("c{column}-{}", if differs { i / 10 } else { 0 }), i);
            pod["spec"]["schedulerName"] = scheduler::NAME.into();
            pod["spec"]["containers"][0]
                .set("resources.requests.cpu", format!("{}m", 100 + if differs { i } else { 0 }));
            add(&mut state, registry::POD, &pod);
        }
        model.sync(&View::new(state.clone()));
        let started = Instant::now();
        let n_bound = scheduler::place(&mut model, usize::MAX)
            .iter()
            .filter(|decision| matches!(decision, Decision::Bind { .. }))
            .count();
        *cost = started.elapsed().as_secs_f64() * 1e6 / n_pods as f64;
        anyhow::ensure!(n_bound == n_pods, "{n_bound} of {n_pods} pods were placed");
    }
    Ok(costs)
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_case_places_its_pods() {
        assert!(super::alone(20, 15).is_ok_and(|costs| costs.iter().all(|cost| *cost > 0.0)));
    }
}
