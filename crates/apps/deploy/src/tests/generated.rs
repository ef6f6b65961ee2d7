//! The sequences of `generators::edits`, on the plan alone.

use super::world::World;
use crate::kind::Kind;
use crate::object::{self, kind};
use crate::plan::{Effect, Plan, Step, Write};
use generators::edits::{Sequence, Setting};
use std::panic::{AssertUnwindSafe, catch_unwind};

const N_STEPS: usize = 12;

fn run(seed: u64, tamper: fn(&mut Plan)) -> Result<(), String> {
    let setting = Setting { has_pool: seed % 2 == 1, is_docker: false };
    let mut world = World::new(setting.has_pool);
    let mut sequence = Sequence::start(seed, setting, &mut world)?;
    world.tamper = tamper;
    let steps = catch_unwind(AssertUnwindSafe(|| (0..N_STEPS).try_for_each(|_| sequence.step(&mut world))));
    steps.unwrap_or_else(|_| Err(sequence.log.join("\n")))
}

fn check(seeds: impl Iterator<Item = u64>) {
    let mut failures = Vec::from_iter(seeds.filter_map(|seed| run(seed, |_| {}).err()));
    failures.sort_by_key(String::len);
    assert!(
        failures.is_empty(),
        "{} failed. The shortest:\n\n{}",
        failures.len(),
        failures[..failures.len().min(8)].join("\n\n")
    );
}

#[test]
fn a_sample_of_sequences_leaves_no_project_worse() {
    check(0..8);
}

#[test]
fn more_sequences_leave_no_project_worse() {
    check(8..22);
}

/// `BALSA_SEED` repeats a run, and `BALSA_SEQUENCES` sets its length.
#[test]
fn fresh_seeds_leave_no_project_worse() {
    let first = testkit::seed();
    check((first..).take(std::env::var("BALSA_SEQUENCES").map_or(500, |n| n.parse().unwrap())));
}

#[test]
fn planted_faults_are_found() {
    type Fault = (&'static str, fn(&mut Plan));
    let faults: [Fault; 5] = [
        ("no step waits", |plan| plan.steps.retain(|step| !matches!(step, Step::Wait(..)))),
        ("removals come first", |plan| plan.steps.sort_by_key(|step| !matches!(step, Step::Delete(_)))),
        ("policies admit only the new version", |plan| {
            plan.steps
                .sort_by_key(|step| !matches!(step, Step::Write(write) if kind(&write.object) == Kind::NetworkPolicy));
        }),
        ("a stopped service is not started", |plan| {
            let scales =
                |effect: &Effect| matches!(effect, Effect::Update(diff) if diff.touches(&["spec", "replicas"]));
            plan.steps.retain(|step| !matches!(step, Step::Write(write) if scales(&write.effect)));
        }),
        ("an update takes a new claim", |plan| {
            let updated = plan.writes().filter(|write| !write.is_new()).map(|write| write.object.clone());
            for workload in Vec::from_iter(updated) {
                for claim in object::claims(&workload) {
                    let metadata = objects::json!({"namespace": workload["metadata"]["namespace"], "name": claim});
                    plan.steps
                        .push(Step::Delete(objects::json!({"kind": "PersistentVolumeClaim", "metadata": metadata})));
                }
            }
        }),
    ];
    for (name, tamper) in faults {
        assert!((0..20).any(|seed| run(seed, tamper).is_err()), "not found: {name}");
    }
}

#[test]
fn planted_faults_of_tasks_shared_volumes_and_isolation_are_found() {
    type Fault = (&'static str, fn(&mut Plan));
    let faults: [Fault; 3] = [
        ("the task ", |plan| {
            plan.steps.retain(
                |step| !matches!(step, Step::Write(write) if object::is_task(&write.object) && !write.is_new()),
            );
        }),
        ("meanwhile, ", |plan| {
            for step in &mut plan.steps {
                let Step::Write(Write { object, .. }) = step else { continue };
                if kind(object) == Kind::Deployment && !object::claims(object).is_empty() {
                    object["spec"]["strategy"] = objects::json!({"type": "Recreate"});
                }
            }
        }),
        (" of blog reaches ", |plan| {
            plan.steps.retain(|step| !matches!(step, Step::Write(write) if kind(&write.object) == Kind::NetworkPolicy));
        }),
    ];
    for (symptom, tamper) in faults {
        assert!((0..60).any(|seed| run(seed, tamper).is_err_and(|why| why.contains(symptom))), "not found: {symptom}");
    }
}
