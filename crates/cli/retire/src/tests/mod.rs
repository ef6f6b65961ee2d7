//! Drains and retires the first node of generated clusters. After a plan without a loss, everything must still work.

mod scenarios;
mod world;

use crate::cordon::Record;
use crate::drain::Drain;
use crate::forecast::{Fate, Forecast, Goal, Question, forecast};
use crate::snapshot::Snapshot;
use anyhow::{Result, ensure};
use generators::maintenance::{Case, Command};
use objects::{json, registry};
use std::collections::{BTreeMap, BTreeSet};
use volume_moves::Need;
use world::{Driven, NODE, World, key};

/// What a planted fault hides from the plan.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Blindness {
    IdleWorkloads,
    Sizes,
    ImageVolumes,
    OtherPods,
    Replacements,
}

fn plan(case: &Case, world: &World, fault: Option<Blindness>) -> Result<Forecast> {
    let view = world.view();
    let mut snapshot = Snapshot::of(&view);
    for pod in view.list(registry::POD, "", None) {
        match fault {
            Some(Blindness::ImageVolumes) => {
                snapshot.change(&pod.key, |pod| pod["metadata"]["annotations"] = json!({}))?
            }
            Some(Blindness::OtherPods) if pod.header.node_name.as_deref() != Some(NODE) => snapshot.remove(&pod.key)?,
            _ => {}
        }
    }
    for workload in case.workloads.iter().filter(|one| one.is_idle && fault == Some(Blindness::IdleWorkloads)) {
        snapshot.remove(&key(registry::by_kind_name(workload.kind).unwrap().id, &workload.name))?;
    }
    let measured = if fault == Some(Blindness::Sizes) { &[] } else { &case.claims[..] };
    let needs =
        measured.iter().map(|claim| (claim.name.clone(), Need { bytes: claim.gib << 30, room_bytes: None })).collect();
    let goal = match case.command {
        Command::Retire => Goal::Retire,
        command => Goal::Drain { moves_volumes: command == Command::DrainWithVolumes },
    };
    let can_replace_first = fault != Some(Blindness::Replacements);
    let to = case.to.map(|position| format!("n{position}"));
    forecast(
        &snapshot.view(),
        Question { node: NODE, goal, to: to.as_deref(), needs: &needs, can_replace_first, now: world.now },
    )
}

/// The workloads that have a ready pod, or get one when they are woken.
fn runnable(case: &Case, world: &World) -> BTreeSet<String> {
    let mut runnable = BTreeSet::from_iter(world.n_ready().into_keys());
    for workload in case.workloads.iter().filter(|workload| workload.is_idle) {
        let mut trial = world.fork();
        trial.start(&generators::maintenance::Workload { replicas: 1, ..workload.clone() }, true);
        trial.settle();
        runnable.extend(trial.n_ready().contains_key(&workload.name).then(|| workload.name.clone()));
    }
    runnable
}

/// The UIDs of the pods whose `emptyDir` has data.
fn keepers(world: &World) -> BTreeSet<String> {
    let view = world.view();
    let pods = view.list(registry::POD, "", None).filter(|pod| pod.header.ready);
    let pods = pods.filter(|pod| pod.header.controller().is_some_and(|owner| owner.kind != "Job"));
    pods.filter(|pod| objects::node_failure::holds_image_volume(pod.view()))
        .map(|pod| pod.header.uid.to_string())
        .collect()
}

fn check_disks(case: &Case, world: &World) -> Result<()> {
    let mut arrived: BTreeMap<String, u64> = BTreeMap::new();
    for claim in case.claims.iter().filter(|claim| claim.node == 0) {
        *arrived.entry(world.node_of_claim(&claim.name)).or_default() += claim.gib;
    }
    ensure!(case.command == Command::Drain || !arrived.contains_key(NODE), "a volume has stayed");
    ensure!(case.to.is_none_or(|to| arrived.keys().all(|node| *node == format!("n{to}"))), "--to was not followed");
    for (position, node) in case.nodes.iter().enumerate() {
        ensure!(
            arrived.get(&format!("n{position}")).is_none_or(|gib| *gib <= node.disk_gib),
            "n{position} is overfull"
        );
    }
    Ok(())
}

fn check_places(forecast: &Forecast, before: &World, after: &World) -> Result<()> {
    let places = |world: &World| {
        let view = world.view();
        let pods = view.list(registry::POD, "", None).filter(|pod| pod.header.ready);
        let place = |pod: &objects::Record| {
            (pod.header.labels.get("app").unwrap().to_string(), pod.header.node_name.as_deref().unwrap().to_string())
        };
        BTreeMap::from_iter(pods.map(|pod| (pod.header.uid.to_string(), place(pod))))
    };
    let earlier = places(before);
    let mut new =
        Vec::from_iter(places(after).into_iter().filter(|(uid, _)| !earlier.contains_key(uid)).map(|(_, place)| place));
    for pod in &forecast.pods {
        if let Fate::FollowsVolume { to } | Fate::ReplacedFirst { to } | Fate::Evicted { to: Some(to) } = &pod.fate {
            let position = new.iter().position(|(app, node)| *app == earlier[&pod.uid].0 && node == to);
            ensure!(position.is_some(), "the replacement of {} is not on {to}: {new:?}", pod.name);
            new.remove(position.unwrap());
        }
    }
    Ok(())
}

/// Returns whether the plan was carried out.
fn check(seed: u64, fault: Option<Blindness>) -> Result<bool> {
    let case = Case::of(seed);
    let mut world = World::of(&case);
    let before = world.fork();
    let forecast = plan(&case, &world, fault)?;
    if !forecast.blockers.is_empty() || !forecast.losses.is_empty() {
        return Ok(false);
    }
    let node = key(registry::NODE, NODE);
    let object = world.get(&node).unwrap();
    world.merge(&node, &Record::new(&object, Vec::new()).start(&object));
    world.ends_jobs = true;
    let driven = Driven::new(world);
    Drain { cluster: &driven, node: NODE, interrupts_jobs: false }.run(&forecast)?;
    let mut world = driven.world.into_inner();
    world.settle();
    check_places(&forecast, &before, &world)?;
    for workload in case.workloads.iter().filter(|one| one.kind == "Deployment" && one.claims.is_empty()) {
        ensure!(!world.interrupted.contains(&workload.name), "{} was interrupted", workload.name);
    }
    world.ends_jobs = false;
    if case.command == Command::Retire {
        world.view().pods_of_node(NODE).for_each(|pod| world.remove(&pod.key));
        world.remove(&node);
    } else {
        world.merge(&node, &Record::of(&world.get(&node).unwrap())?.unwrap().reopen());
    }
    world.settle();
    check_disks(&case, &world)?;
    ensure!(keepers(&world).is_superset(&keepers(&before)), "the data in an emptyDir is lost");
    let is_finite = |name: &str| case.workloads.iter().any(|one| one.name == name && one.kind == "Job" && !one.is_idle);
    let n_ready = world.n_ready();
    for (name, n_before) in before.n_ready().iter().filter(|(name, _)| !is_finite(name)) {
        ensure!(n_ready.get(name) >= Some(n_before), "{name} has lost a replica");
    }
    let now_runnable = runnable(&case, &world);
    // The Jobs would also have finished without the command, and an idle workload can need the pod of one.
    let mut untouched = before.fork();
    untouched.ends_jobs = true;
    untouched.settle();
    untouched.ends_jobs = false;
    let could_run = &runnable(&case, &before) & &runnable(&case, &untouched);
    let lost = could_run.into_iter().find(|name| !is_finite(name) && !now_runnable.contains(name));
    ensure!(lost.is_none(), "{lost:?} can no longer run");
    Ok(true)
}

fn check_all(seeds: std::ops::Range<u64>) {
    let n_cases = seeds.end - seeds.start;
    let mut n_performed = 0;
    let mut failures = Vec::new();
    for seed in seeds {
        match check(seed, None) {
            Ok(is_performed) => n_performed += u64::from(is_performed),
            Err(error) => failures.push((seed, format!("{error:#}"))),
        }
    }
    if let Some((seed, _)) = failures.first() {
        let case = Case::of(*seed);
        panic!("{failures:#?}\n{case:?}\n{:#?}", plan(&case, &World::of(&case), None));
    }
    println!("{n_performed} of {n_cases} plans were carried out, and the others were rejected");
    assert!(n_performed * 3 > n_cases, "only {n_performed} plans were carried out");
}

#[test]
fn a_plan_without_a_loss_loses_nothing() {
    check_all(0..100);
}

#[test]
fn pods_that_wait_for_a_node_are_part_of_the_plan() {
    // They take the place of a replacement, or keep a budget from allowing a move.
    for seed in [1_798_923_626, 1_798_924_223, 1_798_924_792, 1_798_925_759] {
        check(seed, None).unwrap();
    }
}

#[test]
fn a_pod_is_evicted_without_a_node_only_if_it_fits_after_the_resume() {
    assert!(!check(1_798_924_241, None).unwrap());
}

#[test]
fn fresh_seeds_of_plans_lose_nothing() {
    let first = testkit::seed();
    check_all(first..first + 5_000);
}

#[test]
fn planted_faults_are_found() {
    use Blindness::*;
    for fault in [IdleWorkloads, Sizes, ImageVolumes, OtherPods, Replacements] {
        assert!((0..300).any(|seed| check(seed, Some(fault)).is_err()), "{fault:?}");
    }
}
