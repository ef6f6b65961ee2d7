//! Which pods the rebalancer moves.

use super::World;
use objects::{ValueExt, json};

/// The pods `w1` to `w3` of one ReplicaSet are ready on the node `a`, and have opted in.
fn moved(spec: &str, rest: &str) -> Vec<String> {
    let mut world = World::of(&format!("set s app=w\n node a disk=ssd\n {rest}"));
    for name in ["w1", "w2", "w3"] {
        world.read(&format!("pod {name} on a of=s app=w cpu=1 :: {spec}"));
        world.change_pod(name, |pod| {
            pod.set("metadata.annotations", json!({objects::scheduling::REBALANCE: "true"}));
            pod.set("status.conditions", json!([{"type": "Ready", "status": "True"}]));
        });
    }
    let mut model = world.model();
    let moves = model.moves(&world.view());
    assert!(model.sums_are_true() && model.pods_on("a").filter(|pod| pod.may_move).count() == 3);
    moves.into_iter().map(|one| format!("{}: {}", one.pod.name, one.why)).collect()
}

#[test]
fn one_pod_of_a_workload_moves_to_a_clearly_better_node() {
    let moves = moved("{}", "node b");
    assert!(moves.len() == 1 && moves[0].starts_with("w1: node b scores"), "{moves:?}");
    assert_eq!(
        moved(r#"{"nodeSelector": {"disk": "nvme"}}"#, "node b disk=nvme"),
        ["w1: node a no longer meets its requirements, and b does"]
    );
}

#[test]
fn no_pod_moves_against_a_required_rule_or_during_a_change() {
    let near = r#"{"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "w"}}}]}}}"#;
    for (spec, rest) in [
        (r#"{"nodeSelector": {"disk": "ssd"}}"#, "node b".to_string()),
        ("{}", "node b cordoned".into()),
        ("{}", format!("node b\n pod cache on a :: {near}")),
        ("{}", "node b\n pod starting of=s app=w".into()),
    ] {
        assert_eq!(moved(spec, &rest), [""; 0], "{rest}");
    }
}
