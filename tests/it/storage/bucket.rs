//! The cluster's bucket, on rclone and on SeaweedFS.

use super::Lab;
use crate::cluster::Cluster;
use crate::workloads::template;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use testkit::s3::{CREDENTIALS, Storage};
use testkit::{assert_contains, eventually};

/// This machine's address on the cluster's link.
pub(super) fn machine(cluster: &Cluster) -> String {
    format!("{}.254", cluster.config("master-1")["address"].as_str().unwrap().rsplit_once('.').unwrap().0)
}

fn use_credentials(cluster: &Cluster) {
    CREDENTIALS.iter().for_each(|(name, value)| cluster.set_variable(name, value));
    cluster.set_variable("BALSA_RECOVERY_KEY", &cluster.ok(&["backup", "key"]));
}

pub(super) fn set_up(cluster: &Cluster, storage: &Storage) {
    use_credentials(cluster);
    assert_contains(&cluster.ok(&["backup", "setup", &format!("{}/balsa", storage.url)]), "Saved the cluster's state");
}

fn failure(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.run(arguments);
    assert!(!output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into()
}

/// For a command that contacts no cluster.
fn offline(arguments: &[&str]) -> Result<String, String> {
    testkit::dev::output(std::process::Command::new(testkit::binary()).args(arguments), "")
        .map_err(|error| format!("{error:#}"))
}

/// A Deployment with the claim of the same name at /data.
fn deploy(cluster: &Cluster, name: &str) {
    let mut pod = template(name, "trap exit TERM; sleep 9999 & wait");
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
    cluster.put("Deployment", name, json!({"spec": {"selector": {"matchLabels": {"app": name}}, "template": pod}}));
}

fn shell(cluster: &Cluster, name: &str, script: &str) -> String {
    let target = format!("deployment/{name}");
    eventually(&target, || cluster.try_kubectl(&["exec", &target, "--", "sh", "-c", script], "")).trim().into()
}

fn write_day(cluster: &Cluster, name: &str, day: &str) {
    shell(cluster, name, &format!("echo {day} > /data/day"));
}

fn day(cluster: &Cluster, name: &str) -> String {
    shell(cluster, name, "cat /data/day 2>&1; true")
}

fn backups(cluster: &Cluster, claim: &str) -> Vec<Value> {
    cluster.json(&["volume", "backups", claim])["items"].as_array().unwrap().clone()
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn a_master_keeps_an_encrypted_backup(cluster: &Cluster) {
    let state = eventually("a backup on the master's disk", || {
        Some(cluster.json(&["backup", "list"])["cluster"].take()).filter(|state| state["local"][0].is_string())
    });
    let file = state["local"][0].as_str().unwrap();
    assert_contains(&offline(&["backup", "inspect", file]).unwrap_err(), "encrypted");
    let key = cluster.dir.join("recovery.key");
    std::fs::write(&key, cluster.ok(&["backup", "key"])).unwrap();
    offline(&["backup", "inspect", file, "--identity", key.to_str().unwrap()]).unwrap();
}

fn a_failed_setup_changes_nothing(cluster: &Cluster, storage: &Storage) {
    let set_up = |url: &str| failure(cluster, &["backup", "setup", url]);
    use_credentials(cluster);
    assert_contains(&set_up(&format!("{}-absent/balsa", storage.url)), "NoSuchBucket");
    assert_contains(&set_up(&format!("http://{}:1/bucket", machine(cluster))), "cannot reach");
    cluster.set_variable("AWS_SECRET_ACCESS_KEY", "wrong");
    assert_contains(&set_up(&storage.url), "403");
    cluster.set_variable("BALSA_RECOVERY_KEY", &backup_store::RecoveryKey::generate().text());
    assert_contains(&set_up(&storage.url), "not the recovery key of this cluster");
    assert_eq!(cluster.json(&["backup", "list"])["cluster"]["url"], "");
}

fn a_restore_in_place_can_be_undone(cluster: &Cluster, name: &str) {
    let uid = cluster.json(&["get", "pvc", name])["metadata"]["uid"].take();
    write_day(cluster, name, "wednesday");
    assert_contains(&failure(cluster, &["volume", "restore", name]), "--yes");
    cluster.ok(&["volume", "restore", name, "--yes"]);
    assert_eq!(day(cluster, name), "monday");
    assert_contains(&failure(cluster, &["volume", "restore", name, "--yes"]), "--discard-replaced");
    cluster.ok(&["volume", "restore", name, "--undo", "--yes"]);
    assert_eq!(day(cluster, name), "wednesday");
    assert_eq!(cluster.json(&["get", "pvc", name])["metadata"]["uid"], uid);
}

fn a_new_claim_deletes_nothing_of_the_old_one(cluster: &Cluster, storage: &Storage) {
    let old = backups(cluster, "db").pop().unwrap()["id"].take();
    let old = old.as_str().unwrap();
    cluster.remove(&["deployment,pvc", "db"]);
    cluster.claim("db", ("local", "16Mi"), json!({"metadata": {"annotations": {"balsa.dev/backup-keep": "1"}}}));
    deploy(cluster, "db");
    write_day(cluster, "db", "empty");
    assert_contains(&failure(cluster, &["volume", "restore", "db", "--yes"]), "only other claims with this name");
    let n_before = backups(cluster, "db").len();
    for _ in 0..2 {
        cluster.ok(&["volume", "backup", "db"]);
    }
    assert_contains(&failure(cluster, &["volume", "restore", "db", "--yes"]), "several claims have had this name");
    cluster.kubectl(&["annotate", "pvc", "db", "balsa.dev/restore=latest"], "");
    cluster.until_event("db", "several claims have had this name");
    let n_files = files(&storage.dir.join("bucket/balsa/volumes")).len();
    cluster.ok(&["backup", "prune"]);
    assert_eq!(backups(cluster, "db").len(), n_before + 1);
    assert!(files(&storage.dir.join("bucket/balsa/volumes")).len() < n_files);
    cluster.ok(&["volume", "restore", "db", "--backup", old, "--yes"]);
    assert_eq!(day(cluster, "db"), "monday");
    cluster.ok(&["volume", "restore", "db", "--backup", old, "--discard-replaced", "--yes"]);
}

fn a_moved_claim_keeps_its_backups(cluster: &Cluster) {
    let before = backups(cluster, "files")[0]["id"].take();
    let is_on_first = cluster.json(&["volume", "list"])["items"][2]["node"] == "worker-1";
    cluster.ok(&["volume", "move", "files", "--to", if is_on_first { "worker-2" } else { "worker-1" }]);
    cluster.ok(&["volume", "backup", "files"]);
    cluster.ok(&["backup", "prune"]);
    let after = backups(cluster, "files");
    assert!(after[1]["id"] == before && after[1]["lineage"] == after[0]["lineage"], "{after:?}");
}

fn a_tenant_reads_only_its_own_backups(cluster: &Cluster) {
    cluster.kubectl(&["create", "namespace", "other"], "");
    cluster.kubectl(&["-n", "other", "create", "rolebinding", "eve", "--clusterrole=admin", "--user=eve"], "");
    let get = |path: &str| cluster.try_kubectl(&["--as=eve", "get", "--raw", &format!("/backups/v1/{path}")], "");
    assert_contains(&get("catalog?namespace=other").unwrap(), r#""items":[]"#);
    for path in
        ["catalog?namespace=default", "catalog?namespace=other&target=default", "claims", "state", "jobs/x/access"]
    {
        assert_contains(&get(path).unwrap_err(), "Forbidden");
    }
    cluster.ok(&["volume", "restore", "files", "--into", "other/copy"]);
    cluster.kubectl(&["delete", "namespace", "other", "--wait=false"], "");
}

fn a_sparse_file_that_exceeds_its_claim_is_reported_and_restored(cluster: &Cluster) {
    shell(cluster, "files", "truncate -s 20M /data/sparse");
    cluster.ok(&["volume", "backup", "files"]);
    assert_contains(&failure(cluster, &["backup", "verify"]), "enlarge the claim");
    cluster.ok(&["volume", "restore", "files", "--into", "larger"]);
    cluster.remove(&["pvc", "larger"]);
    shell(cluster, "files", "rm /data/sparse");
}

fn damage(path: PathBuf) {
    let damaged = Vec::from_iter(std::fs::read(&path).unwrap().iter().map(|byte| byte ^ 1));
    std::fs::write(path, damaged).unwrap();
}

/// The trees stay intact, so restic sees no reason to upload the files again.
fn backups_after_damage_can_be_restored(cluster: &Cluster, storage: &Storage) {
    shell(cluster, "db", "head -c 3000000 /dev/urandom > /data/large");
    let digest = shell(cluster, "db", "md5sum /data/large");
    cluster.ok(&["volume", "backup", "db"]);
    let packs = files(&storage.dir.join("bucket/balsa/volumes"));
    damage(packs.into_iter().max_by_key(|path| path.metadata().unwrap().len()).unwrap());
    let n_before = backups(cluster, "db").len();
    assert_contains(&failure(cluster, &["backup", "verify"]), "the verification of default/db failed");
    eventually("a new backup", || assert_eq!(backups(cluster, "db").len(), n_before + 1));
    cluster.ok(&["backup", "prune"]);
    cluster.ok(&["backup", "verify"]);
    shell(cluster, "db", "rm /data/large");
    let newest = backups(cluster, "db")[0]["id"].take();
    cluster.ok(&["volume", "restore", "db", "--backup", newest.as_str().unwrap(), "--discard-replaced", "--yes"]);
    assert_eq!(shell(cluster, "db", "md5sum /data/large"), digest);
}

fn a_verification_finds_damage(cluster: &Cluster, storage: &Storage) {
    assert_contains(&cluster.ok(&["backup", "verify"]), "Verified the cluster's state");
    let root = storage.dir.join("bucket/balsa");
    let is_pack = |path: &PathBuf| path.components().any(|part| part.as_os_str() == "data");
    files(&root.join("volumes")).into_iter().filter(is_pack).chain(files(&root.join("state"))).for_each(damage);
    let printed = failure(cluster, &["backup", "verify"]);
    assert_contains(&printed, "the verification of default/files failed");
    assert_contains(&printed, "is damaged, or was replaced");
    assert_contains(&cluster.ok(&["backup", "list"]), "verification FAILED");
    assert_contains(&cluster.ok(&["status"]), "it cannot be restored");
}

pub(super) fn claims_are_backed_up_and_restored(cluster: &Cluster) {
    let storage = Storage::rclone(&machine(cluster)).unwrap();
    let never = json!({"metadata": {"annotations": {"balsa.dev/backup-schedule": "never"}}});
    for (name, class, more) in [("db", "local", json!({})), ("files", "sized", json!({})), ("cache", "local", never)] {
        cluster.claim(name, (class, "16Mi"), more);
        deploy(cluster, name);
    }
    ["db", "files", "cache"].iter().for_each(|name| write_day(cluster, name, "monday"));
    a_master_keeps_an_encrypted_backup(cluster);
    a_failed_setup_changes_nothing(cluster, &storage);

    set_up(cluster, &storage);
    eventually("the first backups", || assert_eq!(["db", "files"].map(|name| backups(cluster, name).len()), [1, 1]));
    let listed = cluster.json(&["volume", "list"])["items"].take();
    assert!(
        listed[0]["nBackups"] == 0 && listed[0]["unprotected"] != "" && listed[1]["bytesOnDisk"].is_u64(),
        "{listed}"
    );
    a_restore_in_place_can_be_undone(cluster, "db");
    a_restore_in_place_can_be_undone(cluster, "files");
    a_new_claim_deletes_nothing_of_the_old_one(cluster, &storage);
    a_tenant_reads_only_its_own_backups(cluster);

    a_moved_claim_keeps_its_backups(cluster);
    cluster.remove(&["deployment,pvc", "files"]);
    deploy(cluster, "files");
    eventually("a pod", || assert_contains(&cluster.kubectl(&["get", "pods"], ""), "Pending"));
    cluster.ok(&["volume", "restore", "files"]);
    assert_eq!(day(cluster, "files"), "wednesday");
    a_sparse_file_that_exceeds_its_claim_is_reported_and_restored(cluster);
    cluster.ok(&["backup", "now"]);
    backups_after_damage_can_be_restored(cluster, &storage);
    a_verification_finds_damage(cluster, &storage);
}

/// A file system in memory, which is unmounted when this is dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(&self, options: &str) {
        let mut mount = std::process::Command::new("mount");
        assert!(mount.args(["-t", "tmpfs", "-o", options, "none"]).arg(&self.0).status().unwrap().success());
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        _ = std::process::Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

pub(super) fn a_bucket_that_fills_during_a_backup_loses_nothing(cluster: &Cluster) {
    let storage = Storage::rclone(&machine(cluster)).unwrap();
    let disk = SmallDisk(storage.dir.join("bucket"));
    disk.mount("size=4m");
    deploy_on(cluster, "db", "worker-1", json!({}));
    set_up(cluster, &storage);
    eventually("the first backup", || assert_eq!(backups(cluster, "db").len(), 1));
    let first = backups(cluster, "db")[0]["id"].take();

    write_day(cluster, "db", "tuesday");
    shell(cluster, "db", "head -c 6000000 /dev/urandom > /data/large");
    assert_contains(&failure(cluster, &["volume", "backup", "db"]), "the storage");
    assert_eq!(backups(cluster, "db").len(), 1);

    disk.mount("remount,size=64m");
    cluster.ok(&["volume", "backup", "db"]);
    cluster.ok(&["backup", "prune"]);
    cluster.ok(&["backup", "verify"]);
    cluster.ok(&["volume", "restore", "db", "--backup", first.as_str().unwrap(), "--yes"]);
    assert_eq!(day(cluster, "db"), "monday");
}

fn deploy_on(cluster: &Cluster, name: &str, node: &str, mut more: Value) {
    more["metadata"]["annotations"][objects::storage::SELECTED_NODE] = node.into();
    cluster.claim(name, ("local", "16Mi"), more);
    deploy(cluster, name);
    write_day(cluster, name, "monday");
}

/// The cluster returns to a backup that is older than a move and than the newest backups of its claims. worker-2 is lost.
pub(super) fn the_newest_copy_survives_its_host(cluster: &Cluster) {
    let storage = Storage::seaweedfs(&machine(cluster)).unwrap();
    let never = || json!({"metadata": {"annotations": {"balsa.dev/backup-schedule": "never"}}});
    deploy_on(cluster, "backed-up", "worker-2", json!({}));
    deploy_on(cluster, "wiped", "worker-3", json!({}));
    deploy_on(cluster, "arrived", "worker-1", never());
    deploy_on(cluster, "left", "worker-2", never());
    deploy_on(cluster, "unprotected", "worker-2", never());
    set_up(cluster, &storage);
    cluster.ok(&["volume", "move", "arrived", "--to", "worker-2"]);
    cluster.ok(&["backup", "now"]);
    let file = cluster.dir.join("cluster.backup").display().to_string();
    cluster.ok(&["backup", "save", &file]);

    cluster.ok(&["volume", "move", "left", "--to", "worker-3"]);
    ["backed-up", "wiped", "left"].iter().for_each(|name| write_day(cluster, name, "tuesday"));
    cluster.ok(&["volume", "backup", "backed-up", "wiped"]);
    let wiped = cluster.json(&["get", "pvc", "wiped"])["spec"]["volumeName"].take();
    cluster.dev(&["crash", "master-1", "worker-2", "worker-3"]);
    runtime::tree::remove(&cluster.dir.join("nodes/worker-3/data/persistent").join(wiped.as_str().unwrap())).unwrap();
    std::fs::rename(cluster.config("master-1")["dataDir"].as_str().unwrap(), cluster.dir.join("lost-master")).unwrap();
    let config = cluster.dir.join("nodes/master-1/config.yaml");
    offline(&["backup", "restore", &file, "--config", config.to_str().unwrap()]).unwrap();
    cluster.dev(&["start", "master-1"]);
    cluster.dev(&["start", "worker-3"]);

    cluster.until_field(("pvc", "wiped"), "/status/phase", "Lost");
    cluster.until_event("wiped", "balsa volume restore default/wiped");
    assert_contains(&cluster.ok(&["volume", "restore", "--lost", "--yes"]), "default/unprotected has no backup");
    let days = ["backed-up", "wiped", "left", "arrived"].map(|name| day(cluster, name));
    assert_eq!(days, ["tuesday", "tuesday", "tuesday", "monday"]);
    cluster.until_field(("pvc", "unprotected"), "/status/phase", "Lost");
    cluster.ok(&["backup", "now"]);
    cluster.ok(&["backup", "prune"]);
    cluster.ok(&["backup", "verify"]);
}
