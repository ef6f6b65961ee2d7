//! Checks that the cost of an object is proportional to its size, for every list, map and string of every kind.
//!
//! Cost is measured in allocated bytes, which are deterministic. `BALSA_GROWTH_FIELD` selects the fields whose
//! description contains it.

mod annotations;
mod fields;
mod pairs;
mod pipeline;
mod samples;

use crate::world::SEEDS;
use api::Request;
use fields::{Field, Shape};
use pipeline::{Cost, STAGES};
use samples::Sample;
use stdx::Rng;

/// Both this size and ten times it fill a doubling vector about equally.
const N: usize = 20;
/// For ten times the size, a stage may allocate this many times as much.
const GROWTH_MAX: u64 = 15;
/// A stage may allocate this many times the memory of the parsed input. Compiling a regular expression takes the most.
const INPUT_MULTIPLE_MAX: u64 = 500;
/// Every worker and every proxy may keep this many times that memory.
const KEPT_MULTIPLE_MAX: u64 = 20;
/// The first host in each of the 256 shards of the routes allocates the nodes of its maps.
const SHARDS_BYTES: u64 = 256 << 10;
/// Smaller amounts are not compared.
const NOISE_BYTES: u64 = 64 << 10;

/// Runs an input at three sizes. Returns the stages that cost too much, and the cost at the middle size.
fn measure(input: impl Fn(usize) -> Vec<Request>) -> (Vec<String>, Cost) {
    // The first run also fills caches.
    let [_, base, small, large] = [1, 1, N, 10 * N].map(|n| pipeline::run(&input(n)));
    // A rejection ends a run early, so only runs with the same outcome are compared.
    let [is_base_valid, is_small_valid, is_large_valid] = [&base, &small, &large].map(|cost| cost.rejection.is_none());
    let nothing = Cost::default();
    let base = if is_base_valid == is_large_valid { &base } else { &nothing };
    let added_input = large.input_bytes.saturating_sub(base.input_bytes);
    let mut findings = Vec::new();
    for (i, stage) in STAGES.iter().enumerate() {
        let [at_n, at_10n] = [&small, &large].map(|cost| cost.allocated[i].saturating_sub(base.allocated[i]));
        let is_kept = [pipeline::WORKER, pipeline::PROXY].contains(stage);
        let bytes_max =
            if is_kept { KEPT_MULTIPLE_MAX * added_input + SHARDS_BYTES } else { INPUT_MULTIPLE_MAX * added_input };
        if is_small_valid == is_large_valid && at_10n > GROWTH_MAX * at_n + NOISE_BYTES {
            findings.push(format!("{stage} allocates {at_n} bytes more at n, and {at_10n} at 10n"));
        } else if at_10n > bytes_max + NOISE_BYTES {
            findings.push(format!("{stage} allocates {at_10n} bytes for {added_input} bytes of input"));
        }
    }
    (findings, small)
}

/// Controllers copy a pod template without reading its strings, so those are listed only for pods.
fn all_fields() -> Vec<Field> {
    let is_copied = |field: &Field| {
        let template = field.served.kind.template;
        let spec = format!("/{}/spec/", template.replace('.', "/"));
        field.shape == Shape::Text && !template.is_empty() && field.pointer().starts_with(&spec)
    };
    let is_forbidden =
        |field: &Field| !field.served.kind.template.is_empty() && field.pointer().contains("/ephemeralContainers/");
    SEEDS
        .iter()
        .flat_map(|(served, _)| fields::of(*served))
        .filter(|field| !is_copied(field) && !is_forbidden(field))
        .collect()
}

fn check(fields: impl IntoIterator<Item = Field>) {
    let wanted = std::env::var("BALSA_GROWTH_FIELD").unwrap_or_default();
    let (mut findings, mut n_collections, mut n_valid) = (Vec::new(), 0, 0);
    for field in fields.into_iter().filter(|field| field.to_string().contains(&wanted)) {
        let sample = Sample::of(&field);
        let (found, cost) = measure(|n| sample.at(n));
        findings.extend(found.into_iter().map(|finding| format!("{field}: {finding}")));
        // Most strings have a maximum length.
        if field.shape != Shape::Text {
            n_collections += 1;
            match cost.rejection {
                Some(status) => println!("rejected: {field}: {:.200}", status.message),
                None => n_valid += 1,
            }
        }
    }
    println!("{n_valid} of {n_collections} lists and maps are valid with {N} items");
    assert!(findings.is_empty(), "{}", findings.join("\n"));
    assert!(2 * n_valid >= n_collections, "only {n_valid} of {n_collections} lists and maps are valid");
}

#[test]
fn every_served_kind_has_fields() {
    let covered: std::collections::BTreeSet<&str> = all_fields().iter().map(|field| field.served.schema).collect();
    for served in objects::registry::served().filter(|served| served.kind.read_only.is_none()) {
        assert!(covered.contains(served.schema), "{}", served.schema);
    }
}

#[test]
fn a_quadratic_cost_is_found() {
    let squared = |n: usize| {
        let data = objects::json!({"metadata": {"name": "m"}, "data": {"a": "x".repeat(10 * n * n)}});
        vec![pipeline::create(objects::registry::CONFIG_MAP, data)]
    };
    assert!(measure(squared).0[0].starts_with("decoding allocates"));
}

#[test]
fn a_sample_of_fields_costs_no_more_than_its_size() {
    let (all, mut rng) = (all_fields(), Rng::new(1));
    check((0..60).map(|_| crate::values::pick(&mut rng, &all).clone()));
}

#[test]
fn an_object_that_many_refer_to_is_not_copied_for_each() {
    let mut findings = Vec::new();
    for (name, input) in pairs::PAIRS {
        let (found, cost) = measure(input);
        assert!(cost.rejection.is_none(), "{name}: {:?}", cost.rejection);
        findings.extend(found.into_iter().map(|finding| format!("{name}: {finding}")));
    }
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}

fn check_annotations(cases: impl IntoIterator<Item = annotations::Case>) {
    let mut findings = Vec::new();
    for case in cases {
        findings.extend(measure(|n| case.at(n)).0.into_iter().map(|finding| format!("{case}: {finding}")));
    }
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}

#[test]
fn a_sample_of_annotations_is_not_copied_for_each_path() {
    let (all, mut rng) = (annotations::cases(), Rng::new(1));
    check_annotations((0..12).map(|_| *crate::values::pick(&mut rng, &all)));
}

/// Part of the long tier.
#[test]
fn all_annotations_are_not_copied_for_each_path() {
    check_annotations(annotations::cases());
}

/// Part of the long tier.
#[test]
fn all_fields_cost_no_more_than_their_size() {
    check(all_fields());
}
