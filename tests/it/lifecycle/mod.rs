//! Moving in, installing without a registry, logging in, and `balsa upgrade`.

pub(crate) mod agents;
mod import;
pub(crate) mod load;
mod login;
mod moving_in;
mod site;
mod upgrade;

use crate::cluster::Cluster;

/// The standard error of a command that must fail.
pub(crate) fn failure(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.run(arguments);
    assert!(!output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn applications_are_imported() {
    let Some(cluster) = crate::workloads::cluster("applications_are_imported", 1, 1) else { return };
    std::thread::scope(|scope| {
        scope.spawn(|| import::a_compose_file_runs(&cluster));
        scope.spawn(|| import::a_cluster_is_copied_with_its_owners(&cluster));
        scope.spawn(|| moving_in::volumes_get_the_files_of_the_image_and_of_copies(&cluster));
    });
}

#[test]
fn a_project_moves_in_with_its_data() {
    let Some(cluster) = crate::workloads::cluster("a_project_moves_in_with_its_data", 1, 2) else { return };
    moving_in::a_shop_keeps_its_rows(&cluster);
    moving_in::no_pod_starts_after_an_interrupted_copy(&cluster);
    moving_in::a_project_of_level_4_keeps_its_data(&cluster);
}

#[test]
fn the_upgrade_agent_is_guarded() {
    let Some(cluster) = crate::workloads::cluster("the_upgrade_agent_is_guarded", 1, 1) else { return };
    upgrade::the_agent_serves_only_current_administrators(&cluster);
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
    upgrade::replaces_every_member_under_load(&cluster);
}
