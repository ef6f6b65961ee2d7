//! Backups and restores with a repository that is unreadable, damaged, locked or hostile.

use super::Lab;
use super::s3::{Fault, KEY, Server};
use crate::cluster::{Cluster, IMAGE};
use objects::volumes::backup::Status;
use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use testkit::eventually;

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
    eventually("the end of the backup", || {
        let claim = cluster.json(&["get", "pvc", claim]);
        let status = Status::of(&claim).unwrap();
        let is_running = !claim["metadata"]["labels"][objects::volumes::JOB].is_null();
        if status.trigger == trigger && !is_running { Ok(status) } else { Err(format!("{status:?}")) }
    })
}

pub(super) fn back_up(cluster: &Cluster, claim: &str) -> Status {
    until_backup_ends(cluster, claim, &start_backup(cluster, claim))
}

pub(super) fn claim_with_a_backup(cluster: &Cluster, store: &Server, name: &str) -> Status {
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
        for words in init 'backup --host a/b /data /dev'; do TMPDIR=/tmp chroot . /restic --no-cache -q $words; done
        TMPDIR=/tmp chroot . /usr/bin/env -C /data /restic --no-cache -q backup --host a/relative ."#;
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

    // This backup has the path /data, but its files are at the root.
    cluster.claim("relative", ("local", "16Mi"), restoring("hostile", "a/relative"));
    cluster.user("relative", "relative", json!({}));
    cluster.until_event("relative", "has no directory /data");
    cluster.remove(&["pod,pvc", "hostile", "relative"]);
}

pub(super) fn a_backup_that_leaves_a_file_out_displaces_nothing(cluster: &Cluster, store: &Server) {
    let first = claim_with_a_backup(cluster, store, "whole");
    cluster.patch("pvc/whole", json!({"metadata": {"annotations": {"balsa.dev/backup-keep": "1"}}}));
    let volume = cluster.json(&["get", "pvc", "whole"])["spec"]["volumeName"].take();
    let inner = cluster.dir.join(format!("nodes/worker-1/data/persistent/{}/inner", volume.as_str().unwrap()));
    std::fs::create_dir(&inner).unwrap();
    assert!(Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(&inner).status().unwrap().success());
    let status = back_up(cluster, "whole");
    runtime::mounts::unmount_below(&inner).unwrap();
    assert!(status.error.contains("is mounted at inner"), "{status:?}");
    // restic cannot open a path of over 4,096 bytes. Each half is short enough for the shell.
    cluster.shell(
        "whole",
        "cd /data; p=$(for i in $(seq 12); do printf '%0200d/' 0; done); mkdir -p a/$p b/$p; mv b a/$p",
    );
    let status = back_up(cluster, "whole");
    assert!(status.error.contains("would be incomplete") && status.id == first.id, "{status:?}");
    assert_eq!((store.keys("whole/snapshots/").len(), store.keys("whole/locks/").len()), (1, 0));
    assert!(store.keys("whole/snapshots/")[0].contains(&first.id));
    cluster.remove(&["pod,pvc", "whole"]);
}

/// Only a restore reads the pack with the file's contents, which is the smallest.
fn pack_of_contents(store: &Server, repository: &str) -> String {
    let packs = store.keys(&format!("{repository}/data/"));
    let objects = store.objects.lock().unwrap();
    packs.into_iter().min_by_key(|key| objects[key].len()).unwrap()
}

pub(super) fn backups_are_listed_and_a_check_finds_damage(cluster: &Cluster, store: &Server) {
    let first = claim_with_a_backup(cluster, store, "checked");
    let mut claim = json!({});
    Status { checked_ms: Some(0), ..first.clone() }.store(&mut claim);
    cluster.patch("pvc/checked", claim.clone());
    let second = back_up(cluster, "checked");
    assert_eq!(Vec::from_iter(second.backups.iter().map(|one| &one.id)), [&second.id, &first.id]);
    assert_eq!((second.checked_ms, second.check_error.as_str()), (Some(second.started_ms), ""));

    let pack = pack_of_contents(store, "checked");
    store.objects.lock().unwrap().get_mut(&pack).unwrap()[20] ^= 1;
    cluster.patch("pvc/checked", claim);
    let third = back_up(cluster, "checked");
    assert!(third.error.is_empty() && !third.check_error.is_empty(), "{third:?}");
    cluster.until_event("checked", "BackupCheckFailed");
    cluster.remove(&["pod,pvc", "checked"]);
}

pub(super) fn a_damaged_backup_is_not_replaced_by_an_older_one(cluster: &Cluster, store: &Server) {
    let older = claim_with_a_backup(cluster, store, "damaged");
    let newest = back_up(cluster, "damaged");
    let key = store.keys(&format!("damaged/snapshots/{}", newest.id)).remove(0);
    store.objects.lock().unwrap().get_mut(&key).unwrap()[20] ^= 1;
    for (name, source) in [("newest", "default/damaged".into()), ("older", format!("default/damaged@{}", older.id))] {
        cluster.claim(name, ("local", "16Mi"), restoring("damaged", &source));
        cluster.user(name, name, json!({}));
    }
    cluster.until_event("newest", &format!("specify the ID of one of these: {}", older.id));
    cluster.remove(&["pod,pvc", "newest"]);
    cluster.until_running("older");
    assert_eq!(back_up(cluster, "damaged").error, "");
    cluster.until_event("damaged", "if it is damaged, delete its file");
    cluster.remove(&["pod,pvc", "damaged", "older"]);
}

pub(super) fn a_restore_that_does_not_fit_writes_nothing(cluster: &Cluster, store: &Server) {
    claim_with_a_backup(cluster, store, "sparse");
    cluster.shell("sparse", "truncate -s 20M /data/hole");
    assert_eq!(back_up(cluster, "sparse").error, "");
    let restore = |name: &str, class: &str, cause: &str| {
        cluster.claim(name, (class, "16Mi"), restoring("sparse", "default/sparse"));
        cluster.user(name, name, json!({}));
        cluster.until_event(name, cause);
        cluster.remove(&["pod,pvc", name]);
    };
    restore("small", "sized", "the backup has 21 MiB, and the claim 16 MiB");

    // The unused part of a quota counts as taken, so this record leaves the disk no space to spare.
    let promise = cluster.dir.join("nodes/worker-1/data/persistent/pvc-all_quota");
    std::fs::create_dir_all(promise.join("data")).unwrap();
    std::fs::write(promise.join("quota.json"), json!({"project": 1 << 30, "bytes": 1u64 << 50}).to_string()).unwrap();
    restore("full", "local", "the backup does not fit");
    runtime::tree::remove(&promise).unwrap();
    cluster.remove(&["pod,pvc", "sparse"]);
}

pub(super) fn backups_continue_after_the_last_one_is_damaged(cluster: &Cluster, store: &Server) {
    let first = claim_with_a_backup(cluster, store, "unindexed");
    store.objects.lock().unwrap().retain(|key, _| !key.starts_with("unindexed/index/"));
    let second = back_up(cluster, "unindexed");
    assert!(second.error.is_empty() && second.id != first.id, "{second:?}");
    cluster.claim("again", ("local", "16Mi"), restoring("unindexed", "default/unindexed"));
    cluster.user("again", "again", json!({}));
    cluster.until_running("again");
    assert_eq!(cluster.shell("again", "cat /data/file"), "precious");
    cluster.remove(&["pod,pvc", "unindexed", "again"]);
}

pub(super) fn the_second_hook_waits_for_that_of_a_killed_worker(cluster: &Cluster, store: &Server) {
    const BEFORE: &str = "echo start >> /data/log; until [ -e /data/go ]; do sleep 0.1; done; echo lock >> /data/log";
    let hooks = json!({"balsa.dev/backup-before": BEFORE, "balsa.dev/backup-after": "echo unlock >> /data/log"});
    secret(cluster, store, "hooked");
    cluster.claim("hooked", ("local", "16Mi"), json!({}));
    cluster.user("hooked", "hooked", json!({"metadata": {"annotations": hooks}}));
    cluster.until_running("hooked");
    let volume = cluster.json(&["get", "pvc", "hooked"])["spec"]["volumeName"].take();
    let data = cluster.dir.join("nodes/worker-1/data/persistent").join(volume.as_str().unwrap());
    let log = || std::fs::read_to_string(data.join("log")).unwrap_or_default();
    start_backup(cluster, "hooked");
    eventually("the first hook", || !log().is_empty());
    cluster.dev(&["kill", "worker-1"]);
    cluster.patch("pvc/hooked", json!({"metadata": {"annotations": {"balsa.dev/backup-now": null}}}));
    cluster.dev(&["start", "worker-1"]);
    // A second hook that does not wait would run during this time.
    std::thread::sleep(std::time::Duration::from_secs(5));
    std::fs::write(data.join("go"), "").unwrap();
    eventually("both hooks", || log().lines().count() >= 3);
    assert_eq!(log(), "start\nlock\nunlock\n");
    cluster.remove(&["pod,pvc", "hooked"]);
    // The withdrawn job keeps its turn to create a repository for 150 s, and one in 256 other repositories shares that Lease.
    cluster.kubectl(&["-n", "kube-system", "delete", "lease", "-l", "balsa.dev/namespace"], "");
}

/// The server is a pod on the other worker, which relays to `store`.
pub(super) fn an_isolated_repository_admits_only_what_its_policy_does(cluster: &Cluster, store: &Server) {
    let (host, port) = (store.address.ip().to_string(), store.address.port().to_string());
    let container =
        json!({"name": "c", "image": IMAGE, "command": ["nc", "-ll", "-p", "9000", "-e", "nc", host, port]});
    let spec = json!({"nodeName": "worker-2", "terminationGracePeriodSeconds": 1, "containers": [container]});
    let app = json!({"app": "s3"});
    cluster.store("v1", "Pod", "s3", json!({"metadata": {"labels": app}, "spec": spec}));
    cluster.store(
        "v1",
        "Service",
        "s3",
        json!({"spec": {"selector": app, "ports": [{"port": 80, "targetPort": 9000}]}}),
    );
    let admit = |peers: Value| {
        let spec = json!({"podSelector": {"matchLabels": app}, "ingress": [{"from": peers}]});
        cluster.store("networking.k8s.io/v1", "NetworkPolicy", "s3", json!({"spec": spec}));
    };
    let workers = json!({"ipBlock": {"cidr": format!("{}.0/24", host.rsplit_once('.').unwrap().0)}});
    admit(json!([workers]));
    secret(cluster, store, "inside");
    cluster
        .patch("secret/inside", json!({"stringData": {"RESTIC_REPOSITORY": "s3:http://s3.default.svc/bucket/inside"}}));
    cluster.claim("inside", ("local", "16Mi"), json!({}));
    cluster.user("inside", "inside", json!({"spec": {"nodeName": "worker-1"}}));
    cluster.until_running("inside");
    cluster.until_running("s3");

    let error = back_up(cluster, "inside").error;
    assert!(error.contains("NetworkPolicies do not allow") && store.keys("inside/").is_empty(), "{error}");
    admit(json!([workers, {"podSelector": {}}]));
    assert_eq!(back_up(cluster, "inside").error, "");
    assert_eq!(store.keys("inside/snapshots/").len(), 1);
    cluster.remove(&["pod/inside", "pvc/inside", "pod/s3", "service/s3", "networkpolicy/s3"]);
}

/// The restic processes that work on this server's repositories.
pub(super) fn restics(store: &Server) -> Vec<String> {
    let is_ours = |pid: &String| {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        String::from_utf8_lossy(&environment).contains(&format!("//{}/", store.address))
    };
    crate::cluster::processes(&["/restic --no-cache"]).into_iter().filter(is_ours).collect()
}

pub(super) fn restores_take_turns_in_a_sandbox_with_read_access(cluster: &Cluster, store: &Server) {
    claim_with_a_backup(cluster, store, "shared");
    let read = format!("GET {}", pack_of_contents(store, "shared"));
    store.inject(&[(&read, Fault::Stall), ("PUT", Fault::Status(403)), ("DELETE", Fault::Status(403))]);
    let names = ["first", "second"];
    for (name, class) in names.into_iter().zip(["local", "sized"]) {
        cluster.claim(name, (class, "16Mi"), restoring("shared", "default/shared"));
        cluster.user(name, name, json!({}));
    }
    eventually("a restore", || !crate::cluster::processes(&["/restic --no-cache restore"]).is_empty());
    // A second restore that does not wait would start during this time.
    std::thread::sleep(std::time::Duration::from_secs(3));
    let [pid] = &restics(store)[..] else { panic!("{:?}", restics(store)) };
    let of_restic = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    assert!(of_restic("cgroup").contains("/jobs/"), "{}", of_restic("cgroup"));
    assert!(!of_restic("net/dev").contains("eth"), "{}", of_restic("net/dev"));
    let is_writable = |line: &&str| line.split(' ').nth(3).unwrap().starts_with("rw");
    let mounts = of_restic("mounts");
    assert_eq!(
        Vec::from_iter(mounts.lines().filter(is_writable).map(|line| line.split(' ').nth(1).unwrap())),
        ["/data"]
    );
    assert!(!Path::new(&format!("/proc/{pid}/root/dev")).exists());
    let waiting = cluster.json(&["get", "pod", "first"]);
    assert_eq!(waiting["status"]["containerStatuses"][0]["state"]["waiting"]["reason"], "ContainerCreating");

    store.inject(&[("PUT", Fault::Status(403)), ("DELETE", Fault::Status(403))]);
    for name in names {
        cluster.until_running(name);
        assert_eq!(cluster.shell(name, "cat /data/file"), "precious");
        let uid = cluster.json(&["get", "pod", name])["metadata"]["uid"].take();
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
        let published = mounts.lines().find(|line| line.contains(uid.as_str().unwrap()) && line.contains("~csi/pvc-"));
        assert!(published.unwrap().contains("nodev"), "{published:?}");
    }
    store.inject(&[]);
    cluster.claim("none", ("local", "16Mi"), restoring("shared", "default/shared@00000000"));
    cluster.user("none", "none", json!({}));
    cluster.until_event("none", "the newest are");
    cluster.remove(&["pod,pvc", "shared", "first", "second", "none"]);
}
