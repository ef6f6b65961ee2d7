//! Rejects the changes of a plan that the user did not ask for, and names the flag that allows each. Pure.

use crate::args::Allowed;
use crate::hosts;
use crate::kind::Kind;
use crate::object::{self, FILE, LiveState, is_workload, kind, name, subject};
use crate::origin::{Origin, Relation};
use crate::plan::Plan;
use crate::release::{History, ReleaseSpec};
use crate::render::DesiredState;
use compose::images::is_scratch;
use inventory::pods;
use objects::compose::DECLARED_VOLUMES;
use objects::node_failure::HOLDS_IMAGE_VOLUME;
use objects::views::Pod;
use objects::{Value, ValueExt};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Data of a pod's `VOLUME` that is in no claim, and is lost with the pod.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UnkeptData {
    At(PathBuf),
    /// The pod's worker reports such data, and no release has inspected its image.
    Somewhere,
}

pub(crate) fn unkept_data(pod: &Value, contents: &ReleaseSpec, live: LiveState) -> Option<UnkeptData> {
    if pod.annotation(DECLARED_VOLUMES).is_none() || pods::has_finished(pod) || object::is_deleted(pod) {
        return None;
    }
    let spec = Pod::of(pod).spec();
    let history = History::of(live).unwrap_or_default();
    let own_image = history.image(object::image(pod));
    let is_inspected = spec.containers().iter().any(|container| container.image().contains('@'))
        || pod.annotation(compose::images::IMAGE_ID).is_some();
    // For a pod of Balsa 0.5, the new image stands for the old one.
    let image = if is_inspected { own_image } else { contents.image(pod.label(compose::NAME).unwrap_or_default()) };
    let mounted = BTreeSet::from_iter(
        pods::containers(spec).flat_map(|one| one.volume_mounts()).map(|mount| Path::new(mount.mount_path())),
    );
    let declared = image.into_iter().flat_map(|image| image.settings.volumes()).map(|path| Path::new("/").join(path));
    let unmounted = Vec::from_iter(declared.filter(|path| !mounted.contains(path.as_path())));
    if unmounted.is_empty() && object::has_condition(pod, HOLDS_IMAGE_VOLUME) {
        return Some(UnkeptData::Somewhere);
    }
    unmounted.into_iter().filter(|path| !is_scratch(path)).min().map(UnkeptData::At)
}

/// Why replacing the pods of a workload would erase data.
pub(crate) fn lost_data(workload: &str, contents: &ReleaseSpec, live: LiveState) -> Option<String> {
    let path = match live.pods(workload).filter_map(|pod| unkept_data(pod, contents, live)).min()? {
        UnkeptData::At(path) => cli_support::text::quote(&path.to_string_lossy()),
        UnkeptData::Somewhere => {
            return Some(format!(
                "{workload}: its data in a VOLUME of its image is in no volume of the project, and would be erased with its pod. \
                 Save it, and pass --erase-data"
            ));
        }
    };
    Some(format!(
        "{workload}: its data in {path} is in no volume of the project, and would be erased with its pod. Save it, for example with \
         `balsa app exec {workload} -- tar -C {path} -cf - . > {workload}.tar`, and pass --erase-data"
    ))
}

/// Only a deploy inspects images. Until the first one, the `VOLUME` of a project from Balsa 0.5 is unknown.
pub(crate) fn uninspected(history: &History, live: LiveState) -> Option<String> {
    if !history.0.is_empty() {
        return None;
    }
    let mut workloads = live.own(&object::WORKLOADS);
    let stock = workloads.find(|workload| !objects::images::is_built_in(object::image(workload)))?;
    Some(format!(
        "{} can have data that is in no volume of the project; run `balsa deploy` once, which checks that, or pass --erase-data",
        name(stock)
    ))
}

/// The replicas of a stock image get no claim for its `VOLUME`, although a single one had it.
fn unmounted_data(workload: &str, contents: &ReleaseSpec, live: LiveState) -> Option<String> {
    let (old, new) = (pods::spec(live.workload(workload)?)?, pods::spec(contents.workload(workload)?)?);
    let is_claim =
        |name: &str| old.volumes().iter().any(|one| one.name() == name && one.persistent_volume_claim().is_set());
    let is_declared = |path: &Path| {
        contents.image(workload).is_some_and(|image| image.settings.volumes().any(|one| Path::new(one) == path))
    };
    let is_mounted = |path: &Path| {
        pods::containers(new).flat_map(|one| one.volume_mounts()).any(|mount| Path::new(mount.mount_path()) == path)
    };
    let earlier = pods::containers(old).flat_map(|one| one.volume_mounts()).filter(|mount| is_claim(mount.name()));
    let path =
        earlier.map(|mount| Path::new(mount.mount_path())).find(|path| is_declared(path) && !is_mounted(path))?;
    Some(format!(
        "{workload}: it would start without its data in {}; mount a named volume there, or pass --erase-data",
        path.display()
    ))
}

/// A release of some services would record the others as they are, although an unfinished release has changed them.
pub(crate) fn unfinished(wanted: &DesiredState, history: &History, live: LiveState) -> Option<String> {
    let (open, last) = (history.intended().filter(|release| release.is_unfinished())?, history.succeeded().next()?);
    let has_changed =
        |one: &&Value| last.contents.workload(name(one)).map(object::version) != Some(object::version(one));
    let changed = live.own(&object::WORKLOADS).filter(|one| wanted.untouched.contains(name(one))).find(has_changed)?;
    Some(format!(
        "release {} is not complete, and has changed {}; deploy that too, or run `balsa app rollback`",
        open.number,
        name(changed)
    ))
}

/// For the services that stay in the project. Removing a service also removes its containers in Docker.
pub(crate) fn data(plan: &Plan, wanted: &DesiredState, live: LiveState, allowed: Allowed) -> Vec<String> {
    if allowed.erase_data {
        return Vec::new();
    }
    let written = plan.writes().filter(|write| is_workload(&write.object) && write.starts_pods());
    let written = written.filter(|write| !object::is_task(&write.object));
    let mut names = BTreeSet::from_iter(written.map(|write| name(&write.object)));
    let renamed = Vec::from_iter(names.iter().filter_map(|name| wanted.predecessors.get(*name)));
    names.extend(renamed.into_iter().map(String::as_str));
    names
        .into_iter()
        .filter_map(|name| {
            lost_data(name, &wanted.contents, live).or_else(|| unmounted_data(name, &wanted.contents, live))
        })
        .collect()
}

/// An Ingress must not lead to a service that is not deployed in this run and lacks its backend.
pub(crate) fn backends(plan: &Plan, wanted: &DesiredState) -> Vec<String> {
    let mut obstacles = Vec::new();
    for write in plan.writes().filter(|write| kind(&write.object) == Kind::Ingress) {
        let changes_route = write.changes_routes();
        for workload in
            hosts::workloads(&write.object).into_iter().filter(|name| changes_route && wanted.untouched.contains(*name))
        {
            obstacles.push(format!("{}: it leads to {workload}; deploy that service too", subject(&write.object)));
        }
    }
    obstacles
}

/// The place and the files from which a deploy comes.
pub(crate) struct Provenance<'a> {
    pub(crate) origin: &'a Origin,
    pub(crate) file: &'a str,
    pub(crate) hosts: &'a hosts::Changes,
    pub(crate) unset_variables: &'a BTreeSet<String>,
}

fn list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    Vec::from_iter(names).join(", ")
}

/// Why files from `origin` may not replace or remove the project.
pub(crate) fn foreign(history: &History, origin: &Origin) -> Option<String> {
    let (Relation::Different, other) = history.relation(origin)? else { return None };
    Some(format!(
        "the project of this name was deployed from {other}, and this is {origin}; use another --namespace or `name`, or pass --take-over"
    ))
}

/// Whether the files can be those of another project with the same name.
pub(crate) fn other_project(
    plan: &Plan,
    wanted: &DesiredState,
    source: &Provenance,
    history: &History,
    live: LiveState,
    allowed: Allowed,
) -> Option<String> {
    let present = Vec::from_iter(live.own(&object::WORKLOADS));
    let has_data = live.own(&[Kind::Claim]).next().is_some();
    if allowed.take_over || plan.is_empty() || (present.is_empty() && !has_data) {
        return None;
    }
    if let Some(why) = foreign(history, source.origin) {
        return Some(why);
    }
    let is_removed = |workload: &&Value| {
        wanted.contents.workload(name(workload)).is_none()
            && !wanted.proxies.iter().chain(wanted.predecessors.values()).any(|other| other == name(workload))
    };
    let removed = Vec::from_iter(present.iter().copied().filter(is_removed));
    let remedy = "pass --remove-orphans to delete that, or use another --namespace";
    let of_other_file = removed.iter().find_map(|one| {
        Some((
            name(one),
            one.annotation(FILE)
                .filter(|files| files.split('/').any(|file| source.file.split('/').all(|own| own != file)))?,
        ))
    });
    if let (Some((service, file)), false) = (of_other_file, allowed.remove_orphans) {
        return Some(format!(
            "{service} was deployed with the files {}, and is not in {}; {remedy}",
            list(file.split('/')),
            list(source.file.split('/'))
        ));
    }
    let place = match history.relation(source.origin) {
        Some((Relation::Same, _)) => return None,
        Some((_, other)) => other.to_string(),
        // Without a recorded origin, one common service is enough.
        None if removed.len() < present.len() => return None,
        None => "an unknown place".into(),
    };
    if !removed.is_empty() && !allowed.remove_orphans {
        let services = list(removed.iter().map(|one| name(one)));
        return Some(format!(
            "the project of this name was deployed from {place}, with {services}, which these files lack; {remedy}"
        ));
    }
    let served = Vec::from_iter(live.own(&[Kind::Ingress]).map(name));
    let names_a_served_host =
        source.hosts.added.iter().chain(&source.hosts.removed).any(|host| served.contains(&host.name.as_str()));
    if served.is_empty() || source.hosts.added.is_empty() || names_a_served_host {
        return None;
    }
    Some(format!(
        "the project of this name was deployed from {place}, and serves {}. If this is that project, also pass its --host. \
         Otherwise use another --namespace, or pass --take-over",
        list(served)
    ))
}

/// A clone without the `.env` file would give a database an empty password.
pub(crate) fn lost_variables(source: &Provenance, history: &History) -> Option<String> {
    let earlier = history.succeeded().next()?;
    let lost = Vec::from_iter(source.unset_variables.intersection(&earlier.contents.interpolated).map(String::as_str));
    Some(format!(
        "the files use {}, which release {} had and which is not set now; set it with --env or --env-file, or pass --env {}= for an empty value",
        list(lost.iter().copied()),
        earlier.number,
        lost.first()?
    ))
}
