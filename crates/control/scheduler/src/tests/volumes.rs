//! The limits that volume drivers put on placement.

use super::World;
use objects::{json, registry};

/// Each pod `NAME` has a claim of 2 GiB that waits for it.
fn world(provisioner: &str, pods: &[&str]) -> World {
    let mut world = World::of("node a\nnode b");
    let class =
        json!({"metadata": {"name": "class"}, "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"});
    world.put(registry::STORAGE_CLASS, class);
    for name in pods {
        let spec = json!({"storageClassName": "class", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}});
        world.put(
            registry::PERSISTENT_VOLUME_CLAIM,
            json!({"metadata": {"name": name, "namespace": "default", "uid": name}, "spec": spec}),
        );
        world.read(&format!(
            "pod {name} :: {}",
            json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}]})
        ));
    }
    world
}

fn assert_placed(world: &World, parts: &[&str]) {
    let decisions = world.round(&mut world.model());
    assert!(parts.iter().all(|part| decisions.contains(part)), "{decisions}");
}

#[test]
fn a_pod_needs_its_driver_and_a_free_attachment() {
    let mut world = world("d", &["p", "q"]);
    world.put(
        registry::CSI_NODE,
        json!({"metadata": {"name": "b"}, "spec": {"drivers": [{"name": "d", "allocatable": {"count": 1}}]}}),
    );
    assert_placed(&world, &["p -> b", "1 node(s) do not run the CSI driver", "1 node(s) exceed max volume count"]);
}

#[test]
fn a_driver_can_keep_pods_pending_until_it_has_registered() {
    let mut world = world("d", &["p"]);
    assert_placed(&world, &["p -> "]);
    let driver = json!({"metadata": {"name": "d"}, "spec": {"preventPodSchedulingIfMissing": true}});
    world.put(registry::CSI_DRIVER, driver);
    assert_placed(&world, &["2 node(s) do not run the CSI driver"]);
}

#[test]
fn a_driver_that_tracks_capacity_needs_enough_in_the_topology() {
    let mut world = world("d", &["p"]);
    world.put(registry::CSI_DRIVER, json!({"metadata": {"name": "d"}, "spec": {"storageCapacity": true}}));
    let mut offer = |node: &str, capacity: &str| {
        let topology = json!({"matchLabels": {"kubernetes.io/hostname": node}});
        let metadata = json!({"name": node, "namespace": "default"});
        world.put(
            registry::CSI_CAPACITY,
            json!({"metadata": metadata, "storageClassName": "class", "nodeTopology": topology, "capacity": capacity}),
        );
    };
    offer("a", "1Gi");
    offer("b", "2Gi");
    assert_placed(&world, &["p -> b"]);
}

#[test]
fn sized_volumes_count_against_their_node_before_they_exist() {
    let mut world = world(objects::volumes::SIZED_DRIVER, &["p", "q"]);
    let mut node = super::node(&["b"]);
    node["status"]["capacity"] = json!({objects::volumes::SIZED_RESOURCE: "3Gi"});
    world.put(registry::NODE, node);
    assert_placed(&world, &["p -> b", "2 node(s) did not have enough free storage"]);
}

#[test]
fn a_pod_waits_while_its_volume_is_held() {
    use objects::volumes::moves::{COPYING, HELD, MOVING};
    let mut world = world("d", &["p"]);
    let claim = json!({"metadata": {"name": "p", "namespace": "default"}, "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}});
    world.put(registry::PERSISTENT_VOLUME_CLAIM, claim);
    for (mark, expected) in [(COPYING, "p -> "), (HELD, "is being moved or restored")] {
        world.put(registry::PERSISTENT_VOLUME, json!({"metadata": {"name": "v", "annotations": {MOVING: mark}}}));
        assert_placed(&world, &[expected]);
    }
}
