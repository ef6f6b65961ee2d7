//! Preemption, gangs, the rebalancer, `balsa explain` and `balsa plan`, on hollow workers.

use crate::cluster::{Cluster, binary, wanted};
use crate::monitoring::Running;
use crate::workloads::template;
use serde_json::{Value, json};
use testkit::{assert_empty, eventually};

fn hollow(cluster: &Cluster, prefix: &str, n: usize) -> Running {
    let mut command = std::process::Command::new(binary());
    command.args(["hollow", "--cpu", "4", "--nodes", &n.to_string(), "--prefix", prefix, "--dir"]).arg(&cluster.dir);
    let running = Running(command.stdout(std::process::Stdio::null()).spawn().unwrap());
    eventually("the hollow nodes", || {
        assert_eq!(cluster.items("nodes", &format!("balsa.dev/hollow={prefix}")).len(), n)
    });
    running
}

/// A Deployment whose pods run only on hollow nodes.
fn deployment(name: &str, replicas: usize, cpu: &str, change: impl FnOnce(&mut Value)) -> Value {
    let mut template = template(name, "true");
    template["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpu}});
    template["spec"]["tolerations"] = json!([{"key": "balsa.dev/hollow", "operator": "Exists"}]);
    let term = json!({"matchExpressions": [{"key": "balsa.dev/hollow", "operator": "Exists"}]});
    template["spec"]["affinity"] =
        json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}});
    change(&mut template);
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}})
}

/// The nodes of an application's pods in this phase, sorted.
fn nodes(cluster: &Cluster, app: &str, phase: &str) -> Vec<String> {
    let pods = cluster.items("pods", &format!("app={app}")).into_iter().filter(|pod| pod["status"]["phase"] == phase);
    let mut nodes: Vec<String> = pods.map(|pod| pod["spec"]["nodeName"].as_str().unwrap_or("").into()).collect();
    nodes.sort();
    nodes
}

#[test]
fn pods_are_planned_preempted_ganged_and_rebalanced() {
    if !wanted("pods_are_planned_preempted_ganged_and_rebalanced") {
        return;
    }
    let cluster = Cluster::up_with(&["--masters", "3", "--workers", "1"]);
    let _first = hollow(&cluster, "a", 2);
    let runs = |app: &str, on: &[&str]| {
        eventually(&format!("{app} on {on:?}"), || assert_eq!(nodes(&cluster, app, "Running"), on))
    };
    cluster.put(
        "Deployment",
        "low",
        deployment("low", 4, "2", |pod| pod["metadata"]["annotations"] = json!({"balsa.dev/rebalance": "true"})),
    );
    runs("low", &["a-1", "a-1", "a-2", "a-2"]);

    cluster.put("PriorityClass", "high", json!({"value": 10}));
    let (high, file) = (
        deployment("high", 1, "2", |pod| pod["spec"]["priorityClassName"] = "high".into()),
        cluster.dir.join("high.json"),
    );
    std::fs::write(&file, high.to_string()).unwrap();
    let planned = cluster.json(&["plan", "-f", file.to_str().unwrap()])["placements"][0].take();
    assert_eq!(
        (&planned["node"], planned["victims"].as_array().unwrap().len(), cluster.object("deployment", "high")),
        (&json!("a-1"), 1, Value::Null)
    );
    cluster.replace_leader();
    cluster.put("Deployment", "high", high);
    runs("high", &["a-1"]);
    runs("low", &["a-1", "a-2", "a-2"]);
    assert_eq!(
        cluster.object("pod", planned["victims"][0].as_str().unwrap().trim_start_matches("default/")),
        Value::Null
    );
    let waiting = cluster.items("pods", "app=low").into_iter().find(|pod| pod["status"]["phase"] == "Pending").unwrap();
    let explained = cluster.ok(&["explain", "pod", waiting["metadata"]["name"].as_str().unwrap()]);
    assert!(
        explained.contains("0 of 3 nodes fit") && explained.contains("NodeResourcesFit: Insufficient cpu"),
        "{explained}"
    );
    cluster.ok(&["delete", "deployment", "high"]);
    runs("low", &["a-1", "a-1", "a-2", "a-2"]);

    let gang = |name: &str, timeout: &str| {
        deployment(name, 2, "3", |pod| {
            pod["metadata"]["labels"]["balsa.dev/gang"] = name.into();
            pod["metadata"]["annotations"] = json!({"balsa.dev/gang-size": "2", "balsa.dev/gang-timeout": timeout});
        })
    };
    let _second = hollow(&cluster, "b", 1);
    cluster.put("Deployment", "hasty", gang("hasty", "1s"));
    cluster.put("Deployment", "patient", gang("patient", "1h"));
    eventually("the time-out", || {
        assert!(nodes(&cluster, "hasty", "Failed").len() >= 2);
        assert_eq!(nodes(&cluster, "patient", "Pending"), ["", ""]);
    });
    cluster.ok(&["delete", "deployment", "hasty"]);
    eventually("the end of the gang", || assert_empty(cluster.items("pods", "app=hasty")));
    let _third = hollow(&cluster, "c", 1);
    runs("patient", &["b-1", "c-1"]);

    cluster.ok(&["delete", "deployment", "patient"]);
    cluster.put(
        "ConfigMap",
        "balsa-scheduler",
        json!({"metadata": {"namespace": "kube-system"}, "data": {"rebalanceInterval": "1s"}}),
    );
    runs("low", &["a-1", "a-2", "b-1", "c-1"]);
}
