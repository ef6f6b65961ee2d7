//! The host's package manager replaces the container programs under a running worker.

use super::{condition, pod};
use crate::cluster::{Cluster, binary};
use crate::workloads::cluster;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use testkit::{assert_contains, eventually};

const BROKEN: &[u8] = b"#!/bin/sh\nexit 1\n";
/// A crun that is too old for containerd manages its containers, and creates no new ones.
const OUTDATED_CRUN: &[u8] = b"#!/bin/sh
case \" $* \" in *' create '*) echo 'unknown version specified' >&2; exit 1;; esac
exec /usr/bin/crun \"$@\"
";

/// Renames a new file over the old one, as dpkg does.
fn install(directory: &Path, name: &str, content: &[u8]) {
    let new = directory.join("new");
    std::fs::write(&new, content).unwrap();
    std::fs::set_permissions(&new, std::fs::Permissions::from_mode(0o755)).unwrap();
    std::fs::rename(new, directory.join(name)).unwrap();
}

fn idle() -> Value {
    pod("sleep 9999", &json!({}))
}

fn handlers(node: &Value) -> Vec<&str> {
    node["status"]["runtimeHandlers"].as_array().into_iter().flatten().filter_map(|one| one["name"].as_str()).collect()
}

fn containerd_is_restarted(cluster: &Cluster, bin: &Path, program: &[u8]) {
    let before = cluster.containerds();
    install(bin, "containerd", program);
    eventually("a new containerd", || cluster.containerds().iter().any(|pid| !before.contains(pid)));
    cluster.start_pod("upgraded", idle());
}

fn runc_replaces_a_broken_crun(cluster: &Cluster, bin: &Path, path: &str) {
    let older = cluster.start_pod("older", pod("trap exit TERM; sleep 9999 & wait", &json!({})));
    install(bin, "crun", OUTDATED_CRUN);
    let doctor = || {
        let config = cluster.dir.join("nodes/worker-1/config.yaml");
        let output = Command::new(binary()).env("PATH", path).args(["doctor", "--config"]).arg(config).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    eventually("the doctor to name crun", || assert_contains(&doctor(), "crun cannot start a pod"));
    cluster.start_pod("with-runc", idle());
    eventually("the handlers", || {
        cluster
            .object_if("node", "worker-1", |node| handlers(node).contains(&"runc") && !handlers(node).contains(&"crun"))
    });
    cluster.run(&["exec", "older", "--", "kill", "1"]);
    let restarted = eventually("the restart", || {
        cluster.object_if("pod", "older", |pod| {
            pod["status"]["containerStatuses"][0]["restartCount"] == 1
                && pod["status"]["containerStatuses"][0]["ready"] == true
        })
    });
    assert_eq!(restarted["status"]["podIP"], older["status"]["podIP"]);
    assert_eq!(cluster.shell("older", "echo alive"), "alive");
}

fn a_node_that_cannot_start_pods_receives_none(cluster: &Cluster, bin: &Path) {
    let daemon = cluster.containerds();
    install(bin, "runc", BROKEN);
    let node = eventually("the condition and the taint", || {
        cluster.object_if("node", "worker-1", |node| {
            condition(node, "RuntimeUnavailable")["reason"] == "CannotStartPods"
                && node["spec"]["taints"][0].is_object()
        })
    });
    assert_eq!(condition(&node, "Ready")["status"], "True");
    cluster.put("Pod", "later", idle());
    eventually("the pod to be unschedulable", || {
        cluster.object_if("pod", "later", |pod| condition(pod, "PodScheduled")["reason"] == "Unschedulable")
    });
    assert_eq!(cluster.containerds(), daemon, "containerd was restarted without a working runc");
    std::fs::remove_file(bin.join("runc")).unwrap();
    cluster.ready("later", &Value::Null);
}

#[test]
fn a_worker_follows_its_hosts_programs_exclusive() {
    let Some(cluster) = cluster("a_worker_follows_its_hosts_programs_exclusive", 1, 1) else { return };
    let (bin, host_path) = (tempfile::tempdir().unwrap(), std::env::var("PATH").unwrap());
    let installed =
        std::env::split_paths(&host_path).map(|dir| dir.join("containerd")).find(|file: &PathBuf| file.exists());
    let (bin, containerd) = (bin.path(), std::fs::read(installed.unwrap()).unwrap());
    let path = format!("{}:{host_path}", bin.display());
    install(bin, "containerd", &containerd);
    cluster.set_variable("PATH", &path);
    cluster.restart_worker();
    let container = |pod: &Value| pod["status"]["containerStatuses"][0]["containerID"].clone();
    let before = container(&cluster.start_pod("bystander", idle()));

    containerd_is_restarted(&cluster, bin, &containerd);
    runc_replaces_a_broken_crun(&cluster, bin, &path);
    a_node_that_cannot_start_pods_receives_none(&cluster, bin);
    assert_eq!(container(&cluster.ready("bystander", &Value::Null)), before);
}
