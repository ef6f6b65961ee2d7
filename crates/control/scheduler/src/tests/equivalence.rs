//! The dense scheduler against the plain definition, on generated clusters under churn.

use super::World;
use crate::verdict::Explanation;
use crate::{Case, Model, filter, place};
use objects::{Key, Value, ValueExt, json, registry};
use stdx::Rng;

fn pick<'a>(rng: &mut Rng, of: &[&'a str]) -> &'a str {
    of[rng.below(of.len() as u64) as usize]
}

fn node(rng: &mut Rng) -> String {
    let zone = pick(
        rng,
        &["", "zone=0", "zone=1", "zone=2 topology.kubernetes.io/zone=2", "zone=1 topology.kubernetes.io/zone=1"],
    );
    let extra = pick(
        rng,
        &[
            "",
            "",
            "",
            "cordoned",
            "taint=k:NoSchedule",
            "taint=k:PreferNoSchedule",
            "image=i:600",
            "has=a.io/gpu:1",
            "memory=0",
        ],
    );
    format!("node n{} cpu={} pods={} {zone} {extra}", rng.below(9), 1 + rng.below(4), 3 + rng.below(8))
}

fn term(rng: &mut Rng) -> Value {
    let app = pick(rng, &["a", "b"]);
    let selector = match rng.below(6) {
        0 => {
            json!({"matchExpressions": [{"key": "app", "operator": pick(rng, &["In", "NotIn"]), "values": [app, "c", app]}]})
        }
        1 => json!({}),
        _ => json!({"matchLabels": {"app": app}}),
    };
    let mut term = json!({"topologyKey": pick(rng, &["zone", "kubernetes.io/hostname"]), "labelSelector": selector});
    if rng.chance(1, 4) {
        term["namespaceSelector"] = json!({"matchLabels": {"team": "1"}});
    }
    term
}

fn pod(rng: &mut Rng, name: &str) -> String {
    let mut spec = json!({});
    for _ in 0..rng.below(4) {
        let family = pick(rng, &["affinity.podAffinity", "affinity.podAntiAffinity"]);
        let preference = json!({"weight": 1 + rng.below(100), "podAffinityTerm": term(rng)});
        let mut spread = term(rng);
        (spread["maxSkew"], spread["minDomains"]) = (json!(1 + rng.below(2)), json!(1 + rng.below(3)));
        for (field, values) in [
            ("whenUnsatisfiable", ["DoNotSchedule", "ScheduleAnyway"]),
            ("nodeAffinityPolicy", ["Honor", "Ignore"]),
            ("nodeTaintsPolicy", ["Honor", "Ignore"]),
        ] {
            spread[field] = pick(rng, &values).into();
        }
        let zone = json!({"weight": 1 + rng.below(100), "preference": {"matchExpressions": [{"key": "zone", "operator": "In", "values": [pick(rng, &["0", "1"])]}]}});
        match rng.below(10) {
            0 | 1 => {
                super::push(&mut spec, &format!("{family}.requiredDuringSchedulingIgnoredDuringExecution"), term(rng))
            }
            2 | 3 => {
                super::push(&mut spec, &format!("{family}.preferredDuringSchedulingIgnoredDuringExecution"), preference)
            }
            4 | 5 => super::push(&mut spec, "topologySpreadConstraints", spread),
            6 => super::push(&mut spec, "affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution", zone),
            7 => spec["tolerations"] = json!([{"operator": "Exists"}]),
            8 => spec["nodeSelector"] = json!({"zone": "1"}),
            _ => spec["schedulerName"] = objects::scheduling::BIN_PACKING.into(),
        }
    }
    let on = if rng.chance(1, 3) { format!("on n{}", rng.below(9)) } else { String::new() };
    let extra = pick(rng, &["", "", "of=s", "of=s", "port=80", "wants=a.io/gpu:1", "memory=1Gi", "priority=5"]);
    format!("pod {name} {on} app={} cpu={}m {extra} :: {spec}", pick(rng, &["a", "b", "c"]), 300 * rng.below(3))
}

/// Returns whether any node fits.
fn compare(model: &mut Model, key: &Key, context: &str) -> bool {
    let pod = model.pod(key).unwrap();
    let (ranking, plain) = (model.rank(&pod), model.explain(key).unwrap());
    for report in &plain {
        let fast = ranking.score(model.columns.slots[report.node.as_str()]);
        assert_eq!(fast, report.filter.is_empty().then_some(report.total), "{context}: {pod:#?} {report:?}");
    }
    let best = ranking.best().map(|slot| model.columns.places[slot].name.to_string());
    assert_eq!(
        best.as_ref(),
        plain.first().filter(|report| report.filter.is_empty()).map(|report| &report.node),
        "{context}"
    );
    if best.is_none() {
        let (case, mut explanation) = (Case::new(model, &pod), Explanation::default());
        model.nodes().for_each(|node| explanation.add(filter::fits(&case, node).unwrap_err().1, 1));
        assert_eq!(ranking.explanation.to_string(), explanation.to_string(), "{context}");
    }
    best.is_some()
}

#[test]
fn both_schedulers_find_the_same_nodes_and_scores() {
    let mut outcomes = [0; 2];
    for seed in 0..60 {
        let (rng, mut world) = (&mut Rng::new(seed), World::of("set s app=a\n namespace other"));
        let mut model = world.model();
        (0..6).for_each(|_| world.read(&node(rng)));
        for step in 0..120 {
            let name = format!("{}/p{}", pick(rng, &["default", "default", "other"]), rng.below(12));
            let (namespace, short) = name.split_once('/').unwrap();
            let gone = if rng.chance(1, 4) {
                Key::new(registry::NODE, "", &format!("n{}", rng.below(9)))
            } else {
                Key::new(registry::POD, namespace, short)
            };
            match (rng.below(12), world.view().get(&gone)) {
                (0, _) => world.read(&node(rng)),
                (1, _) => world.read(&format!("namespace {namespace} team={}", rng.below(2))),
                (2 | 3, Some(_)) => world.remove(&gone),
                (4, Some(record)) if gone.kind == registry::POD => {
                    let mut leaving = record.value();
                    leaving.set("metadata.deletionTimestamp", "2026-01-01T00:00:00Z");
                    world.put(registry::POD, leaving);
                }
                _ => world.read(&pod(rng, &name)),
            }
            model.sync(&world.view());
            for record in world.view().list(registry::POD, "", None) {
                if model.node_of(&record.key).is_none() {
                    outcomes[usize::from(compare(&mut model, &record.key, &format!("seed {seed}, step {step}")))] += 1;
                }
            }
            if rng.chance(1, 5) {
                place(&mut model, 3);
            }
            assert!(model.sums_are_true(), "seed {seed}, step {step}");
        }
    }
    assert!(outcomes.iter().all(|n| *n > 3_000), "too few pods that fit nowhere, or somewhere: {outcomes:?}");
}
