//! Bounds the history of a project, and removes what only dropped releases needed.

use crate::apply::Executor;
use crate::images::tag;
use crate::kind::Kind;
use crate::object::{self, LiveState, name};
use crate::release::{self, Action, History, Release, ReleaseSpec};
use crate::warn;
use anyhow::Result;
use inventory::pods;
use objects::views::{ControllerRevision, Object, Workload};
use objects::{Value, json};
use oci::extension::ListedImage;
use oci::{Image, Reference};
use std::collections::BTreeSet;

/// Of those that succeeded, and of the others.
pub(crate) const RELEASES_MAX: usize = 10;

fn find<'a>(image: &Image, listed: &'a [ListedImage]) -> Option<&'a ListedImage> {
    listed.iter().find(|one| {
        let Ok(other) = one.name.parse::<Image>() else { return false };
        other.repository == image.repository
            && (other.reference == image.reference || Reference::Digest(one.digest) == image.reference)
    })
}

pub(crate) fn has_lost_layers(image: &Image, listed: &[ListedImage]) -> bool {
    find(image, listed).is_some_and(|found| found.copies == 0)
}

/// Why a rollback to these contents is impossible.
pub(crate) fn obstacle(contents: &ReleaseSpec, live: LiveState, listed: &[ListedImage]) -> Option<String> {
    let mut images =
        contents.built_in_images().into_iter().filter(|image| image.repository.namespace == live.namespace);
    if let Some(image) = images.find(|image| find(image, listed).is_none_or(|found| found.copies == 0)) {
        return Some(format!("no reachable master has its image of {}", image.repository.name));
    }
    let missing =
        contents.workloads().flat_map(object::secrets).find(|secret| live.get(Kind::Secret, secret).is_none())?;
    Some(format!("its Secret {missing} was deleted"))
}

/// The releases beyond the newest `keep` that succeeded. The current one and the numbering always stay.
pub(crate) fn surplus(history: &History, keep: usize) -> BTreeSet<u32> {
    let kept = BTreeSet::from_iter(history.succeeded().take(keep.max(1)).map(|release| release.number));
    let others = history.0.iter().rev().filter(|release| release.state != release::ReleaseState::Succeeded);
    let is_recent = |release: &&Release| kept.first().is_none_or(|oldest| release.number > *oldest);
    let recent = BTreeSet::from_iter(others.take(RELEASES_MAX).filter(is_recent).map(|release| release.number));
    history
        .0
        .iter()
        .map(|release| release.number)
        .filter(|number| !kept.contains(number) && !recent.contains(number))
        .collect()
}

/// A DaemonSet's revision, as a workload.
fn as_workload(revision: &Value) -> Value {
    let spec = ControllerRevision::of(revision).data().tree().get("spec").cloned();
    json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "spec": spec})
}

/// The project's Secrets that no workload, pod, revision or release uses.
fn unused_secrets<'a>(history: &History, live: LiveState<'a>) -> Vec<&'a Value> {
    let revisions = Vec::from_iter(live.cluster.all("ControllerRevision", live.namespace).map(as_workload));
    let recorded = history.0.iter().flat_map(|release| release.contents.workloads());
    let used = BTreeSet::from_iter(
        live.cluster.of_kinds(&pods::WORKLOADS).chain(&revisions).chain(recorded).flat_map(object::secrets),
    );
    live.own(&[Kind::Secret]).filter(|secret| !release::is_record(secret) && !used.contains(name(secret))).collect()
}

/// The ReplicaSets and ControllerRevisions without pods whose versions no release has.
fn old_revisions<'a>(history: &History, live: LiveState<'a>) -> Vec<&'a Value> {
    let current = Vec::from_iter(live.own(&object::WORKLOADS));
    let recorded = history.0.iter().flat_map(|release| release.contents.workloads());
    let versions = BTreeSet::from_iter(recorded.chain(current.iter().copied()).map(object::version));
    let is_owned = |revision: &&Value| {
        let mut owners = Object::of(revision).metadata().owner_references().iter();
        owners.any(|owner| current.iter().any(|workload| Object::of(workload).uid() == owner.uid()))
    };
    let is_old = |revision: &&Value| match object::kind(revision) {
        Kind::ReplicaSet => {
            Workload::of(revision).spec().replicas() == Some(0) && !versions.contains(&object::version(revision))
        }
        _ => !versions.contains(&object::version(&as_workload(revision))),
    };
    live.cluster.of_kinds(&["ReplicaSet", "ControllerRevision"]).filter(is_owned).filter(is_old).collect()
}

async fn read(executor: &Executor<'_>) -> Result<inventory::Inventory> {
    let kinds = [&pods::WORKLOADS.map(Kind::named)[..], &[Kind::ControllerRevision, Kind::Secret]].concat();
    executor.project.read(&kinds).await
}

async fn remove_all(executor: &Executor<'_>, objects: Vec<&Value>) -> Result<()> {
    for object in objects {
        executor.lock.require().await?;
        inventory::target::remove(&executor.project.cluster.rest, object).await?;
    }
    Ok(())
}

/// With `drops_revisions`, `kubectl rollout undo` also loses the versions that no release has.
pub(crate) async fn drop_releases(
    executor: &Executor<'_>,
    history: &mut History,
    numbers: &BTreeSet<u32>,
    drops_revisions: bool,
) -> Result<()> {
    let (project, mut cluster) = (executor.project, read(executor).await?);
    let records = numbers
        .iter()
        .filter_map(|number| project.live(&cluster).get(Kind::Secret, &release::secret_name(&project.name, *number)));
    remove_all(executor, records.collect()).await?;
    history.0.retain(|release| !numbers.contains(&release.number));
    if !numbers.is_empty() {
        crate::index::write(project, history).await;
    }
    if drops_revisions {
        remove_all(executor, old_revisions(history, project.live(&cluster))).await?;
        cluster = read(executor).await?;
    }
    remove_all(executor, unused_secrets(history, project.live(&cluster))).await
}

/// Moves the tags that this command has pushed back to the current release, or deletes those that it does not need. An image
/// of a failed or removed service is then collected with its last release.
pub(crate) async fn reset_tags(executor: &Executor<'_>, pushed: &BTreeSet<Image>, current: &ReleaseSpec) {
    let (registry, needed) = (&executor.project.cluster.registry, current.built_in_images());
    for image in pushed.iter().filter(|image| !needed.contains(image)) {
        let result = match needed.iter().find(|other| other.repository == image.repository) {
            Some(other) => registry.retag(other, &tag(&image.repository)).await,
            None => registry.delete(&tag(&image.repository)).await,
        };
        if let Err(error) = result {
            warn(&format!("the tag of {} stays: {error:#}", image.repository));
        }
    }
}

/// The releases that a rollback could name and cannot restore, with the reasons.
pub(crate) async fn unrestorable(
    project: &crate::project::Project,
    history: &History,
    live: LiveState<'_>,
) -> Result<Vec<(u32, String)>> {
    let older = Vec::from_iter(history.succeeded().skip(1).filter(|release| release.action != Action::Down));
    let has_images = older.iter().any(|release| !release.contents.built_in_images().is_empty());
    let listed = if has_images { project.cluster.registry.list(&project.namespace).await? } else { Vec::new() };
    Ok(older.iter().filter_map(|release| Some((release.number, obstacle(&release.contents, live, &listed)?))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::release::ReleaseState::{self, Failed, RolledBack, Succeeded};

    #[test]
    fn a_release_needs_its_layers_and_its_secrets() {
        let digest = oci::Digest::of(b"");
        let container =
            json!({"image": format!("balsa.internal/n/web@{digest}"), "envFrom": [{"secretRef": {"name": "env"}}]});
        let workload = json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": {"template": {"spec": {"containers": [container]}}}});
        let contents = ReleaseSpec { objects: vec![workload], ..ReleaseSpec::default() };
        let why = |copies, secret: &str| {
            let cluster = inventory::Inventory::from_iter([
                json!({"kind": "Secret", "metadata": {"namespace": "n", "name": secret}}),
            ]);
            let (name, pushed) = ("balsa.internal/n/web:deployed".into(), String::new());
            let listed = [ListedImage { name, digest, bytes: 1, pushed, copies, kept_by: None }];
            obstacle(&contents, LiveState { project: "p", namespace: "n", cluster: &cluster }, &listed)
                .unwrap_or_default()
        };
        let expected = ["", "no reachable master has its image of web", "its Secret env was deleted"];
        assert_eq!([why(1, "env"), why(0, "env"), why(1, "other")], expected);
    }

    #[test]
    fn failures_do_not_push_the_working_releases_out() {
        let dropped = |states: &[ReleaseState], keep| {
            let release =
                |(number, state): (u32, &ReleaseState)| Release { number, state: *state, ..Release::default() };
            Vec::from_iter(surplus(&History((1..).zip(states).map(release).collect()), keep))
        };
        assert_eq!(dropped(&[&[Succeeded; 2][..], &[RolledBack; 11]].concat(), 10), [3]);
        assert_eq!(dropped(&[Succeeded, RolledBack, Succeeded, Failed], 1), [1, 2]);
    }
}
