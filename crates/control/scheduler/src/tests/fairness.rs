//! One namespace's pods do not delay those of another.

use super::World;
use crate::{Decision, Model, ROUND_BUDGET, place, place_metered};
use objects::json;
use std::time::Duration;

#[test]
fn many_affinity_terms_with_one_topology_key_make_one_rule() {
    let term = |i| {
        let selector = json!({"matchExpressions": [{"key": format!("k{i}"), "operator": "DoesNotExist"}]});
        json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": selector})
    };
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": Vec::from_iter((0..6_000).map(term))});
    let mut model = World::of(&format!("node a\n pod p :: {}", json!({"affinity": {"podAffinity": required}}))).model();
    let pod = model.pod(&objects::Key::new(objects::registry::POD, "default", "p")).unwrap();
    assert_eq!(
        model.consider(&pod, |model, terms, pass| crate::relations::Rules::of(model, &pod, terms, pass).len()),
        1
    );
    assert!(matches!(place(&mut model, 1)[..], [Decision::Bind { .. }]));
}

/// The pods that each round binds, until none waits. A pod of the namespace `costly` takes a whole round.
fn rounds(model: &mut Model, n_max: usize) -> Vec<String> {
    let cost_of = |key: &objects::Key| if key.namespace == "costly" { ROUND_BUDGET } else { Duration::from_micros(50) };
    let name = |decision: Decision| match decision {
        Decision::Bind { pod, .. } => pod.name.to_string(),
        other => panic!("{other:?}"),
    };
    let mut rounds = Vec::new();
    while model.has_work() {
        rounds.push(Vec::from_iter(place_metered(model, n_max, cost_of).into_iter().map(name)).join(" "));
    }
    rounds
}

#[test]
fn namespaces_take_turns_within_a_priority() {
    let world = World::of("node n\n pod x/a at=1\n pod x/b at=2\n pod x/c at=3\n pod x/d at=4\n pod y/e at=5");
    assert_eq!(rounds(&mut world.model(), 2), ["a e", "b c", "d"]);
}

#[test]
fn a_higher_priority_goes_first_in_any_namespace() {
    let world = World::of("node n\n pod x/a priority=1\n pod x/b priority=1\n pod x/c priority=1\n pod y/d");
    assert_eq!(rounds(&mut world.model(), 2), ["a b", "c d"]);
}

#[test]
fn expensive_pods_wait_for_other_namespaces_and_are_still_placed() {
    let world =
        World::of("node n\n pod costly/a priority=1\n pod costly/b priority=1\n pod costly/c priority=1\n pod y/d");
    assert_eq!(rounds(&mut world.model(), 128), ["a", "d", "b", "c"]);
}

#[test]
fn a_round_ends_when_its_time_is_spent() {
    let mut model = World::of("node n\n pod x/a\n pod y/b\n pod z/c").model();
    assert_eq!(place_metered(&mut model, 128, |_| crate::ROUND_TIME / 2).len(), 2);
    assert_eq!(place(&mut model, 128).len(), 1);
}
