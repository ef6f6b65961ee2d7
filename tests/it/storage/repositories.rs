//! Backups and restores with a repository that is unreadable, damaged, locked or hostile.

use super::Lab;
use super::s3::{Fault, KEY, Server};
use crate::cluster::Cluster;
use objects::volumes::backup::Status;
use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// Creates the Secret `name` for a repository with that path.
pub(super) fn secret(cluster: &Cluster, store: &Server, name: &str) {
    let url = format!("s3:http://{}/bucket/{name}", store.address);
    let data = json!({"RESTIC_REPOSITORY": url, "RESTIC_PASSWORD": "p", "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": "s"});
    cluster.store("v1", "Secret", name, json!({"stringData": data}));
}

/// Asks for a backup in the repository with the claim's name, and returns the trigger.
pub(super) fn start_backup(cluster: &Cluster, claim: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let trigger = NEXT.fetch_add(1, Ordering::Relaxed).to_string();
    let annotations = json!({"balsa.dev/backup-secret": claim, "balsa.dev/backup-now": trigger});
    cluster.patch(&format!("pvc/{claim}"), json!({"metadata": {"annotations": annotations}}));
    trigger
}

pub(super) fn until_backup_ends(cluster: &Cluster, claim: &str, trigger: &str) -> Status {
    let get = || cluster.json(&["get", "pvc", claim]);
    cluster.until_true("the end of the backup", || {
        let claim = get();
        Status::of(&claim).trigger == trigger && claim["metadata"]["labels"][objects::volumes::JOB].is_null()
    });
    Status::of(&get())
}

pub(super) fn back_up(cluster: &Cluster, claim: &str) -> Status {
    until_backup_ends(cluster, claim, &start_backup(cluster, claim))
}

fn claim_with_a_backup(cluster: &Cluster, store: &Server, name: &str) -> Status {
    secret(cluster, store, name);
    cluster.claim(name, ("local", "16Mi"), json!({}));
    cluster.user(name, name, json!({}));
    cluster.until_running(name);
    cluster.shell(name, "echo precious > /data/file");
    let status = back_up(cluster, name);
    assert_eq!(status.error, "");
    status
}

pub(super) fn an_unreadable_repository_is_never_replaced(cluster: &Cluster, store: &Server) {
    // An interrupted `restic init` leaves a key.
    store.objects.lock().unwrap().insert(format!("kept/keys/{}", "0".repeat(64)), b"{}".to_vec());
    claim_with_a_backup(cluster, store, "kept");
    let before = store.objects.lock().unwrap().clone();
    assert_eq!(store.keys("kept/keys/").len(), 1);

    store.inject(&[("GET kept/", Fault::Status(403)), ("HEAD kept/", Fault::Status(403))]);
    let error = back_up(cluster, "kept").error;
    assert!(error.contains("403"), "{error}");
    assert!(*store.objects.lock().unwrap() == before);

    store.objects.lock().unwrap().remove("kept/config");
    store.inject(&[]);
    let error = back_up(cluster, "kept").error;
    assert!(error.contains("has had a backup"), "{error}");
    cluster.patch("pvc/kept", json!({"metadata": {"annotations": {objects::volumes::backup::STATUS: null}}}));
    let error = back_up(cluster, "kept").error;
    assert!(error.contains("no file `config`"), "{error}");
    assert!(store.keys("kept/config").is_empty() && store.keys("kept/keys/").len() == 1);
    cluster.remove(&["pod,pvc", "kept"]);
}

pub(super) fn restoring(secret: &str, source: &str) -> Value {
    json!({"metadata": {"annotations": {"balsa.dev/backup-secret": secret, "balsa.dev/restore-from": source}}})
}

/// The backup also has files outside `/data`. They have the owner and mode that the node's own files already have, so
/// a restore that reached those would change only their times.
pub(super) fn a_restore_writes_only_into_its_volume(cluster: &Cluster, store: &Server) {
    const SCRIPT: &str = r#"mkdir data dev usr lib lib64 tmp; echo x > data/file; echo x > dev/null; chmod 666 dev/null
        touch -d 2001-01-01 dev/null; cp "$(command -v restic)" .
        for d in usr lib lib64; do [ ! -d /$d ] || mount -o bind,ro /$d $d; done
        for words in init 'backup --host a/b /data /dev'; do TMPDIR=/tmp chroot . /restic --no-cache -q $words; done"#;
    let root = tempfile::tempdir().unwrap();
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", SCRIPT]).current_dir(&root);
    command.env("RESTIC_REPOSITORY", format!("s3:http://{}/bucket/hostile", store.address));
    command.envs([("RESTIC_PASSWORD", "p"), ("AWS_ACCESS_KEY_ID", KEY), ("AWS_SECRET_ACCESS_KEY", "s")]);
    assert!(command.status().unwrap().success());

    let before = std::fs::metadata("/dev/null").unwrap().mtime();
    secret(cluster, store, "hostile");
    cluster.claim("hostile", ("local", "16Mi"), restoring("hostile", "a/b"));
    cluster.user("hostile", "hostile", json!({}));
    cluster.until_running("hostile");
    assert_eq!(cluster.shell("hostile", "ls -A /data"), "file");
    assert_eq!(std::fs::metadata("/dev/null").unwrap().mtime(), before);
    cluster.remove(&["pod,pvc", "hostile"]);
}
