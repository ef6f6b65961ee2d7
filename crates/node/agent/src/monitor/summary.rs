//! The page `/stats/summary`, in the kubelet's format `stats/v1alpha1`.

use super::filesystems::Space;
use super::measured::{Container, Node, Pod};
use objects::{Value, ValueExt, json};

pub(super) fn document(node: &Node) -> Value {
    let time = &node.at.rfc3339();
    let mut own = json!({
        "nodeName": node.name,
        "cpu": {"time": time, "usageNanoCores": node.cpu_nano, "usageCoreNanoSeconds": node.counters.cpu_ns},
        "memory": {
            "time": time, "workingSetBytes": node.counters.working_set, "usageBytes": node.counters.working_set,
            "availableBytes": (node.memory_bytes - node.counters.working_set).max(0),
        },
    });
    if let Some(disk) = node.disk {
        own.set("fs", space(disk, time));
        own.set("runtime.imageFs", space(disk, time));
    }
    json!({"node": own, "pods": node.pods.iter().map(|one| pod(one, time)).collect::<Value>()})
}

fn space(space: Space, time: &str) -> Value {
    json!({
        "time": time, "capacityBytes": space.capacity, "availableBytes": space.available, "usedBytes": space.used,
        "inodes": space.inodes, "inodesFree": space.inodes_free, "inodesUsed": space.inodes_used(),
    })
}

/// The CPU and memory of some containers together.
fn usage(containers: &[Container], time: &str) -> Value {
    let groups = || containers.iter().filter_map(|container| container.cgroup.as_ref());
    json!({
        "startTime": containers.iter().map(|container| container.started).min().unwrap_or_default().rfc3339(),
        "cpu": {
            "time": time,
            "usageNanoCores": containers.iter().map(|container| container.cpu_nano).sum::<i64>(),
            "usageCoreNanoSeconds": groups().map(|group| group.counters.cpu_ns).sum::<i64>(),
        },
        "memory": {
            "time": time,
            "workingSetBytes": groups().map(|group| group.counters.working_set).sum::<i64>(),
            "usageBytes": groups().map(|group| group.statistics.memory_usage).sum::<i64>(),
            "rssBytes": groups().map(|group| group.statistics.rss).sum::<i64>(),
        },
    })
}

fn pod(pod: &Pod, time: &str) -> Value {
    let mut stats = usage(&pod.containers, time);
    stats.set("podRef", json!({"name": pod.name, "namespace": pod.namespace, "uid": pod.uid}));
    let mut containers = Vec::new();
    for container in &pod.containers {
        let mut own = usage(std::slice::from_ref(container), time);
        own.set("name", container.name.as_str());
        containers.push(own);
    }
    stats.set("containers", containers);
    if let Some(interface) = &pod.interface {
        let counters = json!({
            "name": "eth0", "rxBytes": interface.received.bytes, "rxErrors": interface.received.errors,
            "txBytes": interface.sent.bytes, "txErrors": interface.sent.errors,
        });
        stats.set("network", counters.clone());
        stats.set("network.time", time);
        stats.set("network.interfaces", vec![counters]);
    }
    let mut volumes = Vec::new();
    for claim in &pod.claims {
        let mut own = space(claim.space, time);
        own.set("name", claim.volume.as_str());
        own.set("pvcRef", json!({"name": claim.name, "namespace": pod.namespace}));
        volumes.push(own);
    }
    stats.set("volume", volumes);
    stats
}
