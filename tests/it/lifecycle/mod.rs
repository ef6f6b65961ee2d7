//! Moving in, installing without a registry, logging in, and `balsa upgrade`.

mod import;
mod login;
mod site;
mod upgrade;

use crate::cluster::{Cluster, wanted};
use std::path::PathBuf;

/// The standard error of a command that must fail.
fn failure(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.run(arguments);
    assert!(!output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_cluster_is_filled_and_upgraded() {
    let Some(cluster) = crate::workloads::cluster("a_cluster_is_filled_and_upgraded", 3, 2) else { return };
    std::thread::scope(|scope| {
        scope.spawn(|| import::a_compose_file_runs(&cluster));
        scope.spawn(|| import::a_cluster_is_copied_with_its_owners(&cluster));
        scope.spawn(|| login::tokens_and_plugins_log_in(&cluster));
    });
    site::archives_and_manifests_need_no_registry(&cluster);
    upgrade::replaces_every_member_under_load(&cluster, &crate::cluster::binary(), 3);
}

/// The build of feature level 2, if this test is to run. `cargo xtask soak` builds it.
fn level_2(test: &str) -> Option<PathBuf> {
    let old = std::env::var_os("BALSA_LEVEL_2_BINARY");
    assert!(old.is_some() || !testkit::is_soak(), "the soak needs BALSA_LEVEL_2_BINARY");
    old.filter(|_| wanted(test)).map(PathBuf::from)
}

#[test]
fn a_level_2_cluster_is_upgraded_in_one_command() {
    let Some(old) = level_2("a_level_2_cluster_is_upgraded_in_one_command") else { return };
    let cluster = Cluster::up_by(&old, &["--masters", "3", "--workers", "2"]);
    upgrade::replaces_every_member_under_load(&cluster, &old, 2);
    crate::upgrade::restore(&cluster, cluster.dir.join(upgrade::BACKUP).to_str().unwrap());
}

#[test]
fn a_level_2_worker_is_rolled_back() {
    let Some(old) = level_2("a_level_2_worker_is_rolled_back") else { return };
    let cluster = Cluster::up_by(&old, &["--masters", "1", "--workers", "1"]);
    upgrade::a_worker_is_rolled_back_and_resolves_new_names(&cluster, &old);
}
