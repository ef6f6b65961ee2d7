//! Victims, budgets and nominations.

use super::{World, check};
use expect_test::expect;
use objects::{json, registry};

#[test]
fn the_fewest_and_least_important_pods_go() {
    check(
        "node a\n pod a1 on a cpu=1\n pod a2 on a cpu=1\n pod a3 on a cpu=2\n node b\n pod b1 on b cpu=4 priority=1\n pod x cpu=2 priority=5",
        expect![[r#"
            x preempts ["a3"] on a
        "#]],
    );
    check(
        "node a\n pod a1 on a cpu=2\n pod a2 on a cpu=2\n node b\n pod b1 on b cpu=4\n pod x cpu=3 priority=5\n pod y cpu=3 priority=5",
        expect![[r#"
            x preempts ["b1"] on b
            y preempts ["a1", "a2"] on a
        "#]],
    );
}

#[test]
fn no_pod_goes_in_vain_or_against_the_policy() {
    for pod in ["pod x cpu=3 priority=5", "pod x cpu=2", "pod x cpu=2 priority=5 :: {\"preemptionPolicy\": \"Never\"}"]
    {
        check(
            &format!("node a\n pod low on a cpu=2\n pod high on a cpu=2 priority=9\n {pod}"),
            expect![[r#"
            x: 0/1 nodes are available: 1 Insufficient cpu.
        "#]],
        );
    }
}

#[test]
fn a_pod_in_the_way_by_port_or_anti_affinity_goes() {
    let apart = r#"{"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "x"}}}]}}}"#;
    check(
        &format!(
            "node a\n pod bystander on a\n pod port on a port=80\n pod rival on a :: {apart}\n pod x app=x port=80 priority=1"
        ),
        expect![[r#"
            x preempts ["port", "rival"] on a
        "#]],
    );
}

#[test]
fn a_budget_is_violated_only_when_nothing_else_helps() {
    let mut world = World::of(
        "node a\n pod a1 on a cpu=4 app=db\n node b\n pod b1 on b cpu=4 app=db\n node c\n pod c1 on c cpu=4 priority=1",
    );
    let budget = json!({"metadata": {"namespace": "default", "name": "db"}, "spec": {"selector": {"matchLabels": {"app": "db"}}}, "status": {"disruptionsAllowed": 1}});
    world.put(registry::POD_DISRUPTION_BUDGET, budget);
    world.read("pod x cpu=4 priority=5\n pod y cpu=4 priority=5\n pod z cpu=4 priority=5");
    assert_eq!(
        world.round(&mut world.model()),
        "x preempts [\"a1\"] on a\ny preempts [\"c1\"] on c\nz preempts [\"b1\"] on b\n"
    );
}

#[test]
fn a_nominated_pod_keeps_its_room_except_from_a_more_important_one() {
    let mut world = World::of("node a\n pod v1 on a cpu=2\n pod v2 on a cpu=2\n pod x cpu=4 priority=5");
    let mut model = world.model();
    assert_eq!(world.round(&mut model), "x preempts [\"v1\", \"v2\"] on a\n");
    world.remove_pod("v1");
    world.read("pod replacement cpu=2");
    assert_eq!(
        world.round(&mut model),
        "x preempts [] on a\nreplacement: 0/1 nodes are available: 1 Insufficient cpu.\n"
    );
    assert_eq!(world.round(&mut model), "");
    world.read("pod urgent cpu=4 priority=9");
    assert_eq!(world.round(&mut model), "urgent preempts [] on a\n");
    world.remove_pod("v2");
    assert!(world.round(&mut model).starts_with("urgent -> a\nx: 0/1 nodes"));
}
