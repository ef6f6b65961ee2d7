//! A plan creates no more pods than its byte budget and the quotas allow.

use super::*;

/// The pods in the first plan that creates any, for each kind of workload that wants 100.
fn bursts(n_variables: usize, quota: Option<&str>) -> [usize; 4] {
    let kinds = [registry::REPLICA_SET, registry::STATEFUL_SET, registry::DAEMON_SET, registry::JOB];
    kinds.map(|kind| {
        let mut cluster = Cluster::new();
        if let Some(pods) = quota {
            let metadata = json!({"name": "q", "namespace": "default"});
            cluster.create(registry::RESOURCE_QUOTA, json!({"metadata": metadata, "spec": {"hard": {"pods": pods}}}));
        }
        let env: Value = (0..n_variables).map(|i| json!({"name": format!("V{i}")})).collect();
        let mut spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": {
            "metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i", "env": env}]}}});
        match kind {
            registry::REPLICA_SET => spec.set("replicas", 100),
            registry::STATEFUL_SET => {
                spec.set("replicas", 100);
                spec.set("podManagementPolicy", "Parallel");
            }
            registry::DAEMON_SET => {
                (0..100).for_each(|i| drop(cluster.node(&format!("n{i}"))));
                // This removes the taint of new nodes.
                cluster.settle();
            }
            _ => {
                spec.remove_at("selector");
                spec.set("parallelism", 100);
                spec.set("template.spec.restartPolicy", "Never");
            }
        }
        cluster.create(kind, json!({"metadata": {"name": "w", "namespace": "default"}, "spec": spec}));
        let item = (Controller::named(registry::must(kind).singular).unwrap(), Key::new(kind, "default", "w"));
        for _ in 0..3 {
            let actions = cluster.look(&item).actions;
            match n_pods(&actions) {
                0 => actions.into_iter().for_each(|action| _ = cluster.perform(action)),
                n => return n,
            }
        }
        0
    })
}

fn n_pods(actions: &[Action]) -> usize {
    let count = |action: &Action| match action {
        Action::Create { kind: registry::POD, .. } => 1,
        Action::Together { actions, .. } => n_pods(actions),
        _ => 0,
    };
    actions.iter().map(count).sum()
}

#[test]
fn ordinary_pods_are_created_together() {
    assert_eq!(bursts(1, None), [100; 4]);
}

#[test]
fn large_pods_are_created_a_few_at_a_time() {
    assert_eq!(bursts(10_000, None), [2; 4]);
}

#[test]
fn pods_past_a_quota_are_not_built() {
    assert_eq!(bursts(1, Some("3")), [3; 4]);
}
