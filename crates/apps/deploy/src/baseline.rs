//! What a failed release returns to. Pure.
//!
//! That is the last release that succeeded, apart from each service whose newer version has run on its volume. The newer
//! version can have converted the data, which the older one would then misread.

use crate::hosts::Remembered;
use crate::kind::Kind;
use crate::merge;
use crate::object::{self, LiveState, REMOVED_KINDS, has_condition, is_job, is_workload, kind, name, version};
use crate::plan::is_imported;
use crate::release::{Action, History, ReleaseSpec};
use crate::render::DesiredState;
use crate::variables;
use compose::release::{SERVICE, VERSION};
use objects::views::{ContainerStatus, Object, Pod, Service, Workload};
use objects::{Value, ValueExt};
use std::collections::BTreeSet;

/// A container with one of these reasons has not started, and is not about to.
const BLOCKED: [&str; 7] = [
    "ErrImagePull",
    "ImagePullBackOff",
    "ErrImageNeverPull",
    "InvalidImageName",
    "CreateContainerConfigError",
    "CreateContainerError",
    "RunContainerError",
];

#[derive(Clone)]
pub(crate) struct RollbackTarget {
    pub(crate) contents: ReleaseSpec,
    /// The recorded release that it is based on. `None` for objects that no release has.
    pub(crate) number: Option<u32>,
    /// The workloads that keep their newer versions.
    pub(crate) held: Vec<String>,
}

fn may_have_run(status: ContainerStatus) -> bool {
    let exits = [status.state().terminated(), status.last_state().terminated()];
    let mut reasons = exits.iter().filter(|exit| exit.is_set()).map(|exit| exit.reason()).peekable();
    if status.state().running().is_set() {
        return true;
    }
    if reasons.peek().is_some() {
        reasons.any(|reason| reason != "StartError")
    } else {
        !BLOCKED.contains(&status.state().waiting().reason())
    }
}

/// A pod that is starting on its node counts, because it can run at any moment.
fn has_run(workload: &Value, live: LiveState) -> bool {
    live.pods(name(workload)).filter(|pod| pod.annotation(VERSION) == version(workload)).any(|pod| {
        let statuses = Pod::of(pod).status().container_statuses();
        !Pod::of(pod).spec().node_name().is_empty() && (statuses.is_empty() || statuses.iter().any(may_have_run))
    })
}

/// Whether one of its pods is available or has succeeded. A scheduled service needs none.
pub(crate) fn works(workload: &Value) -> bool {
    let status = Workload::of(workload).status();
    let counts = [status.available_replicas(), status.number_available(), status.ready(), status.succeeded()];
    object::is_task(workload) || counts.iter().flatten().any(|n| *n > 0)
}

/// The Jobs that are running, and whose completion no service waits for.
pub(crate) fn lasting_jobs(contents: &ReleaseSpec, live: LiveState) -> BTreeSet<String> {
    let is_running = |job: &&Value| {
        !has_condition(job, "Complete") && !has_condition(job, "Failed") && !contents.is_awaited(name(job))
    };
    let jobs = contents.workloads().filter(|one| is_job(one)).filter_map(|job| live.counterpart(job));
    jobs.filter(is_running).map(|job| name(job).into()).collect()
}

/// The live workload that has replaced `old` and has run on its data.
fn successor<'a>(old: &Value, contents: &ReleaseSpec, live: LiveState<'a>) -> Option<&'a Value> {
    let is_one_off = |workload: &Value| is_job(workload) && !contents.lasting_jobs.contains(name(workload));
    if !object::writes_data(old)
        || is_one_off(old)
        || live.counterpart(old).is_some_and(|present| version(present) == version(old))
    {
        return None;
    }
    let replaces = |new: &&Value| {
        let is_renamed = live.workload(name(old)).is_none_or(|present| !object::share_data(old, present))
            && contents.workload(name(new)).is_none()
            && (is_job(old) || !is_job(new));
        name(new) == name(old) || is_renamed
    };
    live.own(&object::WORKLOADS)
        .filter(replaces)
        .find(|new| object::stops_first(new) && object::share_data(old, new) && has_run(new, live))
}

/// The old Services reach the new pods, whose name can differ.
fn replace(contents: &mut ReleaseSpec, old: &Value, new: &Value, live: LiveState) {
    contents.objects.retain(|object| !object::is_same(object, old));
    for service in contents.objects.iter_mut().filter(|object| kind(object) == Kind::Service) {
        if Service::of(service).spec().selector().get(compose::NAME) == Some(name(old)) {
            Service::edit(service).spec().selector().insert(compose::NAME, name(new));
            Object::edit(service)
                .metadata()
                .annotations()
                .insert(SERVICE, new.annotation(SERVICE).unwrap_or(name(new)));
        }
    }
    let own_name = live
        .get(Kind::Service, name(new))
        .filter(|service| contents.objects.iter().all(|other| !object::is_same(other, service)));
    contents.objects.extend(own_name.into_iter().chain([new]).map(merge::applied));
    contents.lasting_jobs.extend(is_job(new).then(|| name(new).to_string()));
}

/// The next deploy must not return a held service to its old image or variables.
fn keep_settings(contents: &mut ReleaseSpec, held: &Value, newer: &ReleaseSpec) {
    let is_own = |service: &String| compose::label(service) == name(held);
    contents.images.extend(newer.images.clone().into_iter().filter(|(service, _)| is_own(service)));
    contents.variables.services.remove(name(held));
    contents
        .variables
        .services
        .extend(newer.variables.services.clone().into_iter().filter(|(service, _)| is_own(service)));
    if variables::gets_shared(held) {
        contents.variables.shared.clone_from(&newer.variables.shared);
    }
    let interpolated = newer.variables.shared.clone().into_iter().filter(|(name, _)| newer.interpolated.contains(name));
    contents.variables.shared.extend(interpolated);
}

impl RollbackTarget {
    /// `contents`, with the stateful services that have moved on since, to the release `newer`. Those in `harmless` have left
    /// their volumes unchanged.
    pub(crate) fn of(
        number: Option<u32>,
        contents: &ReleaseSpec,
        newer: &ReleaseSpec,
        live: LiveState,
        harmless: &BTreeSet<String>,
    ) -> RollbackTarget {
        let mut baseline = RollbackTarget { contents: contents.clone(), number, held: Vec::new() };
        for old in contents.workloads() {
            if let Some(new) = successor(old, contents, live)
                && !harmless.contains(name(new))
                && !baseline.held.iter().any(|held| held == name(new))
            {
                replace(&mut baseline.contents, old, new, live);
                keep_settings(&mut baseline.contents, new, newer);
                baseline.held.push(name(new).into());
            }
        }
        if !baseline.held.is_empty() {
            // The live policies admit both versions.
            let names = BTreeSet::from_iter(baseline.contents.workloads().map(|one| name(one).to_string()));
            let policies =
                Vec::from_iter(live.own(&[Kind::NetworkPolicy]).filter(|policy| names.contains(name(policy))));
            let is_replaced = |object: &Value| {
                !names.contains(name(object)) || policies.iter().any(|policy| name(policy) == name(object))
            };
            baseline.contents.objects.retain(|object| kind(object) != Kind::NetworkPolicy || !is_replaced(object));
            baseline.contents.objects.extend(policies.into_iter().map(merge::applied));
        }
        compose::colocation::unpin(&mut baseline.contents.objects);
        baseline
    }

    /// For a project without a release that has succeeded. A first deploy that has not worked is nothing to return to.
    fn adopted(history: &History, wanted: &DesiredState, live: LiveState) -> Option<RollbackTarget> {
        let is_taken = |object: &Value| {
            let has_name = |other: &Value| {
                object::is_same(other, object)
                    || (is_workload(other) && is_workload(object) && name(other) == name(object))
            };
            let is_published =
                name(object).strip_suffix("-published").is_some_and(|name| wanted.contents.workload(name).is_some());
            is_published
                || wanted.contents.objects.iter().any(has_name)
                || wanted.proxies.iter().any(|proxy| name(object).trim_end_matches("-published") == proxy)
        };
        let present = live.all(&REMOVED_KINDS);
        let present =
            Vec::from_iter(present.filter(|object| live.is_own(object) || (is_imported(object) && is_taken(object))));
        let workloads = Vec::from_iter(present.iter().filter(|object| is_workload(object)));
        if workloads.is_empty() || !(history.0.is_empty() || workloads.iter().all(|workload| works(workload))) {
            return None;
        }
        let earlier = history.intended().map(|release| release.contents.clone()).unwrap_or_default();
        let hosts = present.iter().filter_map(|object| Remembered::of(object)).collect();
        let mut contents = ReleaseSpec { objects: present.into_iter().map(merge::applied).collect(), hosts, ..earlier };
        for object in &mut contents.objects {
            Object::edit(object).metadata().annotations().insert(object::PROJECT, live.project);
        }
        compose::colocation::unpin(&mut contents.objects);
        contents.dependencies.clone_from(&wanted.contents.dependencies);
        contents.lasting_jobs = lasting_jobs(&contents, live);
        Some(RollbackTarget { contents, number: None, held: Vec::new() })
    }

    /// Before a release. `None` if a failure leaves the release as it is.
    pub(crate) fn before(history: &History, wanted: &DesiredState, live: LiveState) -> Option<RollbackTarget> {
        match history.succeeded().next() {
            Some(last) => Some(RollbackTarget::of(
                Some(last.number),
                &last.contents,
                &history.intended().unwrap_or(last).contents,
                live,
                &BTreeSet::new(),
            )),
            None => RollbackTarget::adopted(history, wanted, live),
        }
    }

    /// `None` if it equals a recorded release.
    pub(crate) fn action(&self) -> Option<Action> {
        match self.number {
            None => Some(Action::Adopted),
            Some(number) if !self.held.is_empty() => Some(Action::Mixed(number)),
            Some(_) => None,
        }
    }
}

/// The Jobs of `contents` that a rollback starts: those that were running in `before`, or that a failed release has replaced.
pub(crate) fn restorable_jobs(contents: &ReleaseSpec, before: LiveState) -> BTreeSet<String> {
    let has_ended =
        |job: &Value| has_condition(job, "Complete") || (has_condition(job, "Failed") && object::runs_once(job));
    let was_running = |name: &&String| before.workload(name).is_some_and(|present| !has_ended(present));
    contents.lasting_jobs.iter().filter(was_running).cloned().collect()
}

/// The one-off services of other releases that have run, and whose effects a return to `contents` does not undo.
pub(crate) fn migrations(contents: &ReleaseSpec, live: LiveState) -> Vec<String> {
    let is_other = |job: &&Value| contents.workload(name(job)).is_none_or(|own| version(own) != version(job));
    let describe = |job: &Value| {
        let is_complete = has_condition(job, "Complete");
        let state = if is_complete { "has already run" } else { "had already started" };
        let is_one_off = is_complete || !contents.lasting_jobs.contains(name(job));
        (is_one_off && (is_complete || has_run(job, live)))
            .then(|| format!("{} {state}, and the rollback does not undo its changes.", name(job)))
    };
    live.own(&[Kind::Job]).filter(is_other).filter_map(describe).collect()
}
