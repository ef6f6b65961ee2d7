//! A worker protects itself: storage limits and disk pressure.

use super::{Cluster, template};
use serde_json::{Value, json};
use testkit::eventually;

fn evicted(cluster: &Cluster, name: &str) -> String {
    let pod = eventually("the eviction", || cluster.object_if("pod", name, |pod| pod["status"]["phase"] == "Failed"));
    assert_eq!(pod["status"]["reason"], "Evicted");
    pod["status"]["message"].as_str().unwrap().into()
}

fn writer(megabytes: u32) -> Value {
    template("writer", &format!("dd if=/dev/zero of=/file bs=1M count={megabytes}; exec sleep 9999"))
}

pub(super) fn storage_limits_are_enforced(cluster: &Cluster) {
    for (name, megabytes) in [("within", 1), ("beyond", 8)] {
        let mut pod = writer(megabytes);
        pod["spec"]["containers"][0]["resources"] = json!({"limits": {"ephemeral-storage": "4Mi"}});
        cluster.put("Pod", name, pod);
    }
    assert!(evicted(cluster, "beyond").contains("exceeded its local ephemeral storage limit \"4Mi\""));
    cluster.ready("within", &Value::Null);
    cluster.ok(&["delete", "pod", "within", "beyond"]);
}

/// No disk meets a threshold of 99.99%, and no eviction would change that. `network::events` covers a pod that fills the disk.
pub(super) fn disk_pressure_spares_idle_pods(cluster: &Cluster) {
    for (name, class) in [("ordinary", ""), ("critical", "system-node-critical")] {
        let mut pod = writer(2);
        (pod["spec"]["nodeName"], pod["spec"]["priorityClassName"]) = ("worker-2".into(), class.into());
        cluster.put("Pod", name, pod);
        cluster.ready(name, &Value::Null);
    }
    let config = cluster.dir.join("nodes/worker-2/config.yaml");
    std::fs::write(&config, std::fs::read_to_string(&config).unwrap().replace("256Mi", "99.99%")).unwrap();
    cluster.dev(&["kill", "worker-2"]);
    cluster.dev(&["start", "worker-2"]);
    eventually("the taint", || {
        cluster.object_if("node", "worker-2", |node| {
            node["spec"]["taints"].to_string().contains("node.kubernetes.io/disk-pressure")
        })
    });
    // The worker measures once per second, and decides from the second measurement on.
    std::thread::sleep(std::time::Duration::from_secs(5));
    for name in ["ordinary", "critical"] {
        assert_eq!(cluster.object("pod", name)["status"]["phase"], "Running", "{name}");
    }
}
