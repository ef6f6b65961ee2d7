//! Runs the runbook that patches the hosts, with PostgreSQL and a site of one replica under load.

use super::Lab;
use super::moves::node_of;
use super::retirement::Site;
use crate::cluster::Cluster;
use crate::manual::example::Example;
use crate::workloads::template;
use objects::kinds::service::ANNOUNCED_BY;
use serde_json::json;
use std::os::unix::fs::PermissionsExt;
use testkit::{assert_contains, assert_empty, eventually};

const CLAIM: &str = "data-db-0";

/// Makes the workers see a shutdown of their host while the file `stopping` exists.
fn cluster_with_shutdowns() -> Cluster {
    let cluster = Cluster::up_with(&["--masters", "3", "--workers", "3", "--shared-hosts"]);
    let state = cluster.dir.join("patching");
    std::fs::create_dir(&state).unwrap();
    let script = format!("#!/bin/sh\n[ -e {}/stopping ] && echo stopping || echo running\n", state.display());
    std::fs::write(state.join("systemctl"), script).unwrap();
    std::fs::set_permissions(state.join("systemctl"), std::fs::Permissions::from_mode(0o755)).unwrap();
    cluster.set_variable("PATH", &format!("{}:{}", state.display(), std::env::var("PATH").unwrap()));
    cluster
}

fn patch(cluster: &Cluster, flags: &str) {
    let page = std::fs::read_to_string(crate::manual::repository().join("docs/operations/runbooks.md")).unwrap();
    let section = page.split_once("\n## Patch the hosts\n").expect("the runbook has the section").1;
    let section = section.replace("host-", "worker-").replace("shop/", "default/");
    let section = section.replace(r#"drain "$host""#, &format!(r#"drain "$host" {flags}"#));
    let mut example = Example::of(&format!("## Example\n{section}")).unwrap();
    example.script.insert_str(0, "PATH=$BALSA_DIR/patching:$PATH\n");
    crate::manual::run(cluster, "patch-the-hosts", &example).unwrap_or_else(|why| panic!("{why}"));
}

fn patch_under_load(test: &str, flags: &str) -> Option<String> {
    if !crate::cluster::wanted(test) || !nix::unistd::geteuid().is_root() {
        return None;
    }
    let cluster = cluster_with_shutdowns();
    for worker in ["worker-1", "worker-2", "worker-3"] {
        cluster.dev(&["kill", worker]);
        cluster.dev(&["start", worker]);
    }
    let address = |worker: &str| cluster.config(worker)["address"].as_str().unwrap().to_string();
    let entry = || match std::fs::read_to_string(cluster.dir.join("patching/down")).as_deref() {
        Ok("worker-3\n") => address("worker-1"),
        _ => address("worker-3"),
    };
    let site = Site::start_with(&cluster, "worker-1", 1, Box::new(entry));
    assert!(site.client("pgbench", &["-i", "-s1"]).status.success());
    let (rows, requests) = site.under_load(|| {
        patch(&cluster, flags);
        site.until_more_rows(11);
    });
    site.check_rows(&rows);
    site.check_database();
    println!("{} acknowledged rows, and {} requests", rows.len(), requests.len());
    assert!(requests.len() > 100);
    assert_empty(Vec::from_iter(requests.iter().filter(|result| result.is_err())));
    crate::problems::assert_quiet(&cluster);

    drain_and_resume_one_host(&cluster);
    Some(node_of(&cluster, CLAIM))
}

/// The host announces a pool address, and has a pod that never becomes ready.
fn drain_and_resume_one_host(cluster: &Cluster) {
    let announcer = |name: &str| cluster.object("service", name)["metadata"]["annotations"][ANNOUNCED_BY].take();
    let service = (0..40).map(|number| format!("pool-{number}")).find(|name| {
        let spec = json!({"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 8080}]});
        cluster.put("Service", name, json!({"spec": spec}));
        eventually("an announcer", || announcer(name).as_str().map(|node| node == "worker-2"))
    });
    let mut never_ready = template("broken", "sleep 9999");
    never_ready["spec"]["containers"][0]["readinessProbe"] = json!({"tcpSocket": {"port": 1}});
    let broken = json!({"selector": {"matchLabels": {"app": "broken"}}, "template": never_ready});
    cluster.put("DaemonSet", "broken", json!({"spec": broken}));
    eventually("the broken pods", || cluster.items("pods", "app=broken").len() == 3);
    cluster.ok(&["node", "drain", "worker-2"]);
    assert!(announcer(&service.unwrap()).as_str().is_some_and(|node| node != "worker-2"));
    cluster.ok(&["node", "drain", "worker-2"]);
    let before = cluster.object("node", "worker-3")["spec"].take();
    let second = cluster.run(&["node", "drain", "worker-3"]);
    assert_contains(&String::from_utf8_lossy(&second.stdout), "loss     a second host, because worker-2 is drained");
    assert!(!second.status.success() && cluster.object("node", "worker-3")["spec"] == before);
    assert_ne!(cluster.leader(), "master-2");

    let mut config = cluster.config("master-2");
    config["backup"] = json!({"directory": cluster.dir.join("patching")});
    std::fs::write(cluster.dir.join("nodes/master-2/config.yaml"), config.to_string()).unwrap();
    cluster.dev(&["kill", "master-2"]);
    cluster.dev(&["start", "master-2"]);
    assert_contains(&cluster.ok(&["node", "resume", "worker-2"]), "worker-2 is in service");
    let plan = cluster.run(&["node", "retire", "--dry-run", "worker-2"]);
    assert_contains(&String::from_utf8_lossy(&plan.stdout), "loss     the cluster's only `backup` section");
}

#[test]
fn the_hosts_are_patched_while_their_volumes_move() {
    patch_under_load("storage::maintenance::the_hosts_are_patched_while_their_volumes_move", "--move-volumes");
}

#[test]
fn the_hosts_are_patched_while_their_volumes_stay() {
    let node = patch_under_load("storage::maintenance::the_hosts_are_patched_while_their_volumes_stay", "");
    assert!(node.is_none_or(|node| node == "worker-1"));
}
