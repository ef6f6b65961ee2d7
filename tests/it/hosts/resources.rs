//! Cgroups, resizes and recommendations.

use super::{condition, pod};
use crate::cluster::Cluster;
use serde_json::{Value, json};
use testkit::eventually;

/// Prints the CPU quota and the memory limit of the container, with either version of cgroups.
const LIMITS: &str = "cd /sys/fs/cgroup; if [ -e cpu.max ]; then echo $(cut -d' ' -f1 cpu.max) $(cat memory.max); \
                      else echo $(cat cpu/cpu.cfs_quota_us memory/memory.limit_in_bytes); fi";

fn size(cpu: &str, memory: &str) -> Value {
    json!({"requests": {"cpu": cpu, "memory": memory}, "limits": {"cpu": cpu, "memory": memory}})
}

fn resize(cluster: &Cluster, name: &str, resources: &Value) {
    let patch = json!({"spec": {"containers": [{"name": "c", "resources": resources}]}}).to_string();
    cluster.kubectl(&["patch", "pod", name, "--subresource", "resize", "-p", &patch], "");
}

fn wait_for_size(cluster: &Cluster, name: &str, resources: &Value) -> Value {
    eventually("the new size", || {
        cluster.object_if("pod", name, |pod| {
            pod["status"]["containerStatuses"][0]["resources"] == *resources
                && ["PodResizePending", "PodResizeInProgress"].iter().all(|ty| condition(pod, ty).is_null())
        })
    })
}

pub(super) fn a_pod_is_resized_without_a_restart(cluster: &Cluster) {
    let before = cluster.start_pod("sized", pod("sleep 9999", &json!({"resources": size("200m", "64Mi")})));
    for (cpu, memory, expected) in [("400m", "128Mi", "40000 134217728"), ("100m", "32Mi", "10000 33554432")] {
        resize(cluster, "sized", &size(cpu, memory));
        wait_for_size(cluster, "sized", &size(cpu, memory));
        assert_eq!(cluster.shell("sized", LIMITS), expected);
    }
    // A limit below the usage waits until the memory is free.
    cluster.shell("sized", "dd if=/dev/zero of=/dev/shm/data bs=1M count=20 2>/dev/null");
    resize(cluster, "sized", &size("100m", "16Mi"));
    eventually("the resize to be delayed", || {
        cluster.object_if("pod", "sized", |pod| condition(pod, "PodResizeInProgress")["reason"] == "Error")
    });
    assert_eq!(cluster.shell("sized", &format!("{LIMITS}; rm /dev/shm/data")), "10000 33554432");
    let after = wait_for_size(cluster, "sized", &size("100m", "16Mi"));
    let id = |pod: &Value| pod["status"]["containerStatuses"][0]["containerID"].clone();
    assert_eq!(id(&after), id(&before));
    cluster.words("delete pod sized").unwrap();
}

pub(super) fn a_resize_that_does_not_fit_waits(cluster: &Cluster) {
    let node = cluster.object("node", "worker-1");
    let memory = objects::needs::amounts(&node["status"]["allocatable"])["memory"];
    let request = |percent: i64| json!({"requests": {"memory": format!("{}Mi", (memory * percent / 100) >> 20 | 1)}});
    for name in ["growing", "neighbour"] {
        cluster.start_pod(name, pod("sleep 9999", &json!({"resources": request(30)})));
    }
    for (percent, reason) in [(200, "Infeasible"), (80, "Deferred")] {
        resize(cluster, "growing", &request(percent));
        let waiting = eventually(reason, || {
            cluster.object_if("pod", "growing", |pod| condition(pod, "PodResizePending")["reason"] == reason)
        });
        assert_eq!(waiting["status"]["containerStatuses"][0]["resources"], request(30));
    }
    cluster.words("delete pod neighbour").unwrap();
    wait_for_size(cluster, "growing", &request(80));
    cluster.words("delete pod growing").unwrap();
}

pub(super) fn requests_follow_usage(cluster: &Cluster) {
    let mut idle = pod("sleep 9999", &json!({"resources": {"requests": {"cpu": "300m", "memory": "256Mi"}}}));
    idle["metadata"] = json!({"labels": {"app": "idle"}, "annotations": {
        "balsa.dev/auto-resize": "cpu=50m..1", "balsa.dev/auto-resize-after": "1s",
    }});
    cluster.start_pod("idle", idle);
    let resized = wait_for_size(cluster, "idle", &json!({"requests": {"cpu": "50m", "memory": "256Mi"}}));
    assert_eq!(resized["status"]["containerStatuses"][0]["restartCount"], 0);
    let table = cluster.ok(&["top", "--recommend", "-l", "app=idle"]);
    let row: Vec<&str> = table.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!([row[0], row[4], row[5], row[7]], ["idle", "50m", "256Mi", "16Mi"], "{table}");
}

pub(super) fn limits_of_the_host_are_enforced(cluster: &Cluster) {
    let path = cluster.dir.join("nodes/worker-1/config.yaml");
    let mut config = cluster.worker_config();
    (config["podPidsLimit"], config["reserved"]["memory"]) = (40.into(), "1Gi".into());
    std::fs::write(path, config.to_string()).unwrap();
    cluster.restart_worker();
    let mut forking = pod("(for i in $(seq 60); do sleep 9999 & done) 2>&1; exit 0", &json!({}));
    forking["spec"]["restartPolicy"] = "Never".into();
    cluster.put("Pod", "forking", forking);
    cluster.eventually_prints("logs forking", "can't fork");

    let kubelet_dir = std::path::Path::new(config["kubeletDir"].as_str().unwrap());
    let tag = kubelet_dir.parent().unwrap().file_name().unwrap().to_str().unwrap();
    let read = |v2: &str, controller: &str, v1: &str| -> i64 {
        let text = std::fs::read_to_string(format!("/sys/fs/cgroup/balsa/{tag}/{v2}"));
        let text = text.or_else(|_| std::fs::read_to_string(format!("/sys/fs/cgroup/{controller}/balsa/{tag}/{v1}")));
        text.unwrap().trim().parse().unwrap_or(i64::MAX)
    };
    eventually("the limit of all pods", || {
        let node = cluster.object("node", "worker-1");
        let [capacity, allocatable] =
            ["capacity", "allocatable"].map(|list| objects::needs::amounts(&node["status"][list])["memory"]);
        assert_eq!(allocatable, capacity - (1 << 30));
        assert_eq!(read("memory.max", "memory", "memory.limit_in_bytes"), allocatable);
        assert!(read("besteffort/cpu.weight", "cpu", "besteffort/cpu.shares") <= 2);
    });
}

pub(super) fn a_restart_removes_the_cgroup_of_an_unfinished_start(cluster: &Cluster) {
    let running = cluster.start_pod("bystander", pod("exec sleep 9999", &json!({})));
    let kubelet_dir = std::path::PathBuf::from(cluster.worker_config()["kubeletDir"].as_str().unwrap());
    let tag = kubelet_dir.parent().unwrap().file_name().unwrap().to_str().unwrap();
    let classes = ["", "/cpu"].map(|controller| format!("/sys/fs/cgroup{controller}/balsa/{tag}/besteffort"));
    let class = classes.iter().map(std::path::Path::new).find(|class| class.exists()).unwrap();
    let unused = class.join("pod0f8fad5b-d9cb-469f-a165-70867728950e");
    std::fs::create_dir(&unused).unwrap();
    cluster.restart_worker();
    eventually("the unused cgroup to be removed", || !unused.exists());
    assert!(class.join(format!("pod{}", running["metadata"]["uid"].as_str().unwrap())).exists());
    cluster.ok(&["delete", "pod", "bystander"]);
}
