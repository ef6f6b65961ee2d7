//! Upgrades a cluster of the previous release to this build, and rolls it back.

use crate::cluster::{Cluster, binary, wanted};
use crate::encryption::{balsa, files_with_secret};
use crate::lifecycle::agents::{self, MEMBERS};
use crate::lifecycle::{failure, load};
use crate::monitoring::Running;
use crate::storage::upgrade::RunningJobs;
use runtime::process_id::ProcessId;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use testkit::eventually;

const VARIABLE: &str = "BALSA_PREVIOUS_BINARY";
const PREVIOUS_LEVEL: u32 = state::FEATURE_LEVEL - 1;

/// The build of the previous release. If there is none, the test is reported as skipped.
pub(crate) fn older_binary(test: &str) -> Option<PathBuf> {
    if !wanted(test) {
        return None;
    }
    let path = std::env::var_os(VARIABLE);
    if path.is_none() {
        testkit::skip(test, &format!("needs {VARIABLE}, which `cargo xtask test --long` builds and sets"));
    }
    path.map(PathBuf::from)
}

/// Restarts these members with this build, and waits for its feature level. They must include all masters.
pub(crate) fn by_hand(cluster: &Cluster, members: &[&str]) {
    for member in members {
        cluster.dev(&["kill", member]);
        cluster.dev(&["up"]);
    }
    eventually("the new feature level", || assert_eq!(feature_level(cluster), state::FEATURE_LEVEL));
}

/// The agents and the writing client stay those of the previous release, as they do on real hosts.
#[test]
fn a_cluster_upgrades_under_load_and_rolls_back_before_finish_exclusive() {
    let Some(old) = older_binary("a_cluster_upgrades_under_load_and_rolls_back_before_finish_exclusive") else {
        return;
    };
    let new = binary();
    let cluster = &Cluster::up_by(&old, &["--masters", "3", "--workers", "2"]);
    let _agents = MEMBERS.map(|member| agents::start(cluster, member, &old, &old));
    let old_package = agents::package_of(cluster, "old", &old);
    let new_package = agents::package_of(cluster, "new", &new);
    let backup = cluster.dir.join("before.backup").display().to_string();
    load::deploy(cluster);
    let jobs = RunningJobs::start(cluster);
    agents::wait_until_ready(cluster, &new_package);

    load::run_during(cluster, &old, || {
        for (package, program) in [(&new_package, &new), (&old_package, &old), (&new_package, &new)] {
            jobs.wait_for_progress();
            eprint!("{}", cluster.ok(&["upgrade", package, "--observe", "3", "--backup", &backup]));
            for member in MEMBERS {
                assert_runs(cluster, member, program);
            }
            assert_eq!(feature_level(cluster), PREVIOUS_LEVEL);
        }
        cluster.ok(&["upgrade", "finish"]);
        assert_eq!(feature_level(cluster), state::FEATURE_LEVEL);
        jobs.complete();
    });
    restore(cluster, &backup);
    crate::problems::assert_quiet(cluster);
}

#[test]
fn a_failed_worker_is_rolled_back_and_upgraded_later_exclusive() {
    let Some(old) = older_binary("a_failed_worker_is_rolled_back_and_upgraded_later_exclusive") else { return };
    let members = ["master-1", "worker-1"];
    let cluster = &Cluster::up_by(&old, &["--masters", "1", "--workers", "1"]);
    for member in members {
        set_encryption(cluster, member, json!({"enabled": false}));
        cluster.dev(&["kill", member]);
        testkit::output(&mut testkit::balsa(&old, &cluster.dir, &["dev", "up"]), "").unwrap();
    }
    let _agents = members.map(|member| agents::start(cluster, member, &binary(), &old));
    let backup = cluster.dir.join("before.backup").display().to_string();
    load::deploy(cluster);
    let before = load::containers(cluster);

    a_worker_is_rolled_back_and_resolves_new_names(cluster, &old, &backup);
    assert_eq!(load::containers(cluster), before);

    let good = agents::package_of(cluster, "good", &binary());
    cluster.ok(&["upgrade", &good, "--observe", "3", "--backup", &backup]);
    cluster.ok(&["upgrade", "finish"]);
    assert_eq!(feature_level(cluster), state::FEATURE_LEVEL);
    stored_data_is_encrypted_afterward(cluster, &members);
    assert_eq!(load::containers(cluster), before);
}

/// The new worker starts an edge process and then dies. The old worker must get its ports back.
fn a_worker_is_rolled_back_and_resolves_new_names(cluster: &Cluster, old: &Path, backup: &str) {
    let new = binary().display().to_string();
    let script =
        format!("{new} \"$@\" || exit\n[ \"$3\" != worker-1 ] || (sleep 8; {new} dev kill $3 $4 $5) >/dev/null 2>&1 &");
    let late = agents::package(cluster, "late", &script);
    agents::wait_until_ready(cluster, &late);
    let error = failure(cluster, &["upgrade", &late, "--observe", "12", "--timeout", "20", "--backup", backup]);
    assert!(error.contains("worker-1") && error.contains("It is rolled back and healthy"), "{error}");
    assert_runs(cluster, "worker-1", old);

    let spec = json!({"selector": {"app": "steady"}, "ports": [{"port": 80, "targetPort": 8080}]});
    cluster.put("Service", "later", json!({"spec": spec}));
    eventually("a response from the new Service", || {
        cluster.ok(&["exec", "caller", "--", "timeout", "3", "wget", "-qO-", "http://later"]);
    });
}

/// Each member starts as one that never had encryption: with plain data, no key and no `encryption` section.
fn stored_data_is_encrypted_afterward(cluster: &Cluster, members: &[&str]) {
    let nodes = cluster.dir.join("nodes");
    assert_ne!(files_with_secret(&nodes), "");
    for member in members {
        set_encryption(cluster, member, Value::Null);
        std::fs::remove_file(nodes.join(member).join("data/encryption.key")).unwrap();
        let config = nodes.join(member).join("config.yaml");
        balsa(&["encryption", "enable", "--config", config.to_str().unwrap()]).unwrap();
        cluster.dev(&["kill", member]);
        cluster.dev(&["up"]);
    }
    assert_eq!(files_with_secret(&nodes), "");
}

/// Null removes the section from the member's configuration.
fn set_encryption(cluster: &Cluster, member: &str, section: Value) {
    let path = cluster.dir.join(format!("nodes/{member}/config.yaml"));
    let mut config: Value = std::fs::read_to_string(&path).unwrap().parse().unwrap();
    objects::patch::merge_patch(&mut config, &json!({"encryption": section})).unwrap();
    std::fs::write(path, config.to_string()).unwrap();
}

fn feature_level(cluster: &Cluster) -> Value {
    cluster.json(&["status"])["featureLevel"].take()
}

fn assert_runs(cluster: &Cluster, member: &str, program: &Path) {
    let process = ProcessId::read(&cluster.dir.join(format!("nodes/{member}/pid"))).unwrap();
    let running = std::fs::read_link(format!("/proc/{}/exe", process.pid)).unwrap();
    assert_eq!(running, program.canonicalize().unwrap(), "the program of {member}");
}

/// Restores the backup with this build, and looks for the objects of `load::deploy`.
fn restore(cluster: &Cluster, backup: &str) {
    let ports = [(); 2]
        .map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap())
        .map(|one| one.local_addr().unwrap().port());
    let (data, file) = (cluster.dir.join("restored"), cluster.dir.join("restored.yaml"));
    let config =
        json!({"name": "restored", "dataDir": data, "address": "127.0.0.1", "apiPort": ports[0], "peerPort": ports[1]});
    std::fs::write(&file, config.to_string()).unwrap();
    balsa(&["backup", "restore", backup, "--config", file.to_str().unwrap()]).unwrap();
    let _master =
        Running(Command::new(binary()).arg("master").arg("--config").arg(&file).stderr(Stdio::null()).spawn().unwrap());
    let kubeconfig = data.join("admin.kubeconfig");
    eventually("the restored master", || {
        [["secret", "planted"], ["deployment", "steady"]]
            .iter()
            .all(|[kind, name]| balsa(&["get", kind, name, "--kubeconfig", kubeconfig.to_str().unwrap()]).is_ok())
    });
}
