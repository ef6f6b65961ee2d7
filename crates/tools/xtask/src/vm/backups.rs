//! Snapshots, backups and restores of a volume with a project quota, across a reset of the machine.

use super::checks::IDLE;
use super::quotas::{STORE, claim, exec, fill, mount_store, pod, remove_store};
use super::s3::{ACCESS_KEY, BUCKET, SECRET_KEY};
use super::{Lab, machine, wait};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

const SNAPSHOT_GROUP: &str = "snapshot.storage.k8s.io";
/// Writes a counter to three files in turn, with fsync.
const WRITER: &str = "trap exit TERM; cd /v; i=$(cat 1 2>/dev/null || echo 100000000); while :; do \
    for f in 1 2 3; do echo $i | dd of=$f conv=notrunc,fsync status=none; done; i=$((i + 1)); sleep 1; done";

fn apply(lab: &Lab, api_version: &str, kind: &str, name: &str, mut object: Value) -> Result<()> {
    (object["apiVersion"], object["kind"]) = (api_version.into(), kind.into());
    object["metadata"]["name"] = name.into();
    wait(&format!("{kind} {name} to be accepted"), || lab.dev.apply(&object.to_string()).map(Some)).map(drop)
}

/// Does what the snapshot controller would.
fn snapshot(lab: &Lab, name: &str, claim: &str) -> Result<()> {
    for (kind, scope) in [("VolumeSnapshot", "Namespaced"), ("VolumeSnapshotContent", "Cluster")] {
        let plural = format!("{}s", kind.to_lowercase());
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let versions = json!([{"name": "v1", "served": true, "storage": true, "schema": schema}]);
        let definition = json!({
            "metadata": {"annotations": {"api-approved.kubernetes.io": "unapproved, for a test"}},
            "spec": {"group": SNAPSHOT_GROUP, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": versions},
        });
        let name = format!("{plural}.{SNAPSHOT_GROUP}");
        apply(lab, "apiextensions.k8s.io/v1", "CustomResourceDefinition", &name, definition)?;
    }
    let version = format!("{SNAPSHOT_GROUP}/v1");
    apply(lab, &version, "VolumeSnapshot", name, json!({"status": {"boundVolumeSnapshotContentName": name}}))?;
    let metadata = json!({
        "finalizers": ["snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection"],
        "annotations": {"snapshot.storage.kubernetes.io/volumesnapshot-being-deleted": "yes"},
    });
    let spec = json!({
        "driver": "sized.balsa.dev", "deletionPolicy": "Delete", "sourceVolumeMode": "Filesystem",
        "source": {"volumeHandle": lab.dev.json(&["get", "pvc", claim])?["spec"]["volumeName"]},
        "volumeSnapshotRef": {"uid": lab.dev.json(&["get", "volumesnapshot", name])?["metadata"]["uid"]},
    });
    apply(lab, &version, "VolumeSnapshotContent", name, json!({"metadata": metadata, "spec": spec}))?;
    lab.until("volumesnapshotcontent", name, |content| content["status"]["readyToUse"] == true).map(drop)
}

fn start_backup(lab: &Lab, trigger: &str) -> Result<()> {
    let now = format!("balsa.dev/backup-now={trigger}");
    lab.kubectl(&["annotate", "--overwrite", "pvc", "source", "balsa.dev/backup-secret=s3", &now]).map(drop)
}

/// Waits until the backup has succeeded, and returns its ID.
fn finish_backup(lab: &Lab, trigger: &str) -> Result<String> {
    wait("the backup", || {
        let metadata = lab.dev.json(&["get", "pvc", "source"])?["metadata"].take();
        let status: Value =
            metadata["annotations"]["balsa.dev/backup-status"].as_str().context("no status")?.parse()?;
        let has_ended = status["trigger"] == trigger && metadata["labels"]["balsa.dev/volume-job"].is_null();
        ensure!(has_ended && status["error"].as_str().is_none_or(str::is_empty), "its status is {status}");
        Ok(status["id"].as_str().map(String::from))
    })
}

fn counters(lab: &Lab, pod: &str) -> Result<[u64; 3]> {
    let printed = exec(lab, pod, "cat /v/1 /v/2 /v/3")?;
    let all = printed.lines().map(str::parse).collect::<Result<Vec<u64>, _>>()?;
    all.try_into().ok().with_context(|| format!("the counters are {printed:?}"))
}

/// The claim `name` has one moment of the source, no earlier than the counter `earliest`, and has its own limit.
fn check_copy(lab: &Lab, name: &str, earliest: u64, checksums: &str) -> Result<()> {
    pod(lab, name, name, IDLE)?;
    lab.ready(name)?;
    let [first, second, third] = counters(lab, name)?;
    let is_consistent = first >= second && second >= third && first <= third + 1;
    ensure!(
        is_consistent && third >= earliest,
        "{name} has the counters {first}, {second} and {third}, after {earliest}"
    );
    ensure!(exec(lab, name, "md5sum /v/random*")? == checksums, "{name} has other data than its source had");
    fill(lab, name, 32, "No space left")?;
    lab.delete_pods(&[name])
}

fn restore(lab: &Lab, name: &str, id: &str) -> Result<()> {
    let annotations =
        json!({"balsa.dev/backup-secret": "s3", "balsa.dev/restore-from": format!("default/source@{id}")});
    let requests = json!({"storage": "32Mi"});
    let spec =
        json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "sized", "resources": {"requests": requests}});
    apply(lab, "v1", "PersistentVolumeClaim", name, json!({"metadata": {"annotations": annotations}, "spec": spec}))
}

/// Resets the machine, without a shutdown, while restic uploads. Returns a counter that the writer had synced.
fn reset_during_upload(lab: &Lab) -> Result<u64> {
    let boot = lab.machine.wait_for_boot("")?;
    start_backup(lab, "second")?;
    wait("restic to lock the repository", || Ok((lab.s3.count("source/locks")? > 0).then_some(())))?;
    lab.s3.stalled(|| {
        lab.machine.run(&format!("pgrep -f '[r]estic.* backup ' && ls -d {STORE}/*_new*"))?;
        // The second file gets a value only after the first has synced it.
        let [_, synced, _] = counters(lab, "source")?;
        lab.machine.run("(sleep 1; echo b > /proc/sysrq-trigger) &")?;
        lab.machine.wait_for_boot(&boot)?;
        Ok(synced)
    })
}

pub(super) fn a_quota_volume_survives_a_reset_during_its_backup(lab: &Lab) -> Result<String> {
    lab.machine.run("truncate -s 3G /root/store && mkfs.xfs -q /root/store")?;
    mount_store(lab, "loop,prjquota")?;
    lab.machine.run(&format!("echo '/root/store {STORE} xfs loop,prjquota 0 0' > /etc/fstab; sync"))?;
    let secret = json!({
        "RESTIC_REPOSITORY": format!("s3:http://{}/{BUCKET}/source", machine::S3), "RESTIC_PASSWORD": "p",
        "AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
    });
    apply(lab, "v1", "Secret", "s3", json!({"stringData": secret}))?;
    claim(lab, "source", "32Mi", Value::Null)?;
    pod(lab, "source", "source", WRITER)?;
    lab.ready("source")?;
    lab.machine.run(&format!("ls -d {STORE}/pvc-*_quota"))?;
    let add = |name: &str| {
        exec(lab, "source", &format!("dd if=/dev/urandom of=/v/{name} bs=1M count=1 conv=fsync && md5sum /v/random*"))
    };
    let early_data = add("random1")?;
    let [.., early] = wait("the writer", || counters(lab, "source").map(Some))?;
    snapshot(lab, "early", "source")?;
    start_backup(lab, "first")?;
    let first = finish_backup(lab, "first")?;
    let late_data = add("random2")?;

    let synced = reset_during_upload(lab)?;
    lab.until("pod", "source", |pod| pod["status"]["containerStatuses"][0]["restartCount"] == 1)?;
    let second = finish_backup(lab, "second")?;
    ensure!(second != first, "the interrupted backup was not repeated");
    let [resumed, ..] = counters(lab, "source")?;
    ensure!(resumed >= synced && exec(lab, "source", "md5sum /v/random*")? == late_data, "synced writes were lost");
    wait("the writer to continue", || Ok((counters(lab, "source")?[0] > resumed).then_some(())))?;
    ensure!(lab.s3.count("source/locks")? == 0, "a lock is left in the repository");
    lab.delete_pods(&["source"])?;

    claim(lab, "snapshot", "32Mi", json!({"apiGroup": SNAPSHOT_GROUP, "kind": "VolumeSnapshot", "name": "early"}))?;
    check_copy(lab, "snapshot", early, &early_data)?;
    restore(lab, "first", &first)?;
    check_copy(lab, "first", early, &early_data)?;
    restore(lab, "second", &second)?;
    check_copy(lab, "second", synced - 1, &late_data)?;

    lab.dev.run(&["delete", "pvc", "source", "snapshot", "first", "second"])?;
    lab.dev.run(&["delete", "volumesnapshotcontent", "early"])?;
    lab.machine.run(": > /etc/fstab")?;
    remove_store(lab)?;
    Ok("after a reset during an upload, the volume had every synced write; a snapshot and both backups restored".into())
}
