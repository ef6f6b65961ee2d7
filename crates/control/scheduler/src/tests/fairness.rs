//! One namespace's pods do not delay those of another.

use super::World;
use crate::{Decision, place};
use objects::json;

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
