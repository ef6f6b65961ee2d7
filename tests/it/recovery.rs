//! A backup is restored on a host on which `balsa init` has already made another cluster.

use crate::cluster::wanted;
use crate::group::Group;
use testkit::{assert_contains, eventually};

fn until_ready(group: &Group) {
    eventually("the worker", || assert_contains(&group.ok(&["get", "node", "worker"]), " Ready"));
}

#[test]
fn the_worker_of_a_discarded_cluster_joins_the_restored_one() {
    if !wanted("recovery::the_worker_of_a_discarded_cluster_joins_the_restored_one") {
        return;
    }
    let lost = Group::of(&["m1"]);
    let file = lost.path("saved.backup").display().to_string();
    lost.ok(&["backup", "save", &file]);
    lost.stop("m1");

    // This name gives the worker the file that `init --worker` writes.
    let group = Group::of(&["m1"]);
    group.start_worker("worker", &["m1"]);
    until_ready(&group);
    group.stop("m1");
    group.wipe("m1");
    group.must(&["backup", "restore", &file, "--config", &group.config("m1")]);
    group.start("m1");
    group.adopt("m1");
    group.restart_worker("worker");
    until_ready(&group);
}
