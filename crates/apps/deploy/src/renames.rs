//! Lets what belongs to a service follow its rename, and rejects a rename that the file does not state. Pure.
//!
//! A rename is never guessed, because the wrong service would get another's keys and data.

use crate::hosts::Remembered;
use crate::kind::Kind;
use crate::object::{self, LiveState, name};
use crate::release::ReleaseSpec;
use crate::render::DesiredState;
use compose::label;
use inventory::pods;
use objects::Value;
use objects::views::Job;
use std::collections::BTreeMap;

/// The new name of each service by its old one, both as the file writes them.
pub(crate) type Renames = BTreeMap<String, String>;

fn move_entry<T>(entries: &mut BTreeMap<String, T>, old: &str, new: &str) {
    if let Some(value) = entries.remove(old) {
        entries.entry(new.into()).or_insert(value);
    }
}

/// For what a release inherits from the previous one.
pub(crate) fn of_settings(earlier: &mut ReleaseSpec, renames: &Renames) {
    for (old, new) in renames {
        if let Some(mut variables) = earlier.variables.services.remove(&label(old)) {
            let own = earlier.variables.services.entry(label(new)).or_default();
            variables.append(own);
            *own = variables;
        }
        if earlier.workload(&label(old)).is_some() {
            move_entry(&mut earlier.former_names, &label(old), &label(new));
            earlier.former_names.entry(label(new)).or_default().insert(label(old));
        }
        move_entry(&mut earlier.health_paths, old, new);
        move_entry(&mut earlier.images, old, new);
    }
}

/// The present name of each workload that has another one in `target`, by that one.
pub(crate) fn between(current: &ReleaseSpec, target: &ReleaseSpec) -> BTreeMap<String, String> {
    let only_in = |own: &ReleaseSpec, other: &ReleaseSpec| {
        Vec::from_iter(own.workloads().map(name).filter(|name| other.workload(name).is_none()).map(String::from))
    };
    let had = |spec: &ReleaseSpec, now: &str, then: &str| {
        spec.former_names.get(now).is_some_and(|names| names.contains(then))
    };
    let leaving = only_in(current, target);
    let pair = |restored: String| {
        let present =
            leaving.iter().find(|present| had(current, present, &restored) || had(target, &restored, present))?;
        Some((restored, present.clone()))
    };
    only_in(target, current).into_iter().filter_map(pair).collect()
}

pub(crate) fn of_hosts(hosts: &mut [Remembered], renames: &Renames) {
    for host in hosts {
        let Some((old, new)) = renames.iter().find(|(old, _)| label(old) == host.workload) else { continue };
        host.workload = label(new);
        if let Some((written, backend)) = host.written.split_once('=')
            && let Some(port) = backend.strip_prefix(old.as_str())
        {
            host.written = format!("{written}={new}{port}");
        }
    }
}

fn has_variables_of_kubectl(workload: &Value) -> bool {
    object::template(workload).spec().containers().iter().any(|container| !container.env().is_empty())
}

/// What a new service would lack, if it were this one under another name.
fn belongings(old: &Value, spec: &ReleaseSpec, earlier: &ReleaseSpec, live: LiveState) -> Vec<String> {
    let variables = spec.variables.services.get(name(old)).into_iter().flat_map(BTreeMap::keys);
    let mut all = Vec::from_iter(variables.map(|variable| format!("the variable {variable}")));
    if has_variables_of_kubectl(old) {
        all.push("variables from kubectl".into());
    }
    if earlier.health_paths.keys().any(|service| label(service) == name(old)) {
        all.push("a health path".into());
    }
    let is_own = |claim: &&str| live.get(Kind::Claim, claim).is_some_and(compose::is_anonymous);
    let is_left = |claim: &&str| spec.workloads().all(|other| !object::claims(other).contains(claim));
    all.extend(
        object::claims(old).into_iter().filter(is_own).filter(is_left).map(|claim| format!("its data in {claim}")),
    );
    all
}

/// Why `old` cannot become `new`.
fn cannot_follow(old: &Value, new: &str, spec: &ReleaseSpec, live: LiveState) -> Option<String> {
    let old_name = name(old);
    let runs_once = |one: &Value| object::is_job(one) && Job::of(one).spec().backoff_limit() == Some(0);
    let is_script = spec.workload(new).is_some_and(runs_once) && !spec.is_awaited(new);
    if has_variables_of_kubectl(old) {
        Some(format!(
            "{old_name} has variables from kubectl, which a rename would lose; remove them, and store them with `balsa app env set`"
        ))
    } else if is_script && runs_once(old) && !object::has_condition(old, "Failed") {
        Some(format!(
            "{old_name} runs only once, and would run again as {new}. Keep its name, or remove x-balsa-renamed-from to run it as a new service"
        ))
    } else if object::is_task(old) && live.pods(old_name).any(|pod| !pods::has_finished(pod)) {
        Some(format!("{old_name} has an active run, which a rename would stop; deploy again when it has ended"))
    } else {
        None
    }
}

/// With `removes_orphans`, the user has confirmed that the services which have left the file are removed.
pub(crate) fn obstacles(
    wanted: &DesiredState,
    earlier: &ReleaseSpec,
    live: LiveState,
    removes_orphans: bool,
) -> Vec<String> {
    let spec = &wanted.contents;
    let is_added = |new: &&str| earlier.workload(new).is_none() && !wanted.predecessors.contains_key(*new);
    let added = Vec::from_iter(spec.workloads().map(name).filter(is_added)).join(", ");
    let mut obstacles = Vec::new();
    for old in live.own(&object::WORKLOADS).filter(|old| spec.workload(name(old)).is_none()) {
        let old_name = name(old);
        if let Some((new, _)) = wanted.predecessors.iter().find(|(_, renamed)| *renamed == old_name) {
            obstacles.extend(cannot_follow(old, new, spec, live));
            continue;
        }
        let lost = belongings(old, spec, earlier, live).join(", ");
        if !removes_orphans && !lost.is_empty() && !added.is_empty() {
            obstacles.push(format!(
                "{old_name} has left the project with {lost}, and {added} is new. If it was renamed, add \
                 `x-balsa-renamed-from: {old_name}` to the new service. Otherwise, pass --remove-orphans"
            ));
        }
    }
    obstacles
}
