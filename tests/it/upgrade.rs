//! Upgrades a cluster of feature level 1 to this build under load, one member at a time.

use crate::cluster::{Cluster, IMAGE, binary, deployment, wanted};
use crate::encryption::{PLANTED, balsa, files_with_secret};
use crate::monitoring::Running;
use crate::workloads::PATIENCE;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

const MEMBERS: [&str; 5] = ["master-1", "master-2", "master-3", "worker-1", "worker-2"];

/// The released build of a feature level. If there is none, the test is reported as skipped.
pub(crate) fn older_binary(test: &str, level: u32) -> Option<PathBuf> {
    if !wanted(test) {
        return None;
    }
    let variable = format!("BALSA_LEVEL_{level}_BINARY");
    let path = std::env::var_os(&variable);
    if path.is_none() {
        testkit::skip(test, &format!("needs {variable}, which `cargo xtask test --long` builds and sets"));
    }
    path.map(PathBuf::from)
}

fn run_old(old: &Path, cluster: &Cluster, arguments: &[&str]) -> bool {
    let mut command = Command::new(old);
    command.args(arguments).arg("--dir").arg(&cluster.dir).stdout(Stdio::null()).status().unwrap().success()
}

/// The old client creates ConfigMaps until `stop`. Returns the names of those that were acknowledged.
fn write(old: &Path, cluster: &Cluster, stop: &AtomicBool, writer: usize) -> Vec<String> {
    let file = cluster.dir.join(format!("write-{writer}.json"));
    let is_acknowledged = |name: &String| {
        std::fs::write(&file, json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}).to_string())
            .unwrap();
        run_old(old, cluster, &["apply", "-f", file.to_str().unwrap()])
    };
    (0..20_000)
        .take_while(|_| !stop.load(Ordering::Relaxed))
        .map(|i| format!("w{writer}-{i}"))
        .filter(is_acknowledged)
        .collect()
}

fn containers(cluster: &Cluster) -> Vec<[Value; 3]> {
    let of = |pod: Value| {
        ["containerID", "restartCount", "ready"].map(|field| pod["status"]["containerStatuses"][0][field].clone())
    };
    cluster.items("pods", "").into_iter().map(of).collect()
}

fn upgrade(cluster: &Cluster) {
    for member in MEMBERS {
        cluster.dev(&["kill", member]);
        cluster.dev(&["up"]);
    }
    cluster.wait("feature level 6", PATIENCE, || cluster.json(&["status"])["featureLevel"] == 6);
    assert_ne!(files_with_secret(&cluster.dir.join("nodes")), "");
    for member in MEMBERS {
        let config = cluster.dir.join(format!("nodes/{member}/config.yaml"));
        balsa(&["encryption", "enable", "--config", config.to_str().unwrap()]).unwrap();
        cluster.dev(&["kill", member]);
        cluster.dev(&["up"]);
    }
    assert_eq!(files_with_secret(&cluster.dir.join("nodes")), "");
}

pub(crate) fn restore(cluster: &Cluster, backup: &str) {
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
    cluster.wait("the restored master", PATIENCE, || {
        [["secret", "planted"], ["deployment", "steady"]]
            .iter()
            .all(|[kind, name]| balsa(&["get", kind, name, "--kubeconfig", kubeconfig.to_str().unwrap()]).is_ok())
    });
}

#[test]
fn a_level_1_cluster_upgrades_under_load() {
    let Some(old) = older_binary("a_level_1_cluster_upgrades_under_load", 1) else { return };
    let old = old.as_path();
    let cluster = Cluster::up_by(old, &["--masters", "3", "--workers", "2"]);
    assert!(cluster.apply(&deployment("steady", 4, "")));
    cluster.put("Secret", "planted", json!({"stringData": {"value": PLANTED}}));
    cluster.wait(&format!("four pods of {IMAGE}"), PATIENCE, || {
        containers(&cluster).iter().filter(|[.., ready]| *ready == true).count() == 4
    });
    let (before, backup) = (containers(&cluster), cluster.dir.join("old.backup").display().to_string());
    assert!(run_old(old, &cluster, &["backup", "save", &backup]));
    assert_eq!(cluster.json(&["status"])["featureLevel"], 1);

    let stop = AtomicBool::new(false);
    let acknowledged: Vec<String> = std::thread::scope(|scope| {
        let (cluster, stop) = (&cluster, &stop);
        let writers = [0, 1, 2, 3].map(|writer| scope.spawn(move || write(old, cluster, stop, writer)));
        let upgraded = scope.spawn(|| upgrade(cluster)).join();
        stop.store(true, Ordering::Relaxed);
        upgraded.unwrap();
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    let stored: Vec<Value> =
        cluster.items("configmaps", "").into_iter().map(|map| map["metadata"]["name"].clone()).collect();
    eprintln!("{} writes were acknowledged during the upgrade", acknowledged.len());
    assert!(acknowledged.len() > 50 && acknowledged.iter().all(|name| stored.contains(&json!(name))));
    assert_eq!(containers(&cluster), before);
    restore(&cluster, &backup);
}
