//! The record of a release, which is a Secret in the project's namespace, and the history of a project. Pure.

use crate::hosts::Remembered;
use crate::kind::Kind;
use crate::object::{self, LiveState, PROJECT};
use crate::origin::{Origin, Relation};
use crate::setup::Setup;
use crate::variables::Variables;
use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use compose::images::Resolved;
use compose::release::{HealthPaths, short_digest};
use objects::compose::{Dependency, FILL_FROM};
use objects::images::KEPT_IMAGES;
use objects::views::Secret;
use objects::{Value, json};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};

/// A later format gets another type, so that this version does not misread it.
const TYPE: &str = "balsa.dev/release.v1";
const TYPE_PREFIX: &str = "balsa.dev/release.";
const KEY: &str = "release";
/// A Secret holds 1 MiB, which can unpack to a thousand times that.
const JSON_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum ReleaseState {
    /// Its command is running, or was killed.
    #[default]
    Pending,
    Interrupted,
    /// Its objects are still in the cluster.
    Failed,
    RolledBack,
    Succeeded,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Action {
    #[default]
    Deploy,
    Rollback(u32),
    Variables,
    Down,
    /// What ran before the first recorded release.
    Adopted,
    /// This release, with the newer versions that have run on its volumes.
    Mixed(u32),
}

/// What a project consists of.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ReleaseSpec {
    /// Without the Secrets, which are named after their data and stay while a release needs them.
    pub(crate) objects: Vec<Value>,
    /// By the name of a workload.
    pub(crate) dependencies: BTreeMap<String, Vec<Dependency>>,
    pub(crate) hosts: Vec<Remembered>,
    pub(crate) variables: Variables,
    pub(crate) health_paths: HealthPaths,
    /// By the name of a service in the file.
    pub(crate) images: BTreeMap<String, Resolved>,
    /// The variables that the files used and that had a value.
    pub(crate) interpolated: BTreeSet<String>,
    /// The earlier names of each workload that was renamed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) former_names: BTreeMap<String, BTreeSet<String>>,
    /// The values of `--publish`.
    pub(crate) published: Vec<u16>,
    /// The Jobs that were still running when the release succeeded. They are services without a restart policy.
    pub(crate) lasting_jobs: BTreeSet<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Release {
    pub(crate) number: u32,
    pub(crate) action: Action,
    pub(crate) state: ReleaseState,
    pub(crate) time: String,
    pub(crate) user: String,
    /// Of the files. `None` for a project from before releases.
    pub(crate) origin: Option<Origin>,
    #[serde(default)]
    pub(crate) setup: Setup,
    pub(crate) contents: ReleaseSpec,
}

/// In the order of their numbers.
#[derive(Clone, Default)]
pub(crate) struct History(pub(crate) Vec<Release>);

/// A valid name that differs between projects.
pub(crate) fn project_label(project: &str) -> String {
    let label = compose::label(project);
    if label == project { label } else { format!("{label}-{}", short_digest(&project.into())) }
}

pub(crate) fn secret_name(project: &str, number: u32) -> String {
    format!("balsa.release.{}.{number}", project_label(project))
}

pub(crate) fn is_record(secret: &Value) -> bool {
    Secret::of(secret).type_().starts_with(TYPE_PREFIX)
}

impl ReleaseSpec {
    pub(crate) fn workloads(&self) -> impl Iterator<Item = &Value> {
        self.objects.iter().filter(|object| object::is_workload(object))
    }

    pub(crate) fn workload(&self, name: &str) -> Option<&Value> {
        self.workloads().find(|workload| object::name(workload) == name)
    }

    pub(crate) fn image(&self, workload: &str) -> Option<&Resolved> {
        self.images.iter().find(|(service, _)| compose::label(service) == workload).map(|(_, image)| image)
    }

    /// Whether another service waits until this Job has completed.
    pub(crate) fn is_awaited(&self, name: &str) -> bool {
        let mut all = self.dependencies.values().flatten();
        all.any(|one| one.name == name && one.condition == objects::compose::Condition::Complete)
    }

    /// The images of the built-in registry that its workloads need.
    pub(crate) fn built_in_images(&self) -> BTreeSet<oci::Image> {
        let mut names = Vec::new();
        for workload in self.workloads() {
            let files = object::template(workload).annotation(FILL_FROM).unwrap_or_default();
            names.extend(serde_json::from_str::<BTreeMap<String, String>>(files).unwrap_or_default().into_values());
            names.push(object::image(workload).into());
        }
        names.iter().filter_map(|name| name.parse().ok()).collect()
    }
}

impl Release {
    pub(crate) fn is_unfinished(&self) -> bool {
        matches!(self.state, ReleaseState::Pending | ReleaseState::Interrupted | ReleaseState::Failed)
    }

    pub(crate) fn secret(&self, project: &str, namespace: &str) -> Result<Value> {
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packed.write_all(&serde_json::to_vec(self)?)?;
        let images = Vec::from_iter(self.contents.built_in_images().iter().map(ToString::to_string)).join(" ");
        let annotations = json!({PROJECT: project, KEPT_IMAGES: images});
        let metadata =
            json!({"namespace": namespace, "name": secret_name(project, self.number), "annotations": annotations});
        let data = json!({KEY: BASE64_STANDARD.encode(packed.finish()?)});
        Ok(json!({"apiVersion": "v1", "kind": "Secret", "type": TYPE, "metadata": metadata, "data": data}))
    }

    fn read(secret: &Value) -> Result<Release> {
        let secret = Secret::of(secret);
        ensure!(secret.type_() == TYPE, "a newer version of Balsa wrote it");
        let packed = BASE64_STANDARD.decode(secret.data().get(KEY).unwrap_or_default())?;
        let mut json = Vec::new();
        flate2::read::GzDecoder::new(packed.as_slice()).take(JSON_BYTES_MAX).read_to_end(&mut json)?;
        // The message of a type error would quote the value.
        let mut release: Release = serde_json::from_slice(&json).ok().context("its content is not valid")?;
        compose::colocation::unpin(&mut release.contents.objects);
        ensure!(release.number < u32::MAX / 2, "its number is too high");
        Ok(release)
    }
}

impl History {
    /// Fails if a record is unreadable, because the variables and the previous release would then be unknown.
    pub(crate) fn of(live: LiveState) -> Result<History> {
        let read = |secret: &Value| {
            let name = object::name(secret);
            Release::read(secret).with_context(|| {
                format!("cannot read the release in the Secret {name}; upgrade this command, or delete that Secret")
            })
        };
        let mut all =
            live.own(&[Kind::Secret]).filter(|secret| is_record(secret)).map(read).collect::<Result<Vec<_>>>()?;
        all.sort_by_key(|release| release.number);
        Ok(History(all))
    }

    /// What a release knows of an image, by its name in a pod.
    pub(crate) fn image(&self, name: &str) -> Option<&Resolved> {
        self.0.iter().rev().flat_map(|release| release.contents.images.values()).find(|image| image.name == name)
    }

    pub(crate) fn next_number(&self) -> u32 {
        self.0.last().map_or(1, |last| last.number + 1)
    }

    /// The newest first.
    pub(crate) fn succeeded(&self) -> impl Iterator<Item = &Release> {
        self.0.iter().rev().filter(|release| release.state == ReleaseState::Succeeded)
    }

    /// The release that the user asked for last, unless it was rolled back. The next one inherits its variables and hosts.
    pub(crate) fn intended(&self) -> Option<&Release> {
        let mut is_superseded = false;
        self.0.iter().rev().find(|release| {
            // A rollback also undoes the unfinished releases before it.
            is_superseded |= release.state == ReleaseState::RolledBack;
            release.state == ReleaseState::Succeeded || (release.is_unfinished() && !is_superseded)
        })
    }

    /// The closest relation of `origin` to a recorded one, and that origin. `None` if none is recorded.
    pub(crate) fn relation(&self, origin: &Origin) -> Option<(Relation, &Origin)> {
        // A release that was rolled back has left nothing.
        let recorded = self
            .0
            .iter()
            .rev()
            .filter(|one| one.state != ReleaseState::RolledBack)
            .filter_map(|one| one.origin.as_ref());
        let related = Vec::from_iter(recorded.map(|other| (origin.relation(other), other)));
        let newest_proof = related.iter().find(|(relation, _)| *relation != Relation::Unknown);
        newest_proof.or(related.first()).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(number: u32, state: ReleaseState) -> Release {
        Release { number, state, ..Release::default() }
    }

    #[test]
    fn a_project_reads_only_its_own_records() {
        let records = [("a_b", 10), ("a_b", 9), ("a-b", 11)];
        let mut cluster = inventory::Inventory::from_iter(
            records.map(|(project, n)| release(n, ReleaseState::Succeeded).secret(project, "n").unwrap()),
        );
        let read = |cluster: &inventory::Inventory| History::of(LiveState { project: "a_b", namespace: "n", cluster });
        assert_eq!(Vec::from_iter(read(&cluster).unwrap().0.iter().map(|one| one.number)), [9, 10]);
        let mut newer = release(12, ReleaseState::Succeeded).secret("a_b", "n").unwrap();
        newer["type"] = "balsa.dev/release.v2".into();
        cluster.add(newer);
        assert!(format!("{:#}", read(&cluster).err().unwrap()).contains("a newer version"));
    }

    #[test]
    fn an_interrupted_release_is_intended_until_a_rollback() {
        let intended = |states: &[ReleaseState]| {
            History((1..).zip(states).map(|(n, state)| release(n, *state)).collect()).intended().map(|one| one.number)
        };
        assert_eq!(intended(&[ReleaseState::Succeeded, ReleaseState::Interrupted]), Some(2));
        assert_eq!(intended(&[ReleaseState::Succeeded, ReleaseState::Interrupted, ReleaseState::RolledBack]), Some(1));
        assert_eq!(intended(&[ReleaseState::Succeeded, ReleaseState::RolledBack, ReleaseState::Failed]), Some(3));
    }
}
