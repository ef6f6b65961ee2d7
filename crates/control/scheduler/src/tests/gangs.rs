//! All or nothing.

use super::World;
use objects::{Timestamp, ValueExt, json, registry};

#[test]
fn a_gang_waits_for_its_members_and_holds_no_room() {
    let mut world = World::of("node a\n node b\n pod g1 cpu=3 gang=g:2");
    let mut model = world.model();
    assert_eq!(world.round(&mut model), "g1: gang g needs 2 pods, but only 1 exist\n");
    world.read("pod other cpu=3");
    assert_eq!(world.round(&mut model), "other -> a\n");
    world.read("pod g2 cpu=3 gang=g:2");
    assert!(
        world
            .round(&mut model)
            .starts_with("g1: gang g needs 2 pods, but only 1 fit: 0/2 nodes are available: 2 Insufficient cpu.\ng2: ")
    );
    assert_eq!(world.round(&mut model), "");
    world.remove_pod("other");
    assert_eq!(world.round(&mut model), "g1 -> a & g2 -> b\n");
}

#[test]
fn of_two_interleaved_gangs_one_runs() {
    let world = World::of(
        "node a\n node b\n pod g1 at=1 cpu=3 gang=g:2\n pod h1 at=2 cpu=3 gang=h:2\n pod h2 at=3 cpu=3 gang=h:2\n pod g2 at=4 cpu=3 gang=g:2",
    );
    assert!(world.round(&mut world.model()).starts_with("g1 -> a & g2 -> b\nh1: gang h needs 2 pods, but only 0 fit"));
}

#[test]
fn a_replacement_joins_alone_and_the_time_out_counts_from_the_oldest_member() {
    let mut world =
        World::of("node a\n pod g1 on a gang=g:2\n pod g2 gang=g:2\n pod h1 at=10 gang=h:3\n pod h2 at=20 gang=h:3");
    world.change_pod("h2", |pod| {
        drop(pod.object("metadata.annotations").insert(objects::scheduling::GANG_TIMEOUT.into(), "1m".into()))
    });
    let mut model = world.model();
    assert!(world.round(&mut model).starts_with("g2 -> a\n"));
    assert_eq!(
        model.gang_deadlines().into_iter().map(|(pod, at)| (pod.name, at)).collect::<Vec<_>>(),
        [("h2".into(), Timestamp(70_000))]
    );
}

#[test]
fn a_member_with_one_choice_is_tried_first() {
    let mut world = World::of("node a\n node b\n pod g1 cpu=3 gang=g:2\n pod g2 cpu=2 gang=g:2");
    world.change_pod("g2", |pod| pod.set("spec.nodeSelector", objects::json!({"kubernetes.io/hostname": "a"})));
    assert_eq!(world.round(&mut world.model()), "g2 -> a & g1 -> b\n");
}

#[test]
fn a_member_that_has_succeeded_counts_for_its_own_job() {
    for (job, expected) in [("j", "g2 -> a\n"), ("other", "g2: gang g needs 2 pods, but only 1 exist\n")] {
        let mut world = World::of("node a\n pod g1 on a gang=g:2\n pod g2 gang=g:2");
        let owners = |uid: &str| objects::json!([{"apiVersion": "batch/v1", "kind": "Job", "name": uid, "uid": uid, "controller": true}]);
        world.change_pod("g1", |pod| {
            pod.set("status.phase", "Succeeded");
            pod.set("metadata.ownerReferences", owners("j"));
        });
        world.change_pod("g2", |pod| pod.set("metadata.ownerReferences", owners(job)));
        assert_eq!(world.round(&mut world.model()), expected);
    }
}

#[test]
fn a_deleted_member_that_had_succeeded_still_counts() {
    let mut world = World::of("node a\n pod g2 gang=g:2");
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": "j", "controller": true});
    world.change_pod("g2", |pod| pod.set("metadata.ownerReferences", json!([owner])));
    let mut model = world.model();
    assert_eq!(world.round(&mut model), "g2: gang g needs 2 pods, but only 1 exist\n");
    let template = json!({"metadata": {"labels": {objects::scheduling::GANG: "g"}}});
    let metadata = json!({"name": "j", "namespace": "default", "uid": "j"});
    world.put(registry::JOB, json!({"metadata": metadata, "spec": {"template": template}, "status": {"succeeded": 1}}));
    assert_eq!(world.round(&mut model), "g2 -> a\n");
}
