//! Gives each volume and each directory of a project its claim. A claim of an earlier import keeps its name and its use.

use super::fields::{is_true, label};
use super::{Model, extensions, files};
use inventory::Inventory;
use inventory::target::DIGEST;
use objects::views::PersistentVolumeClaim;
use objects::volumes::backup;
use objects::{Value, ValueExt, json};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

/// On a claim: the JSON list of its origins. Earlier releases wrote none.
const ORIGINS: &str = "import.balsa.dev/origins";
/// On a claim: the name of its volume in Docker, which stays when the key in the file changes.
const DOCKER_VOLUME: &str = "import.balsa.dev/docker-volume";
/// On a claim: the file has set its backup schedule, so removing the key restores the default.
pub const SCHEDULED_BY_FILE: &str = "import.balsa.dev/backup-schedule";
const CLAIM_SIZE: &str = "1Gi";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Origin {
    /// By its key in the file.
    Volume(String),
    Directory(String),
    Anonymous {
        service: String,
        target: String,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) claim: String,
    /// Empty for the whole claim.
    pub(crate) sub_path: String,
}

#[derive(Default)]
pub(crate) struct Claims {
    pub(crate) places: BTreeMap<Origin, Place>,
    pub(crate) notes: Vec<String>,
    /// Whether the file allows two versions on each origin. Every mount that writes to it must allow that.
    is_shared: BTreeMap<Origin, bool>,
}

fn short_digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..3])
}

impl Origin {
    /// `None` for a mount that no claim can hold.
    pub(crate) fn of(service: &str, mount: &Value) -> Option<Origin> {
        match (mount.text("type"), mount.text("source")) {
            ("volume", "") => {
                let service = mount.at(super::OWNER).as_str().unwrap_or(service).into();
                Some(Origin::Anonymous { service, target: mount.text("target").into() })
            }
            ("volume", key) => Some(Origin::Volume(key.into())),
            ("bind", path) if !path.starts_with('/') => Some(Origin::Directory(path.into())),
            _ => None,
        }
    }

    /// Different origins can have the same one.
    fn plain_name(&self) -> String {
        match self {
            Origin::Volume(key) => label(key),
            Origin::Anonymous { service, target } => label(&format!("{}{target}", label(service))),
            Origin::Directory(source) => {
                let path = source.trim_start_matches("./").trim_end_matches('/');
                let name = label(&format!("bind-{path}"));
                if name == format!("bind-{path}") { name } else { format!("{name}-{}", short_digest(path)) }
            }
        }
    }

    /// Its path in another origin that has the same data.
    fn inside(&self, outer: &Origin, model: &Model) -> Option<String> {
        match (self, outer) {
            (Origin::Directory(inner), Origin::Directory(outer)) => {
                let rest = Path::new(inner).strip_prefix(outer).ok()?;
                rest.components().all(|part| part != Component::ParentDir).then(|| rest.display().to_string())
            }
            (Origin::Volume(one), Origin::Volume(other)) if model.docker_volume(one) == model.docker_volume(other) => {
                Some(String::new())
            }
            _ => None,
        }
    }
}

/// `None` for the default. The API rejects a value that is no schedule.
fn backup_schedule(model: &Model, volume: &str) -> Option<String> {
    let value = model.volume_definition(volume).get(extensions::BACKUP).filter(|value| !value.is_null())?;
    match value.as_str().map_or_else(|| value.to_string(), String::from).as_str() {
        "true" => None,
        "false" => Some(backup::NEVER.into()),
        schedule => Some(schedule.into()),
    }
}

fn read_origins(claim: &Value) -> Result<Vec<Origin>, objects::stored::Unreadable> {
    Ok(objects::stored::parse(ORIGINS, claim.annotation(ORIGINS))?.unwrap_or_default())
}

/// Fails if it is unknown which mount a claim belongs to, because that mount would get a new, empty claim.
pub(crate) fn check_origins(namespace: &str, cluster: &Inventory) -> anyhow::Result<()> {
    for claim in cluster.all("PersistentVolumeClaim", namespace) {
        read_origins(claim)
            .map_err(|why| anyhow::anyhow!("claim {}: {why}", PersistentVolumeClaim::of(claim).name()))?;
    }
    Ok(())
}

/// For a claim that has passed `check_origins`.
fn recorded_origins(claim: &Value) -> Vec<Origin> {
    read_origins(claim).unwrap_or_default()
}

/// Whether `docker compose down --volumes` would delete the claim's data. A volume with a `name` of its own can be external.
pub fn is_volume_of(claim: &Value, project: &str) -> bool {
    let Ok(origins) = read_origins(claim) else { return false };
    let is_directory = origins.iter().any(|origin| matches!(origin, Origin::Directory(_)))
        || (claim.annotation(ORIGINS).is_none() && PersistentVolumeClaim::of(claim).name().starts_with("bind-"));
    !is_directory && claim.annotation(DOCKER_VOLUME).is_none_or(|name| name.starts_with(&format!("{project}_")))
}

/// Whether a claim belongs to a service by its name, as that for an image's `VOLUME` does.
pub fn is_anonymous(claim: &Value) -> bool {
    recorded_origins(claim).iter().any(|origin| matches!(origin, Origin::Anonymous { .. }))
}

/// The claim that an earlier import gave to this mount.
fn earlier_claim(
    origin: &Origin,
    (service, target): (&str, &str),
    model: &Model,
    cluster: &Inventory,
) -> Option<String> {
    let namespace = &model.namespace;
    let claims = || cluster.all("PersistentVolumeClaim", namespace);
    let lists_it = |claim: &&Value| recorded_origins(claim).contains(origin);
    let has_its_name = |claim: &&Value| matches!(origin, Origin::Volume(key) if claim.annotation(DOCKER_VOLUME) == Some(&model.docker_volume(key)));
    let unlisted = |name: &str| {
        claims().find(|claim| PersistentVolumeClaim::of(claim).name() == name && claim.annotation(ORIGINS).is_none())
    };
    // Earlier releases named a directory's claim after the path as it was written.
    let mounted = || {
        let workload = super::earlier_workload(cluster, namespace, &label(service))?;
        let spec = inventory::pods::spec(workload)?;
        let mut mounts = spec.containers().first()?.volume_mounts().iter();
        let mount = mounts.find(|mount| Path::new(mount.mount_path()) == Path::new(target))?;
        let volume = spec.volumes().iter().find(|volume| volume.name() == mount.name())?;
        let name = volume.persistent_volume_claim().claim_name();
        let is_directory = matches!(origin, Origin::Directory(_)) && name.starts_with("bind-");
        unlisted(name).filter(|claim| is_directory && claim.annotation(DIGEST).is_some())
    };
    let before_rename = || {
        let Origin::Anonymous { service, target } = origin else { return None };
        let service = model.service(service).get(extensions::RENAMED_FROM)?.as_str()?.into();
        let earlier = Origin::Anonymous { service, target: target.clone() };
        claims().find(|claim| recorded_origins(claim).contains(&earlier))
    };
    let claim = before_rename()
        .or_else(|| claims().find(lists_it))
        .or_else(|| claims().find(has_its_name))
        .or_else(|| unlisted(&origin.plain_name()))
        .or_else(mounted)?;
    Some(PersistentVolumeClaim::of(claim).name().into())
}

impl Claims {
    pub(crate) fn assign(model: &Model, services: &BTreeMap<String, Value>, cluster: &Inventory) -> Claims {
        let (mut claims, mut all, mut written) = (Claims::default(), BTreeSet::new(), BTreeSet::new());
        // A directory that is no longer mounted still holds those inside it.
        for claim in cluster.all("PersistentVolumeClaim", &model.namespace) {
            for origin in recorded_origins(claim).into_iter().filter(|origin| matches!(origin, Origin::Directory(_))) {
                claims.places.insert(
                    origin,
                    Place { claim: PersistentVolumeClaim::of(claim).name().into(), sub_path: String::new() },
                );
            }
        }
        for (service, mount) in
            services.iter().flat_map(|(name, one)| one.items("volumes").iter().map(move |mount| (name, mount)))
        {
            let Some(origin) = Origin::of(service, mount) else { continue };
            if let Origin::Directory(source) = &origin {
                let local = model.local(source);
                if local.is_file() || (!local.exists() && files::names_a_file(source, mount.text("target"))) {
                    continue;
                }
            }
            if let Some(claim) = earlier_claim(&origin, (service, mount.text("target")), model, cluster) {
                claims.places.insert(origin.clone(), Place { claim, sub_path: String::new() });
            }
            if !is_true(mount.at("read_only")) {
                written.insert(origin.clone());
            }
            let definition = if let Origin::Volume(key) = &origin { model.volume_definition(key) } else { mount };
            let is_marked = [mount, definition].iter().any(|keys| keys.get(extensions::SHARED).is_some_and(is_true));
            *claims.is_shared.entry(origin.clone()).or_insert(true) &=
                is_marked || mount.get("read_only").is_some_and(is_true);
            all.insert(origin);
        }
        // A mount of the whole project is source code, which does not change the settings next to it.
        let is_written = |origin: &Origin| {
            let is_project = |other: &Origin| *other == Origin::Directory("./".into());
            written.iter().any(|other| {
                other.inside(origin, model).is_some() || (origin.inside(other, model).is_some() && !is_project(other))
            })
        };
        // A directory precedes those in it.
        for origin in all {
            let is_copied = matches!(&origin, Origin::Directory(source)
                if model.directory_images.contains_key(source) || files::small_directory(&model.local(source)).is_some());
            if !is_copied || is_written(&origin) {
                claims.add(origin, model, cluster);
            }
        }
        claims
    }

    fn add(&mut self, origin: Origin, model: &Model, cluster: &Inventory) {
        let mut others = self.places.iter().filter(|(other, place)| **other != origin && place.sub_path.is_empty());
        let shared = others.clone().rev().find_map(|(other, place)| {
            Some(Place { claim: place.claim.clone(), sub_path: origin.inside(other, model)? })
        });
        if let Some(Place { claim, .. }) = self.places.get(&origin) {
            match shared {
                Some(shared) if shared.claim != *claim => self.notes.push(format!(
                    "the claims {claim} and {} share files in Docker, but stay separate, because {claim} exists in the target",
                    shared.claim
                )),
                None if others.any(|(_, place)| place.claim == *claim) => self.notes.push(format!(
                    "an earlier import gave several volumes the claim {claim}, and they still share it; rename one, and copy its data"
                )),
                _ => {}
            }
            return;
        }
        let mut claim = origin.plain_name();
        if others.any(|(_, place)| place.claim == claim)
            || cluster.get("PersistentVolumeClaim", &model.namespace, &claim).is_some()
        {
            claim = format!("{claim}-{}", short_digest(&json!(origin).to_string()));
        }
        self.places.insert(origin, shared.unwrap_or(Place { claim, sub_path: String::new() }));
    }

    /// Whether two versions may use all that is mounted from a claim.
    pub(crate) fn is_shared(&self, claim: &str) -> bool {
        let origins = self.places.iter().filter(|(_, place)| place.claim == claim);
        origins.filter_map(|(origin, _)| self.is_shared.get(origin)).all(|is_shared| *is_shared)
    }

    pub(crate) fn origins_of<'a>(&'a self, claim: &'a str) -> impl Iterator<Item = &'a Origin> {
        self.places
            .iter()
            .filter(move |(_, place)| place.claim == claim && place.sub_path.is_empty())
            .map(|(origin, _)| origin)
    }

    /// A claim that exists keeps its size and its access modes.
    pub(crate) fn object(&self, model: &Model, name: &str, present: Option<&Value>) -> Value {
        let spec = match present {
            Some(claim) => {
                json!({"accessModes": PersistentVolumeClaim::of(claim).spec().access_modes(), "resources": PersistentVolumeClaim::of(claim).spec().resources()})
            }
            None => json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": CLAIM_SIZE}}}),
        };
        let mut claim = super::object("v1", "PersistentVolumeClaim", name, spec);
        PersistentVolumeClaim::edit(&mut claim)
            .metadata()
            .annotations()
            .set(json!({ORIGINS: json!(Vec::from_iter(self.origins_of(name))).to_string()}));
        if let Some(Origin::Volume(key)) = self.origins_of(name).next() {
            PersistentVolumeClaim::edit(&mut claim)
                .metadata()
                .annotations()
                .insert(DOCKER_VOLUME, model.docker_volume(key));
            if let Some(schedule) = backup_schedule(model, key) {
                PersistentVolumeClaim::edit(&mut claim).metadata().annotations().insert(backup::SCHEDULE, schedule);
                PersistentVolumeClaim::edit(&mut claim).metadata().annotations().insert(SCHEDULED_BY_FILE, "true");
            }
        }
        claim
    }
}
