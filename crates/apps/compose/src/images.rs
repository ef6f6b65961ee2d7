//! What a service gets from its image, once `balsa deploy` has built or inspected that. Pure.

use super::fields::{is_true, scalar};
use super::{Model, running};
use image_build::Settings;
use objects::{Value, ValueExt, json};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// On a service with a built image: the architectures that it has.
pub(crate) const ARCHITECTURES: &str = "x-balsa-architectures";
/// On a service whose image is known. Without it, the service is translated as Balsa 0.5 did.
pub(crate) const RESOLVED: &str = "x-balsa-resolved";
/// On a service: the `HEALTHCHECK` of its image, unless the file has its own.
pub(crate) const HEALTHCHECK: &str = "x-balsa-healthcheck";
/// On a service whose image was inspected and cannot change: the paths of its `VOLUME`.
pub(crate) const VOLUMES: &str = "x-balsa-volumes";
/// On a pod whose image has no digest: the image's ID, so that a new archive replaces the pod.
pub const IMAGE_ID: &str = "deploy.balsa.dev/image-id";
/// A `VOLUME` here holds nothing that must outlast its pod.
const SCRATCH_PATHS: [&str; 6] = ["/tmp", "/run", "/var/tmp", "/var/run", "/var/cache", "/var/log"];

/// The image that a service runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Resolved {
    /// As the file names it. Empty for a built image.
    pub written: String,
    /// With its digest, unless it came from an archive.
    pub name: String,
    /// The digest of its configuration, if a node has reported it.
    pub id: String,
    pub settings: Settings,
    /// Of a built image.
    pub platforms: Vec<String>,
}

/// An image that a service names.
#[derive(Clone, Debug, PartialEq)]
pub struct Stock {
    pub name: String,
    /// The tag is looked up again at each deploy.
    pub is_pulled_again: bool,
}

impl Resolved {
    /// An image that could not be inspected has the name as it is written, and no ID.
    fn is_certain(&self) -> bool {
        self.name.contains('@') && (self.name != self.written || !self.id.is_empty())
    }
}

pub fn is_scratch(path: &Path) -> bool {
    SCRATCH_PATHS.iter().any(|scratch| path.starts_with(scratch))
}

pub(crate) fn has_own_command(service: &Value) -> bool {
    ["command", "entrypoint"].iter().any(|key| !service.at(key).is_null())
}

fn mounts(service: &Value) -> &[Value] {
    service.items("volumes")
}

/// The declared paths that can have lasting data, and for which the file says nothing.
fn unmounted(service: &Value, settings: &Settings) -> Vec<PathBuf> {
    let in_memory = Vec::from_iter(service.items("tmpfs").iter().filter_map(|entry| entry.as_str()?.split(':').next()));
    let needs_volume = |path: &PathBuf| {
        let is_mounted = mounts(service).iter().any(|mount| path == Path::new(mount.text("target")));
        let is_temporary = is_scratch(path) || in_memory.iter().any(|mounted| path.starts_with(mounted));
        !is_mounted && !is_temporary && service.at("volumes_from").is_null()
    };
    let mut paths = Vec::new();
    for path in settings.volumes().map(|path| Path::new("/").join(path).components().collect()) {
        if needs_volume(&path) && !paths.contains(&path) {
            paths.push(path);
        }
    }
    paths
}

/// Each declared path becomes an anonymous volume, as in Docker.
fn add_volumes(service: &mut Value, settings: &Settings) {
    let added = unmounted(service, settings).into_iter().map(|path| json!({"type": "volume", "target": path}));
    let volumes = Vec::from_iter(mounts(service).iter().cloned().chain(added));
    service.set("volumes", volumes);
}

/// The file's intervals apply to the image's test.
fn image_check(service: &Value, settings: &Settings) -> Option<Value> {
    let own = service.get("healthcheck").and_then(Value::as_object).cloned().unwrap_or_default();
    if own.get("test").is_some_and(|test| !test.is_null()) || own.get("disable").is_some_and(is_true) {
        return None;
    }
    let mut check = settings.healthcheck()?;
    check.as_object_mut()?.extend(own.into_iter().filter(|(_, value)| !value.is_null()));
    Some(check)
}

/// A mounted file can make a stock image's server listen on another port than it declares.
fn has_own_configuration(service: &Value) -> bool {
    let list = |key: &str| service.get(key).and_then(Value::as_array).into_iter().flatten();
    let mut targets = list("volumes").filter_map(|mount| mount.get("target")?.as_str());
    list("configs").next().is_some() || targets.any(|target| target.contains("/etc/") || target.contains("conf"))
}

impl Model {
    /// `None` for a service that builds its image, or has none.
    pub fn stock_image(&self, service: &str) -> Option<Stock> {
        let definition = self.service(service);
        if definition.get("build").is_some_and(|build| !build.is_null()) || definition.get(RESOLVED).is_some() {
            return None;
        }
        let name = scalar(definition.get("image")?)?;
        let last = name.rsplit('/').next().unwrap_or_default();
        let is_latest = !last.contains([':', '@']) || last.ends_with(":latest");
        let is_pulled_again = match definition.get("pull_policy").and_then(Value::as_str) {
            Some("always") => true,
            Some("never") => false,
            _ => is_latest,
        };
        Some(Stock { name, is_pulled_again })
    }

    /// Why the replicas of a stock image would lose data with their pods. They cannot share one claim, as a database's must not.
    pub fn replicas_lose_data(&self, service: &str, settings: &Settings) -> Option<String> {
        let definition = self.service(service);
        if running::is_single(definition) {
            return None;
        }
        let path = unmounted(definition, settings).into_iter().next()?;
        Some(format!(
            "each of its replicas would lose its data in the image's VOLUME {} with its pod. Run one replica, mount a volume \
             there, or list the path in `tmpfs` if the data is disposable",
            path.display()
        ))
    }

    /// The part of `use_image` that an import applies.
    pub fn use_image_volumes(&mut self, service: &str, settings: &Settings) {
        if let Some(service) = self.services_mut().get_mut(service) {
            add_volumes(service, settings);
        }
    }

    pub fn use_image(&mut self, service: &str, image: &Resolved) {
        let Some(service) = self.services_mut().get_mut(service) else { return };
        let is_built = image.written.is_empty();
        if is_built || running::is_single(service) {
            add_volumes(service, &image.settings);
        }
        let check = image_check(service, &image.settings);
        let states_ports = ["ports", "expose"].iter().any(|key| !service.at(key).is_null());
        // With another command, the image's server may not run.
        let runs_its_server = !has_own_command(service) && (is_built || !has_own_configuration(service));
        let Some(keys) = service.as_object_mut() else { return };
        keys.extend(check.map(|check| (HEALTHCHECK.into(), check)));
        keys.extend([("image".into(), image.name.as_str().into()), (RESOLVED.into(), true.into())]);
        if image.is_certain() {
            keys.insert(VOLUMES.into(), image.settings.volumes().collect());
        }
        if runs_its_server && !states_ports {
            keys.insert("expose".into(), image.settings.tcp_ports().into());
        }
        if is_built {
            keys.retain(|key, _| !["build", "pull_policy", "platform"].contains(&key.as_str()));
            keys.insert(
                ARCHITECTURES.into(),
                image.platforms.iter().map(|one| image_build::architecture(one)).collect(),
            );
        } else if !image.name.contains('@') {
            let mut annotations = super::Fields::of("", json!({"all": keys.remove("annotations")})).pairs("all");
            annotations.insert(IMAGE_ID.into(), image.id.as_str().into());
            keys.insert("annotations".into(), Value::from_iter(annotations));
        }
    }

    /// Mounts the files of `image` in place of a directory, as the file writes it.
    pub fn use_directory_image(&mut self, directory: &str, image: &str) {
        self.directory_images.insert(directory.into(), image.into());
    }
}
