//! Applies the annotations with which a pod uses its image as a Docker container does. See `objects::compose`.

use crate::assigned::sources::{Missing, Sources};
use crate::pod::{Task, environment};
use crate::volumes::{self, claims, transfers};
use objects::compose::{DECLARED_VOLUMES, FILES_DIRECTORY, FILL_FROM, FILL_FROM_IMAGE, UNKEPT_VOLUME, USER};
use objects::node_failure::HOLDS_IMAGE_VOLUME;
use objects::views::{Container, Pod, PodStatus, Volume};
use objects::{Value, ValueExt, json};
use runtime::copy::{Staging, has_data};
use runtime::{ContainerSpec, Fill, Mount};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

const DECLARED_MAX: usize = 32;

/// `runAsUser` takes precedence.
pub(super) fn set_user(pod: &Value, container: &Value, spec: &mut ContainerSpec) -> Result<(), Missing> {
    let (Some(user), None) = (pod.annotation(USER), spec.run_as_user) else { return Ok(()) };
    if environment::must_not_be_root(pod, container) || spec.run_as_group.is_some() {
        return Err(format!("the annotation {USER} cannot be combined with runAsNonRoot or runAsGroup; set runAsUser"));
    }
    // containerd resolves both parts of `USER:GROUP` in the image.
    spec.run_as_username = user.into();
    Ok(())
}

/// The image of each volume in `FILL_FROM`. A policy that restricts a pod's images does not see these, so they must be the
/// namespace's own, as a ConfigMap is.
pub(super) fn file_images(pod: &Value) -> Result<BTreeMap<String, String>, Missing> {
    let Some(text) = pod.annotation(FILL_FROM) else { return Ok(BTreeMap::new()) };
    let namespace = Pod::of(pod).namespace();
    let is_own = |name: &String| name.parse::<oci::Image>().is_ok_and(|image| image.repository.namespace == namespace);
    match serde_json::from_str::<BTreeMap<String, String>>(text) {
        Ok(images) if images.len() <= DECLARED_MAX && images.values().all(is_own) => Ok(images),
        _ => Err(format!(
            "the annotation {FILL_FROM} must be a JSON object with up to {DECLARED_MAX} volumes, and for each an image \
             below balsa.internal/{namespace}"
        )),
    }
}

/// A mount of `volume` for each declared path at which the container mounts nothing.
fn declared_mounts(container: Container, volume: &str, declared: &[String]) -> Result<Vec<Value>, Missing> {
    if declared.len() > DECLARED_MAX {
        return Err(format!("the image declares more than {DECLARED_MAX} volumes"));
    }
    let absolute = |path: &str| -> PathBuf { Path::new("/").join(path).components().collect() };
    let mut taken = BTreeSet::from_iter(container.volume_mounts().iter().map(|one| absolute(one.mount_path())));
    let mut mounts = Vec::new();
    for path in declared.iter().map(|path| absolute(path)) {
        if path.parent().is_none() || path.components().any(|part| part == Component::ParentDir) {
            return Err(format!("the image declares the invalid volume {path:?}"));
        }
        let flat = path.to_string_lossy().replace('%', "%25").replace('/', "%2F");
        if taken.insert(path.clone()) {
            mounts.push(json!({"name": volume, "mountPath": path, "subPath": format!("{}/{flat}", container.name())}));
        }
    }
    Ok(mounts)
}

fn needs_files(volume: &Path) -> std::io::Result<bool> {
    if !volume.metadata()?.is_dir() {
        return Ok(false);
    }
    let root = std::fs::File::open(volume)?;
    Ok(!has_data(&root)? || Staging::FILL.is_unfinished(&root)?)
}

impl Task<'_> {
    /// Adds a condition if an `emptyDir` holds a `VOLUME` of an image, because the masters do not know the image.
    pub(super) fn report_image_volume(&self, status: &mut Value) {
        let pod = Pod::of(&self.assignment.pod);
        let Some(name) = pod.annotation(DECLARED_VOLUMES) else { return };
        let known = pod.status().conditions().find(HOLDS_IMAGE_VOLUME);
        if known.is_set() {
            return PodStatus::edit(status).conditions().push(known.to_value());
        }
        let is_temporary = |volume: Volume| volume.name() == name && volume.empty_dir().is_set();
        let has_entries = || std::fs::read_dir(self.volumes().join(name)).is_ok_and(|mut all| all.next().is_some());
        if pod.spec().volumes().iter().any(is_temporary) && has_entries() {
            let since = self.shared.now().rfc3339();
            let condition = json!({"type": HOLDS_IMAGE_VOLUME, "status": "True", "lastTransitionTime": since});
            PodStatus::edit(status).conditions().push(condition);
        }
    }

    /// `None` if the volume has data. This blocks.
    fn fill(&self, sources: &Sources, name: &str, mount: &Mount) -> Result<Option<Fill>, Missing> {
        let is_writable = |volume: Volume| {
            let is_data =
                volume.empty_dir().is_set() || volume.persistent_volume_claim().is_set() || volume.ephemeral().is_set();
            volume.name() == name && is_data && !claims::is_read_only(sources, volume)
        };
        if !Pod::of(&sources.assignment.pod).spec().volumes().iter().any(is_writable) {
            return Err(format!(
                "volume {name:?} cannot be filled from the image; use a writable claim or an emptyDir"
            ));
        }
        let failed = |error: std::io::Error| format!("cannot read volume {name:?}: {error}");
        if !needs_files(&mount.host).map_err(failed)? {
            return Ok(None);
        }
        let volume = transfers::volume(&mount.host, &self.volumes()).map_err(failed)?;
        Ok(Some(Fill { volume, path: mount.container.clone(), image: None }))
    }

    /// `spec.mounts` starts with the container's own mounts.
    pub(super) async fn add_image_contents(
        &self,
        sources: &Sources<'_>,
        container: Container<'_>,
        spec: &mut ContainerSpec,
    ) -> Result<(), Missing> {
        let pod = &self.assignment.pod;
        let filled =
            BTreeSet::from_iter(pod.annotation(FILL_FROM_IMAGE).into_iter().flat_map(|names| names.split(',')));
        let images = file_images(pod)?;
        for (asked, mount) in container.volume_mounts().iter().zip(&spec.mounts) {
            if let Some(image) = images.get(asked.name()) {
                let fill = crate::tasks::blocking(|| self.fill(sources, asked.name(), mount))?;
                spec.fills.extend(fill.map(|fill| Fill {
                    path: FILES_DIRECTORY.into(),
                    image: Some(image.clone()),
                    ..fill
                }));
            } else if filled.contains(asked.name()) {
                spec.fills.extend(crate::tasks::blocking(|| self.fill(sources, asked.name(), mount))?);
            }
        }
        let Some(name) = pod.annotation(DECLARED_VOLUMES) else { return Ok(()) };
        let declared = self.shared.options.runtime.declared_volumes(&spec.image).await;
        let mounts = declared_mounts(container, name, &declared.map_err(|error| error.to_string())?)?;
        // A container's name has no dot.
        let (holder, dir) = (json!({"name": format!("{}.image", spec.name), "volumeMounts": mounts}), self.volumes());
        let is_temporary = |volume: Volume| volume.name() == name && volume.empty_dir().is_object();
        for mount in crate::tasks::blocking(|| volumes::mounts(sources, &holder, &self.place(&dir)))? {
            spec.fills.extend(crate::tasks::blocking(|| self.fill(sources, name, &mount))?);
            if spec.attempt == 0 && Pod::of(pod).spec().volumes().iter().any(is_temporary) {
                let message = format!("The image's VOLUME {} lasts only as long as this pod", mount.container);
                self.note("Warning", UNKEPT_VOLUME, message + "; mount a volume there to keep it", &spec.name);
            }
            spec.mounts.push(mount);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_named_user_cannot_evade_the_security_context() {
        let user = |context: Value, run_as_user: Option<i64>| {
            let pod = json!({"metadata": {"annotations": {USER: "root"}}, "spec": {"securityContext": context}});
            let mut spec = ContainerSpec { run_as_user, ..ContainerSpec::default() };
            set_user(&pod, &json!({}), &mut spec).map(|()| spec.run_as_username)
        };
        assert_eq!([user(json!({}), None).unwrap(), user(json!({}), Some(7)).unwrap()], ["root", ""]);
        assert!(user(json!({"runAsNonRoot": true}), None).is_err());
    }

    #[test]
    fn a_volume_gets_only_the_files_of_its_own_namespace() {
        let check = |text: &str| {
            file_images(&json!({"metadata": {"namespace": "n", "annotations": {FILL_FROM: text}}})).is_ok()
        };
        let texts = [r#"{"v": "balsa.internal/n/x"}"#, r#"{"v": "balsa.internal/m/x"}"#, r#"{"v": "n/x"}"#, "v"];
        assert_eq!(texts.map(check), [true, false, false, false]);
    }

    #[test]
    fn a_declared_volume_yields_to_a_mount_at_its_path() {
        let container = json!({"name": "c", "volumeMounts": [{"mountPath": "/a/"}]});
        let mounts =
            declared_mounts(Container::of(&container), "v", &["/a".into(), "a//b".into(), "/a/b/".into()]).unwrap();
        assert_eq!(mounts, [json!({"name": "v", "mountPath": "/a/b", "subPath": "c/%2Fa%2Fb"})]);
        assert!(declared_mounts(Container::of(&container), "v", &["/../x".into()]).is_err());
    }
}
