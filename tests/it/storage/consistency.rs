//! Backs up SQLite and PostgreSQL under load, and checks each backup. `BALSA_BACKUPS` sets their number.

use super::Lab;
use super::bucket::{machine, set_up};
use crate::cluster::Cluster;
use crate::workloads::database::{SERVER, load_image, with_postgresql};
use crate::workloads::template;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Command;
use testkit::eventually;
use testkit::s3::Storage;

const N_DEFAULT: usize = 2;
const SQLITE_IMAGE: &str = "registry.local/sqlite:1";
/// Each transaction moves money between two accounts, so the balances add up to 0.
const TRANSFERS: &str = r#"while :; do
    echo "begin; update account set balance = balance - 1 where id = $((RANDOM % 20000 + 1));
        update account set balance = balance + 1 where id = $((RANDOM % 20000 + 20001)); commit;"; sleep 0.01
    done"#;
const SQLITE_TABLE: &str = "create table account (id integer primary key, balance, padding); create index balances on account (balance);
    with recursive n(i) as (select 1 union all select i + 1 from n where i < 40000) insert into account select i, 0, randomblob(900) from n";
const POSTGRESQL_TABLE: &str = "create extension amcheck; create table account (id int primary key, balance int, padding text);
    create index balances on account (balance); insert into account select i, 0, repeat('x', 200) from generate_series(1, 40000) i";
const PSQL: &str = "psql -h 127.0.0.1 -U app -d postgres -qAt";
/// The second figure shows that the load has reached the backup.
const SUMS: &str = "select sum(balance) from account; select sum(abs(balance)) from account";
/// Writes a counter to the two claims in turn.
const COUNTER: &str = "i=100000000; while sleep 0.01; do i=$((i + 1))
    for claim in sqlite postgresql; do echo $i | dd of=/$claim/counter conv=notrunc status=none; done; done";

/// An XFS with reflinks for the worker's volumes.
struct Xfs(PathBuf);

impl Xfs {
    fn mount(cluster: &Cluster) -> Xfs {
        let store = cluster.dir.join("nodes/worker-1/data/persistent");
        cluster.dev(&["kill", "worker-1"]);
        let script = r#"truncate -s 8G "$0"; mkfs.xfs -q "$0"; mkdir -p "$1"; mount -o loop "$0" "$1"; chmod 700 "$1""#;
        let mut mount = Command::new("sh");
        testkit::dev::output(mount.args(["-ec", script]).arg(cluster.dir.join("xfs")).arg(&store), "").unwrap();
        let mounted = Xfs(store);
        cluster.dev(&["start", "worker-1"]);
        mounted
    }
}

impl Drop for Xfs {
    fn drop(&mut self) {
        _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

/// A pod with PostgreSQL and the shell script `sqlite`, on the claims whose names end in `suffix`.
fn pod(bin: &str, suffix: &str, sqlite: &str) -> Value {
    let mut pod =
        with_postgresql(template("bank", &format!("{SERVER} -c max_wal_size=32MB -c min_wal_size=32MB")), bin);
    let mount = |name: &str, path: &str| json!({"name": name, "mountPath": path});
    let containers = pod["spec"]["containers"].as_array_mut().unwrap();
    containers[0]["name"] = "postgresql".into();
    containers[0]["volumeMounts"].as_array_mut().unwrap().push(mount("postgresql", "/data"));
    let mounts = [mount("sqlite", "/sqlite"), mount("postgresql", "/postgresql")];
    containers.push(
        json!({"name": "sqlite", "image": SQLITE_IMAGE, "command": ["sh", "-c", sqlite], "volumeMounts": mounts}),
    );
    for name in ["sqlite", "postgresql"] {
        let volume = json!({"name": name, "persistentVolumeClaim": {"claimName": format!("{name}{suffix}")}});
        pod["spec"]["volumes"].as_array_mut().unwrap().push(volume);
    }
    pod["spec"]["terminationGracePeriodSeconds"] = 1.into();
    pod
}

fn shell(cluster: &Cluster, pod: &str, container: &str, script: &str) -> Result<String, String> {
    cluster.try_kubectl(&["exec", pod, "-c", container, "--", "sh", "-ec", script], "")
}

fn until_up(cluster: &Cluster, pod: &str) {
    eventually("PostgreSQL", || shell(cluster, pod, "postgresql", &format!("{PSQL} -c 'select 1'")));
}

fn start_load(cluster: &Cluster, bin: &str) {
    ["sqlite", "postgresql"].iter().for_each(|name| cluster.claim(name, ("local", "1Gi"), json!({})));
    let sqlite = format!("sqlite3 /sqlite/db '{SQLITE_TABLE}'; ({COUNTER}) & {TRANSFERS} | sqlite3 /sqlite/db");
    let mut bank = pod(bin, "", &sqlite);
    let client = format!(
        "until {PSQL} -c \"{POSTGRESQL_TABLE}\"; do sleep 0.5; done; touch /dev/shm/ready; {TRANSFERS} | {PSQL}"
    );
    let containers = bank["spec"]["containers"].as_array_mut().unwrap();
    let mut load = containers[0].clone();
    load["name"] = "load".into();
    load["command"] = json!(["sh", "-c", client]);
    // A pause must not count as a failure.
    containers[1]["livenessProbe"] =
        json!({"exec": {"command": ["true"]}, "periodSeconds": 1, "timeoutSeconds": 5, "failureThreshold": 1});
    containers.push(load);
    cluster.put("Pod", "bank", bank);
    eventually("the load", || shell(cluster, "bank", "sqlite", "test -e /dev/shm/ready -a -e /postgresql/counter"));
}

/// Returns the sums of the absolute balances.
fn check_backups(cluster: &Cluster, bin: &str) -> [u64; 2] {
    for name in ["sqlite", "postgresql"] {
        cluster.ok(&["volume", "restore", name, "--into", &format!("{name}-copy")]);
    }
    cluster.put("Pod", "check", pod(bin, "-copy", "exec sleep 9999"));
    until_up(cluster, "check");
    let numbers = |container: &str, script: &str| -> Vec<u64> {
        let printed = shell(cluster, "check", container, script).unwrap();
        printed
            .split_whitespace()
            .map(|word| word.parse().unwrap_or_else(|_| panic!("{container}: {printed}")))
            .collect()
    };
    let sqlite = numbers("sqlite", &format!("sqlite3 /sqlite/db 'pragma integrity_check(1); {SUMS}' | grep -vx ok"));
    let check = "select bt_index_check('balances', true); select * from verify_heapam('account')";
    let postgresql = numbers("postgresql", &format!("echo \"{check}; {SUMS}\" | {PSQL} -v ON_ERROR_STOP=1"));
    assert_eq!([sqlite[0], postgresql[0]], [0, 0]);
    let counters = numbers("sqlite", "cat /sqlite/counter /postgresql/counter");
    assert!((counters[1]..=counters[1] + 1).contains(&counters[0]), "the claims are of two moments: {counters:?}");
    cluster.remove(&["--now", "pod/check", "pvc/sqlite-copy", "pvc/postgresql-copy"]);
    [sqlite[1], postgresql[1]]
}

pub(super) fn busy_databases_restore(cluster: &Cluster, is_on_xfs: bool) {
    let _xfs = is_on_xfs.then(|| Xfs::mount(cluster));
    let storage = Storage::rclone(&machine(cluster)).unwrap();
    set_up(cluster, &storage);
    let bin = load_image(cluster);
    cluster.dev(&["image", SQLITE_IMAGE, "/bin/busybox", "--add", "/usr/bin/sqlite3"]);
    cluster.put("ConfigMap", "users", json!({"data": {"passwd": "postgres:x:999:999::/:/bin/sh\n"}}));
    start_load(cluster, &bin);
    let n_backups = std::env::var("BALSA_BACKUPS").map_or(N_DEFAULT, |text| text.parse().unwrap());
    let mut earlier = [0, 0];
    for round in 1..=n_backups {
        cluster.ok(&["volume", "backup", "sqlite", "postgresql"]);
        let moved = check_backups(cluster, &bin);
        println!("backup {round} is sound, with {moved:?} moved");
        assert!(moved[0] > earlier[0] && moved[1] > earlier[1]);
        earlier = moved;
    }
    let statuses = cluster.json(&["get", "pod", "bank"])["status"]["containerStatuses"].take();
    assert!(statuses.as_array().unwrap().iter().all(|status| status["restartCount"] == 0), "{statuses}");
    cluster.remove(&["--now", "pod/bank"]);
}
