//! Backups of a claim and of the cluster in S3.

use super::Lab;
use super::s3::{KEY, Server};
use crate::cluster::Cluster;
use crate::workloads::database::{IMAGE, load_image};
use serde_json::{Value, json};
use testkit::eventually;

const SERVER: &str = "test -s $PGDATA/PG_VERSION || initdb -U app -A trust --no-locale --no-sync
    chmod 700 $PGDATA; rm -f $PGDATA/postmaster.pid; exec postgres -k '' -c jit=off -c max_wal_size=32MB -c min_wal_size=32MB";
const PSQL: &str = "psql -h 127.0.0.1 -U app -d postgres -qAtc";

fn secret(cluster: &Cluster, store: &Server, key: &str, password: &str) {
    let data = json!({
        "RESTIC_REPOSITORY": format!("s3:http://{}/bucket/claims", store.address), "RESTIC_PASSWORD": password,
        "AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": "secret",
    });
    cluster.store("v1", "Secret", "repository", json!({"stringData": data}));
}

fn create_database(cluster: &Cluster, claim: &str) {
    let bin = load_image(cluster);
    cluster.store("v1", "ConfigMap", "users", json!({"data": {"passwd": "postgres:x:999:999::/:/bin/sh\n"}}));
    let container = json!({
        "name": "c", "image": IMAGE, "command": ["sh", "-c", SERVER],
        "env": [{"name": "PGDATA", "value": "/data/pg"}, {"name": "PATH", "value": format!("{bin}:/bin")}],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "users", "mountPath": "/etc/passwd", "subPath": "passwd"}],
    });
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": claim}}, {"name": "users", "configMap": {"name": "users"}}]);
    let hook = |word: &str| format!("{PSQL} \"insert into log values ('{word}')\"");
    let annotations = json!({"balsa.dev/backup-before": hook("before"), "balsa.dev/backup-after": hook("after")});
    let spec = json!({"nodeName": "worker-1", "containers": [container], "volumes": volumes, "securityContext": {"runAsUser": 999, "runAsGroup": 999}});
    cluster.user("db", claim, json!({"metadata": {"annotations": annotations}, "spec": spec}));
}

fn sql(cluster: &Cluster, statement: &str) -> Result<String, String> {
    let output = cluster.run(&["exec", "db", "--", "sh", "-c", &format!("{PSQL} \"{statement}\"")]);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_string();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn until_up(cluster: &Cluster) {
    eventually("PostgreSQL", || sql(cluster, "select 1"));
}

fn annotate(cluster: &Cluster, annotations: Value) {
    cluster.patch("pvc/db", json!({"metadata": {"annotations": annotations}}));
}

/// Two workers make their first backups at the same moment.
pub(super) fn claims_share_a_new_repository(cluster: &Cluster, store: &Server) {
    let url = format!("s3:http://{}/bucket/shared", store.address);
    let data = json!({"RESTIC_REPOSITORY": url, "RESTIC_PASSWORD": "p", "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": "secret"});
    cluster.store("v1", "Secret", "shared", json!({"stringData": data}));
    let names = ["worker-1", "worker-2"];
    for name in names {
        cluster.claim(name, ("local", "16Mi"), json!({}));
        cluster.user(name, name, json!({"spec": {"nodeName": name}}));
        cluster.until_running(name);
        cluster.shell(name, "echo data > /data/file");
    }
    let annotations = ["balsa.dev/backup-secret=shared", "balsa.dev/backup-now=1", "balsa.dev/backup-keep=1"];
    cluster.kubectl(&[&["annotate", "pvc"], &names[..], &annotations[..]].concat(), "");
    names.iter().for_each(|name| cluster.until_event(name, "BackupCompleted"));
    let events = cluster.events();
    assert!(!events.contains("already locked"), "{events}");
    assert_eq!(store.keys("shared/keys/").len(), 1);
    cluster.remove(&[&["pod,pvc"], &names[..]].concat());
}

pub(super) fn a_database_fills_grows_and_is_restored(cluster: &Cluster, store: &Server) {
    const INSERT: &str = "insert into rows select repeat('x', 1000) from generate_series(1, 5000)";
    cluster.claim("db", ("sized", "300Mi"), json!({}));
    create_database(cluster, "db");
    until_up(cluster);
    sql(cluster, "create table rows (what text); create table log (what text)").unwrap();
    cluster.shell("db", "head -c 150000000 /dev/zero > /data/ballast");
    let error = (0..100).find_map(|_| sql(cluster, INSERT).err()).expect("the volume has a limit");
    assert!(error.contains("No space left on device"), "{error}");
    cluster.patch("pvc/db", json!({"spec": {"resources": {"requests": {"storage": "500Mi"}}}}));
    cluster.until_field(("pvc", "db"), "/status/capacity/storage", "500Mi");
    until_up(cluster);
    sql(cluster, INSERT).unwrap();
    cluster.shell("db", "rm /data/ballast");
    let n_rows = sql(cluster, "select count(*) from rows").unwrap();

    secret(cluster, store, "wrong", "password");
    annotate(
        cluster,
        json!({"balsa.dev/backup-secret": "repository", "balsa.dev/backup-keep": "1", "balsa.dev/backup-now": "1"}),
    );
    cluster.until_event("db", "InvalidAccessKeyId");
    secret(cluster, store, KEY, "password");
    for trigger in ["2", "3"] {
        annotate(cluster, json!({"balsa.dev/backup-now": trigger}));
        eventually("the backup", || {
            let claim = cluster.json(&["get", "pvc", "db"]);
            let status = objects::volumes::backup::Status::of(&claim).unwrap();
            assert_eq!(status.trigger, trigger);
            assert_eq!(status.succeeded_ms, status.started_ms);
        });
    }
    assert_eq!(sql(cluster, "select string_agg(what, ' ') from log").unwrap(), "before after before after");
    assert_eq!(store.keys("claims/snapshots/").len(), 1);

    let other = Cluster::up_with(&["--masters", "1", "--workers", "1"]);
    let store = Server::start_with(&other, store.objects.clone());
    secret(&other, &store, KEY, "mistaken");
    let annotations = json!({"balsa.dev/backup-secret": "repository", "balsa.dev/restore-from": "default/db"});
    other.claim("copy", ("sized", "500Mi"), json!({"metadata": {"annotations": annotations}}));
    create_database(&other, "copy");
    other.until_event("copy", "wrong password");
    assert_eq!(other.json(&["get", "pvc", "copy"])["status"]["phase"], "Pending");
    secret(&other, &store, KEY, "password");
    until_up(&other);
    assert_eq!(sql(&other, "select count(*) from rows").unwrap(), n_rows);
    assert_eq!(sql(&other, "select string_agg(what, ' ') from log").unwrap(), "before after before");
    cluster.remove(&["pod,pvc", "db"]);
}

#[expect(deprecated, reason = "the age-keygen of distributions makes X25519 keys")]
pub(super) fn cluster_backups_are_uploaded(cluster: &Cluster, store: &Server) {
    let (directory, identity) = (tempfile::tempdir().unwrap(), age::x25519::Identity::generate());
    let credentials = directory.path().join("credentials");
    std::fs::write(&credentials, format!("AWS_ACCESS_KEY_ID={KEY}\nAWS_SECRET_ACCESS_KEY=secret\n")).unwrap();
    let mut config = cluster.config("master-1");
    config["backup"] = json!({
        "directory": directory.path(), "interval": "10s", "keep": 1, "recipients": [identity.to_public().to_string()],
        "s3": {"url": format!("http://{}/bucket/cluster", store.address), "credentialsFile": credentials},
    });
    std::fs::write(cluster.dir.join("nodes/master-1/config.yaml"), config.to_string()).unwrap();
    cluster.dev(&["kill", "master-1"]);
    cluster.dev(&["start", "master-1"]);
    let first = eventually("an upload", || store.keys("cluster/").into_iter().next());
    // The next backup deletes both copies.
    let (local, uploaded) = eventually("a newer copy to replace it", || {
        let keys = store.keys("cluster/");
        assert!(keys.len() == 1 && keys[0] != first, "{keys:?}");
        let local = std::fs::read(directory.path().join(keys[0].trim_start_matches("cluster/"))).unwrap();
        let uploaded = store.objects.lock().unwrap().get(&keys[0]).cloned()?;
        Some((local, uploaded))
    });
    assert!(local.starts_with(b"age-encryption.org") && uploaded == local);
}
