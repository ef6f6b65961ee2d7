//! What is checked in the virtual machine. Each check returns what it saw.

use super::{CONFIG, IMAGE, Lab, wait};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::Duration;

type Check = fn(&Lab) -> Result<String>;

pub(super) const ALL: [(&str, Check); 12] = [
    ("CPU shares", cpu_follows_requests),
    ("memory hog", a_memory_hog_is_killed_alone),
    ("crun", a_pod_runs_under_crun),
    ("resize", a_pod_is_resized),
    ("NFS", a_dead_nfs_server_blocks_only_its_pods),
    ("XFS quotas", super::quotas::on_xfs),
    ("ext4 quotas", super::quotas::on_ext4),
    ("backup", super::backups::a_quota_volume_survives_a_reset_during_its_backup),
    ("WireGuard", super::wireguard::the_back_ends_exchange_traffic),
    ("NAT", super::wireguard::the_kernels_back_end_works_behind_nat),
    ("reboot", a_reboot_stops_and_restarts_pods),
    ("systemd driver", the_hosts_containerd_has_limits_metrics_and_fencing),
];

pub(super) const CRUN_CLASS: &str =
    r#"{"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "fast"}, "handler": "crun"}"#;
pub(super) const IDLE: &str = "trap 'echo terminated; exit 0' TERM; sleep 9999 & wait";

/// The pod tolerates everything, because an emulated node misses heartbeats.
pub(super) fn create(lab: &Lab, name: &str, script: &str, mut container: Value, mut spec: Value) -> Result<()> {
    (container["name"], container["image"]) = ("c".into(), IMAGE.into());
    container["command"] = json!(["sh", "-c", script]);
    (spec["containers"], spec["tolerations"]) = (json!([container]), json!([{"operator": "Exists"}]));
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    lab.dev.apply(&pod.to_string()).map(drop)
}

fn size(cpu: &str, memory: &str) -> Value {
    json!({"requests": {"cpu": cpu, "memory": memory}, "limits": {"cpu": cpu, "memory": memory}})
}

/// Reads files of the cgroup of a ready pod, with either driver.
fn cgroup_files(lab: &Lab, name: &str, files: &str) -> Result<String> {
    let uid = lab.ready(name)?["metadata"]["uid"].as_str().context("a pod has a UID")?.replace('-', "?");
    lab.machine.run(&format!("cd $(find /sys/fs/cgroup -type d -name '*pod{uid}*') && echo $(cat {files})"))
}

fn cpu_follows_requests(lab: &Lab) -> Result<String> {
    // The loops start when both pods are up, so that they do not slow down each other's start.
    let script = "trap exit TERM; until [ -e /h/spin ]; do sleep 1; done; while :; do :; done";
    let volumes = || json!({"volumes": [{"name": "h", "hostPath": {"path": "/tmp"}}]});
    let mounts = json!([{"name": "h", "mountPath": "/h"}]);
    create(
        lab,
        "large",
        script,
        json!({"volumeMounts": mounts, "resources": {"requests": {"cpu": "900m"}}}),
        volumes(),
    )?;
    create(lab, "small", script, json!({"volumeMounts": mounts}), volumes())?;
    let used = |name: &str| -> Result<f64> {
        Ok(cgroup_files(lab, name, "cpu.stat")?.split(' ').nth(1).context("cpu.stat has the usage")?.parse()?)
    };
    lab.ready("large").and(lab.ready("small"))?;
    lab.machine.run("touch /tmp/spin; sleep 3")?;
    let before = [used("large")?, used("small")?];
    std::thread::sleep(Duration::from_secs(15));
    let ratio = (used("large")? - before[0]) / (used("small")? - before[1]);
    ensure!(ratio > 10.0, "the pod with 900m got only {ratio:.1} times the CPU time of the BestEffort pod");
    lab.delete_pods(&["large", "small"])?;
    Ok(format!("900m got {ratio:.0} times the CPU time of BestEffort"))
}

fn a_memory_hog_is_killed_alone(lab: &Lab) -> Result<String> {
    let daemons = || {
        lab.machine
            .run("for pid in $(pidof balsa containerd); do echo $pid $(cat /proc/$pid/oom_score_adj); done | sort")
    };
    create(lab, "guaranteed", IDLE, json!({"resources": size("200m", "64Mi")}), json!({}))?;
    lab.ready("guaranteed")?;
    let before = daemons()?;
    ensure!(before.lines().all(|line| line.ends_with(" -999")), "OOM scores: {before}");
    // If only the child were killed, the pod would succeed.
    create(lab, "hog", "tail /dev/zero; exit 0", json!({}), json!({"restartPolicy": "Never"}))?;
    let hog =
        lab.until("pod", "hog", |pod| pod["status"]["phase"] == "Failed" || pod["status"]["phase"] == "Succeeded")?;
    let ended = &hog["status"]["containerStatuses"][0]["state"]["terminated"];
    ensure!(hog["status"]["phase"] == "Failed" && ended["exitCode"] == 137, "the hog ended as {}", hog["status"]);
    let kills = lab.machine.run("dmesg | grep -o 'constraint=CONSTRAINT_[A-Z]*' | sort -u")?;
    ensure!(kills == "constraint=CONSTRAINT_MEMCG", "the hog was not stopped by the limit of all pods: {kills}");
    ensure!(daemons()? == before, "a daemon was restarted");
    ensure!(lab.ready("guaranteed")?["status"]["containerStatuses"][0]["restartCount"] == 0, "a bystander restarted");
    lab.delete_pods(&["hog", "guaranteed"])?;
    Ok(format!("{} within the memory of all pods; no other process was killed", ended["reason"]))
}

fn a_pod_runs_under_crun(lab: &Lab) -> Result<String> {
    lab.dev.apply(CRUN_CLASS)?;
    create(lab, "fast", IDLE, json!({}), json!({"runtimeClassName": "fast"}))?;
    let pod = lab.ready("fast")?;
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().and_then(|id| id.rsplit('/').next());
    let listed = lab.machine.run("crun --root /run/balsa/*/crun/k8s.io list")?;
    ensure!(listed.contains(id.context("the container has an ID")?), "crun lists {listed}");
    lab.delete_pods(&["fast"])?;
    Ok("crun lists the container".into())
}

/// Resizes a Guaranteed pod up and down.
fn resize(lab: &Lab, name: &str) -> Result<String> {
    for (cpu, memory, expected) in
        [("400m", "128Mi", "40000 100000 134217728"), ("100m", "32Mi", "10000 100000 33554432")]
    {
        let patch = json!({"spec": {"containers": [{"name": "c", "resources": size(cpu, memory)}]}}).to_string();
        lab.kubectl(&["patch", "pod", name, "--subresource", "resize", "-p", &patch])?;
        let pod =
            lab.until("pod", name, |pod| pod["status"]["containerStatuses"][0]["resources"] == size(cpu, memory))?;
        ensure!(pod["status"]["containerStatuses"][0]["restartCount"] == 0, "the container restarted");
        let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().and_then(|id| id.rsplit('/').next());
        let own = format!("*{}*", id.context("the container has an ID")?);
        let seen = cgroup_files(lab, name, &format!("cpu.max memory.max {own}/cpu.max {own}/memory.max"))?;
        ensure!(seen == format!("{expected} {expected}"), "the cgroups of the pod and its container have {seen}");
    }
    Ok("cpu.max and memory.max were raised and lowered without a restart".into())
}

fn a_pod_is_resized(lab: &Lab) -> Result<String> {
    create(lab, "guaranteed", IDLE, json!({"resources": size("200m", "64Mi")}), json!({}))?;
    lab.ready("guaranteed")?;
    let seen = resize(lab, "guaranteed")?;
    lab.delete_pods(&["guaranteed"])?;
    Ok(seen)
}

fn a_dead_nfs_server_blocks_only_its_pods(lab: &Lab) -> Result<String> {
    lab.machine.run("mkdir /srv/nfs; echo '/srv/nfs 10.0.2.15(rw,no_root_squash,no_subtree_check)' > /etc/exports; systemctl start nfs-server")?;
    let user = |name: &str| {
        let volumes = json!({"volumes": [{"name": "v", "nfs": {"server": "10.0.2.15", "path": "/srv/nfs"}}]});
        create(
            lab,
            name,
            &format!("echo {name} > /v/{name}; {IDLE}"),
            json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}),
            volumes,
        )
    };
    let written =
        |name: &str| wait("the pod's file", || lab.machine.run(&format!("grep {name} /srv/nfs/{name}")).map(Some));
    user("early")?;
    written("early")?;
    lab.machine.run("nft 'add table inet dead; add chain inet dead in { type filter hook input priority 0; }; add rule inet dead in tcp dport 2049 drop'")?;
    user("late")?;
    lab.dev.run(&["delete", "pod", "early"])?;
    create(lab, "bystander", IDLE, json!({}), json!({}))?;
    lab.ready("bystander")?;
    lab.delete_pods(&["bystander"])?;
    ensure!(lab.dev.json(&["get", "pod", "late"])?["status"]["phase"] == "Pending", "a pod started without its volume");
    lab.machine.run("nft delete table inet dead")?;
    written("late")?;
    lab.delete_pods(&["late"])?;
    wait("the first pod to be deleted", || Ok(lab.dev.run(&["get", "pod", "early"]).err().map(drop)))?;
    written("early")?;
    Ok("another pod started and stopped while the server was dead; its pods continued afterwards".into())
}

fn a_reboot_stops_and_restarts_pods(lab: &Lab) -> Result<String> {
    lab.dev.apply(r#"{"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "high"}, "value": 100}"#)?;
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    lab.dev.apply(
        &json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": claim})
            .to_string(),
    )?;
    for (name, class, pause) in [("low", "", 5), ("high", "high", 0)] {
        let hook = json!({"exec": {"command": ["sh", "-c", format!("sleep {pause}; echo {name} >> /v/hooks")]}});
        let container = json!({"lifecycle": {"preStop": hook}, "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        create(lab, name, IDLE, container, json!({"priorityClassName": class, "volumes": volumes}))?;
        lab.ready(name)?;
    }
    let boot = lab.machine.wait_for_boot("")?;
    lab.machine.run("systemd-run --on-active=1 systemctl reboot")?;
    lab.machine.wait_for_boot(&boot)?;
    for name in ["low", "high"] {
        lab.until("pod", name, |pod| pod["status"]["containerStatuses"][0]["restartCount"] == 1)?;
        lab.ready(name)?;
    }
    let hooks = lab.dev.run(&["exec", "low", "--", "cat", "/v/hooks"])?;
    ensure!(hooks == "low\nhigh\n", "the hooks wrote {hooks:?}");
    let previous = lab.dev.run(&["logs", "low", "--previous"])?;
    ensure!(previous == "terminated\n", "the previous log is {previous:?}");
    lab.delete_pods(&["low", "high"])?;
    Ok("both preStop hooks ran, in priority order; the pods returned with their data and previous logs".into())
}

fn the_hosts_containerd_has_limits_metrics_and_fencing(lab: &Lab) -> Result<String> {
    let cri = r#"plugins."io.containerd.grpc.v1.cri""#;
    let config = [
        "version = 2".to_string(),
        format!("[{cri}]"),
        "sandbox_image = \"registry.local/balsa-pause:0.1.0\"".to_string(),
        "cni.bin_dir = \"/usr/lib/cni\"".into(),
        "containerd.runtimes.runc.runtime_type = \"io.containerd.runc.v2\"".into(),
        "containerd.runtimes.runc.options.SystemdCgroup = true".into(),
    ];
    // The host's containerd takes over the images, the sandbox's included.
    lab.machine.run("systemctl stop balsa-worker; pkill -x containerd; while pgrep -x containerd; do sleep 1; done")?;
    lab.machine.run("rm -rf /var/lib/containerd; mv /var/lib/balsa-worker/containerd/data /var/lib/containerd")?;
    lab.machine.run(&format!("printf '%s\\n' '{}' > /etc/containerd/config.toml", config.join("' '")))?;
    lab.machine.run(&format!(
        "echo 'runtimeSocket: /run/containerd/containerd.sock' >> {CONFIG}; systemctl start containerd balsa-worker"
    ))?;
    create(lab, "sliced", IDLE, json!({"resources": size("200m", "64Mi")}), json!({}))?;
    lab.ready("sliced")?;
    resize(lab, "sliced")?;
    wait("the pod's metrics", || Ok(lab.dev.run(&["top"])?.contains("sliced").then_some(())))?;

    let mut fenced = lab.dev.json(&["get", "pod", "sliced"])?;
    fenced["metadata"] = json!({"name": "fenced", "annotations": {"balsa.dev/fence-after": "30s"}});
    fenced["spec"]["containers"][0]["command"] = json!(["sleep", "7777"]);
    lab.dev.apply(&fenced.to_string())?;
    lab.ready("fenced")?;
    lab.machine.run("pgrep -f '^sleep 7777' && systemctl stop balsa-worker")?;
    wait("the guard to kill the pod", || lab.machine.run("! pgrep -f '^sleep 7777'").map(Some))?;
    lab.machine.run("pgrep -f '^sleep 9999'")?;
    Ok("a pod in its own slice was resized and measured; another was fenced".into())
}
