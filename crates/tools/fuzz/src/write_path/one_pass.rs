//! `Schemas::conform` agrees with the separate passes, on generated bodies of every kind.

use crate::mutate::{mutate, schema};
use crate::values::pick;
use crate::world::SEEDS;
use objects::schema::{Findings, schemas};
use objects::{Value, json};
use stdx::Rng;

fn drop_nulls(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.retain(|_, field| !field.is_null());
    }
    children(value).into_iter().for_each(drop_nulls);
}

fn children(value: &mut Value) -> Vec<&mut Value> {
    match value {
        Value::Object(fields) => fields.values_mut().collect(),
        Value::Array(items) => items.iter_mut().collect(),
        _ => Vec::new(),
    }
}

/// Replaces one part with a null, a zero value, or a value of another type.
fn damage(value: &mut Value, rng: &mut Rng) {
    let mut parts = children(value);
    if parts.is_empty() || rng.chance(1, 5) {
        *value = pick(rng, &[Value::Null, json!(""), json!(0), json!(false), json!([]), json!({}), json!({"x": null})])
            .clone();
    } else {
        damage(parts.swap_remove(rng.below(parts.len() as u64) as usize), rng);
    }
}

fn separate_passes(name: &str, mut body: Value) -> (Findings, Value) {
    let findings = schemas().check(name, &body);
    schemas().fill_null_entries(name, &mut body);
    drop_nulls(&mut body);
    schemas().normalize(name, &mut body);
    (findings, body)
}

#[test]
fn one_pass_gives_the_results_of_the_separate_passes() {
    let mut n_conforming = 0;
    for seed in 0..3_000 {
        let rng = &mut Rng::new(seed);
        let (served, mut body) = pick(rng, &SEEDS).clone();
        (0..rng.below(6)).for_each(|_| mutate(&mut body, schema(served.schema), rng));
        (0..rng.below(2)).for_each(|_| damage(&mut body, rng));
        let expected = separate_passes(served.schema, body.clone());
        let conforms = schemas().conform(served.schema, &mut body);
        let found = if conforms { (Findings::default(), body) } else { separate_passes(served.schema, body) };
        assert_eq!(found, expected, "seed {seed}");
        n_conforming += u32::from(conforms);
    }
    assert!((600..2_700).contains(&n_conforming), "{n_conforming}");
}
