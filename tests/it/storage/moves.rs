//! `balsa volume move`, with real workers.

use super::{Lab, transfers};
use crate::cluster::{Cluster, IMAGE};
use crate::workloads::template;
use objects::storage::SELECTED_NODE;
use objects::views::Object;
use serde_json::{Value, json};
use std::path::PathBuf;
use testkit::eventually;
use volume_moves::{Stage, Status};

/// Creates a StatefulSet whose pod prefers worker-1, and mounts each claim under its name.
pub(super) fn start_set(cluster: &Cluster, name: &str, claims: &[&str], script: &str) -> Value {
    let mut template = template(name, script);
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["worker-1"]}]});
    template["spec"]["affinity"] = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": term}]}});
    template["spec"]["volumes"] =
        claims.iter().map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}})).collect();
    let (raw, mounted): (Vec<&str>, Vec<&str>) = claims.iter().partition(|claim| **claim == "raw");
    let container = &mut template["spec"]["containers"][0];
    container["volumeMounts"] =
        mounted.iter().map(|claim| json!({"name": claim, "mountPath": format!("/{claim}")})).collect();
    container["volumeDevices"] = raw.iter().map(|claim| json!({"name": claim, "devicePath": "/dev/raw"})).collect();
    assert_eq!(container["image"], IMAGE);
    cluster.put(
        "StatefulSet",
        name,
        json!({"spec": {"selector": {"matchLabels": {"app": name}}, "template": template}}),
    );
    cluster.ready(&format!("{name}-0"), &Value::Null)
}

pub(super) fn status(cluster: &Cluster, claim: &str) -> Status {
    Status::of(Object::of(&cluster.object("pvc", claim))).unwrap_or_default()
}

pub(super) fn node_of(cluster: &Cluster, claim: &str) -> String {
    let volume = cluster.object("pv", cluster.object("pvc", claim)["spec"]["volumeName"].as_str().unwrap());
    volume["metadata"]["annotations"][SELECTED_NODE].as_str().unwrap().into()
}

pub(super) fn store(cluster: &Cluster, node: &str) -> disks::Store {
    disks::Store::in_data_dir(&cluster.dir.join(format!("nodes/{node}/data")))
}

/// Where the host sees a volume of a running pod.
fn host_path(cluster: &Cluster, pod: &Value, volume: &str) -> PathBuf {
    let (node, uid) = (pod["spec"]["nodeName"].as_str().unwrap(), pod["metadata"]["uid"].as_str().unwrap());
    cluster.dir.join(format!("nodes/{node}/data/volumes/{uid}/{volume}/"))
}

fn log(cluster: &Cluster, member: &str) -> String {
    let files = std::fs::read_dir(cluster.dir.join("nodes").join(member)).unwrap().flatten();
    files
        .filter(|file| file.file_name().to_string_lossy().ends_with("log"))
        .map(|file| std::fs::read_to_string(file.path()).unwrap())
        .collect()
}

/// The pod writes a last file when it is stopped.
fn three_kinds_of_volumes_move_together(cluster: &Cluster) -> Value {
    cluster.claim("local", ("local", "1Gi"), json!({}));
    cluster.claim("sized", ("sized", "32Mi"), json!({}));
    cluster.claim("raw", ("sized", "16Mi"), json!({"spec": {"volumeMode": "Block"}}));
    let script = "trap 'echo bye | tee /local/last /sized/last > /dev/raw; exit' TERM; sleep 9999 & wait";
    let first = start_set(cluster, "app", &["local", "sized", "raw"], script);
    let (uid, own) = (cluster.object("pvc", "local")["metadata"]["uid"].take(), status(cluster, "local"));
    assert_eq!((first["spec"]["nodeName"].as_str(), own.to.as_str()), (Some("worker-1"), ""));
    let before = ["local", "sized"].map(|volume| {
        let root = host_path(cluster, &first, volume);
        let script = transfers::ODD_FILES.replace("600M", "60M");
        assert!(
            std::process::Command::new("bash").args(["-ec", &script]).current_dir(&root).status().unwrap().success()
        );
        transfers::describe(&root)
    });

    let printed = cluster.ok(&["volume", "move", "sized"]);
    assert!(
        printed.contains("from worker-1 to worker-2: sized, local, raw") && printed.contains("Moved default/sized"),
        "{printed}"
    );
    let second = cluster.ready("app-0", &first);
    assert_eq!(cluster.shell("app-0", "cat /local/last /sized/last; head -c 3 /dev/raw"), "bye\nbye\nbye");
    for (volume, mut before) in ["local", "sized"].into_iter().zip(before) {
        let mut after = transfers::describe(&host_path(cluster, &second, volume));
        assert!(after.remove("./last").and(after.remove(".")).and(before.remove(".")).is_some());
        assert_eq!(after, before, "{volume}");
    }
    assert_eq!(
        (node_of(cluster, "local"), cluster.object("pvc", "local")["metadata"]["uid"].take()),
        ("worker-2".into(), uid)
    );
    second
}

#[test]
fn volumes_move_with_their_pod() {
    let Some(cluster) = crate::workloads::cluster("storage::moves::volumes_move_with_their_pod", 1, 2) else { return };
    three_kinds_of_volumes_move_together(&cluster);
    assert!(log(&cluster, "worker-2").contains("is_direct=true"));
    let (listed, old) = (cluster.kubectl(&["get", "pv"], ""), store(&cluster, "worker-1"));
    assert_eq!(listed.matches("OldCopy").count(), 3, "{listed}");
    eventually("the old copies to lose their names", || {
        let is_old_copy = |handle: &&String| {
            listed.lines().any(|line| line.starts_with(&format!("{handle} ")) && line.contains("OldCopy"))
        };
        assert_eq!(old.handles().unwrap().iter().filter(is_old_copy).count(), 3);
    });
    cluster.remove(&["statefulset,pvc", "--all"]);
    eventually("empty disks", || {
        ["worker-1", "worker-2"].iter().all(|node| store(&cluster, node).handles().unwrap().is_empty())
    });
}

fn a_slow_move_shows_its_progress_and_can_be_cancelled(cluster: &Cluster, pod: &Value) {
    cluster.shell("app-0", "head -c 30000000 /dev/urandom > /local/more");
    let n_copies = || store(cluster, "worker-1").handles().unwrap().len();
    let n_before = n_copies();
    cluster.kubectl(&["annotate", "pvc", "local", "balsa.dev/move-to=worker-1", "balsa.dev/move-rate=2Mi"], "");
    let percent = eventually("progress", || {
        let status = status(cluster, "local");
        assert!(status.phase == Stage::Copying && status.percent > 0, "{status:?}");
        Some(status.percent)
    });
    assert!(percent < 80, "the rate is limited");
    assert_eq!(cluster.ok(&["volume", "move", "sized", "--cancel"]), "Cancelled the move of default/sized.\n");
    eventually("the deletion of the new copies", || assert_eq!(n_copies(), n_before));
    assert_eq!(cluster.object("pod", "app-0")["metadata"]["uid"], pod["metadata"]["uid"]);
}

fn a_set_grows_its_claims(cluster: &Cluster) {
    let set = |size: &str| {
        let spec = json!({"storageClassName": "sized", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}});
        let mut template = template("grows", "exec sleep 9999");
        template["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        let claims = json!([{"metadata": {"name": "data"}, "spec": spec}]);
        json!({"spec": {"selector": {"matchLabels": {"app": "grows"}}, "template": template, "volumeClaimTemplates": claims}})
    };
    cluster.store("apps/v1", "StatefulSet", "grows", set("300Mi"));
    let pod = cluster.ready("grows-0", &Value::Null);
    cluster.store("apps/v1", "StatefulSet", "grows", set("400Mi"));
    cluster.until_field(("pvc", "data-grows-0"), "/status/capacity/storage", "400Mi");
    assert_eq!(cluster.object("pod", "grows-0")["metadata"]["uid"], pod["metadata"]["uid"]);
    cluster.shell("grows-0", "fallocate -l 310000000 /data/file");
    cluster.ok(&["volume", "move", "data-grows-0"]);
    cluster.ready("grows-0", &pod);
    assert_eq!(
        cluster.shell("grows-0", "stat -c %s /data/file; grep ' /data ' /proc/mounts | cut -d' ' -f3"),
        "310000000\nxfs"
    );
}

/// At its first rate, the move would take five minutes.
fn a_retirement_changes_the_rate_of_a_running_move(cluster: &Cluster) {
    cluster.shell("app-0", "head -c 300000000 /dev/zero > /local/more");
    let request = ["balsa.dev/move-to=worker-1", "balsa.dev/move-rate=1Mi"];
    cluster.kubectl(&[&["annotate", "--overwrite", "pvc", "local"][..], &request].concat(), "");
    eventually("the copy", || assert_eq!(status(cluster, "local").phase, Stage::Copying));
    cluster.ok(&["node", "retire", "worker-2", "--rate", "1Gi"]);
    assert_eq!(node_of(cluster, "local"), "worker-1");
    assert_eq!(cluster.object("pvc", "local")["metadata"]["annotations"]["balsa.dev/move-rate"], "1Gi");
}

#[test]
fn volumes_move_behind_nat() {
    if !crate::cluster::wanted("storage::moves::volumes_move_behind_nat") || !nix::unistd::geteuid().is_root() {
        return;
    }
    let cluster = Cluster::up_with(&["--masters", "3", "--workers", "2", "--nat", "no-udp"]);
    let pod = three_kinds_of_volumes_move_together(&cluster);
    assert!(log(&cluster, "worker-2").contains("is_direct=false"));
    a_slow_move_shows_its_progress_and_can_be_cancelled(&cluster, &pod);
    a_set_grows_its_claims(&cluster);
    a_retirement_changes_the_rate_of_a_running_move(&cluster);
}
