//! The features of a pod that depend on its node's worker or container runtime.
//!
//! A worker lists those that it has among its capabilities. The scheduler avoids a node that lacks one, and a pod that
//! is bound to such a node anyway is kept from its worker.

use crate::compose::{COPY_IMAGE, DECLARED_VOLUMES, FILL_FROM, FILL_FROM_IMAGE, HIDDEN_WORDS, USER};
use crate::images::is_built_in;
use crate::strategy::Objects;
use crate::views::{Pod, RuntimeClass, VolumeMount};
use crate::{Key, registry};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    PodResources,
    UserNamespaces,
    ImageVolumes,
    ImageSubPaths,
    RecursiveReadOnly,
    StrictGroups,
    SeLinux,
    StopSignal,
    /// `restartPolicyRules`, and the `restartPolicy` of a container that is no sidecar.
    RestartRules,
    /// `fileKeyRef`.
    EnvFiles,
    /// Inline CSI volumes and raw block devices.
    VolumeDrivers,
    /// The annotations of `compose` that read the image.
    ImageContents,
    /// A volume gets the files of an image that no container runs.
    FileImages,
    HiddenWords,
    /// The pod holds a claim for `balsa volume copy`.
    VolumeCopies,
    /// An image of the built-in registry.
    BuiltInImages,
    /// The handler of the pod's RuntimeClass.
    Handler(String),
    /// The name of a RuntimeClass that does not exist. No node has this feature.
    MissingClass(String),
}

impl Feature {
    /// Its name among the capabilities of a node.
    pub fn capability(&self) -> Cow<'static, str> {
        match self {
            Feature::PodResources => "pod-resources".into(),
            Feature::UserNamespaces => "user-namespaces".into(),
            Feature::ImageVolumes => "image-volumes".into(),
            Feature::ImageSubPaths => "image-sub-paths".into(),
            Feature::RecursiveReadOnly => "recursive-read-only".into(),
            Feature::StrictGroups => "strict-groups".into(),
            Feature::SeLinux => "selinux".into(),
            Feature::StopSignal => "stop-signal".into(),
            Feature::RestartRules => "restart-rules".into(),
            Feature::EnvFiles => "env-files".into(),
            Feature::VolumeDrivers => crate::kinds::node::CAPABILITY_VOLUME_DRIVERS.into(),
            Feature::ImageContents => "image-contents".into(),
            Feature::FileImages => "file-images".into(),
            Feature::HiddenWords => "hidden-words".into(),
            Feature::VolumeCopies => "volume-copies".into(),
            Feature::BuiltInImages => "built-in-images".into(),
            Feature::Handler(name) => format!("handler/{name}").into(),
            Feature::MissingClass(name) => format!("missing-class/{name}").into(),
        }
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Feature::PodResources => f.write_str("pod-level resources (needs a worker with containerd)"),
            Feature::UserNamespaces => f.write_str("hostUsers: false (needs containerd 2.0 with runc 1.2 or crun)"),
            Feature::ImageVolumes => f.write_str("image volumes (needs containerd 2.1)"),
            Feature::ImageSubPaths => f.write_str("subPath in an image volume (needs containerd 2.2)"),
            Feature::RecursiveReadOnly => f.write_str("recursiveReadOnly (needs containerd 2.0)"),
            Feature::StrictGroups => f.write_str("supplementalGroupsPolicy: Strict (needs containerd 2.0)"),
            Feature::SeLinux => f.write_str("seLinuxOptions (needs containerd with SELinux enabled)"),
            Feature::StopSignal => f.write_str("stopSignal (needs a worker with containerd)"),
            Feature::RestartRules => f.write_str("a container's restartPolicy or its rules (needs Balsa 0.7)"),
            Feature::EnvFiles => f.write_str("fileKeyRef (needs Balsa 0.7)"),
            Feature::VolumeDrivers => f.write_str("csi volumes and volumeDevices (needs a worker with containerd)"),
            Feature::ImageContents => f.write_str("users and volumes from the image (needs a worker with containerd)"),
            Feature::FileImages => {
                f.write_str("volumes with the files of another image (needs a worker with containerd)")
            }
            Feature::HiddenWords => f.write_str("a Secret in the command of a probe or a hook (needs Balsa 0.7)"),
            Feature::VolumeCopies => f.write_str("balsa volume copy (needs a worker with containerd)"),
            Feature::BuiltInImages => {
                f.write_str("images from balsa.internal (needs a worker with containerd; run `balsa doctor` there)")
            }
            Feature::Handler(name) => write!(f, "the runtime handler {name:?}"),
            Feature::MissingClass(name) => write!(f, "the RuntimeClass {name:?}, which does not exist"),
        }
    }
}

/// The key of the RuntimeClass that a pod names.
pub fn runtime_class(pod: Pod) -> Option<Key> {
    let name = pod.spec().runtime_class_name();
    (!name.is_empty()).then(|| Key::new(registry::RUNTIME_CLASS, "", name))
}

/// The features that a pod needs, apart from its runtime handler.
pub fn of_spec(pod: Pod) -> Vec<Feature> {
    let (spec, annotations) = (pod.spec(), pod.metadata().annotations());
    let (containers, volumes) = (Vec::from_iter(spec.all_containers()), Vec::from_iter(spec.volumes()));
    let mounts = Vec::from_iter(containers.iter().flat_map(|container| container.volume_mounts()));
    let images =
        BTreeSet::from_iter(volumes.iter().filter(|volume| volume.image().is_set()).map(|volume| volume.name()));
    let has_sub_path = |mount: &VolumeMount| !mount.sub_path().is_empty() || !mount.sub_path_expr().is_empty();
    let labels = containers.iter().map(|container| container.security_context().se_linux_options());
    let mut labels = labels.chain([spec.security_context().se_linux_options()]).flat_map(|options| options.members());
    let mut variables = containers.iter().flat_map(|container| container.env());
    let uses = [
        (Feature::EnvFiles, variables.any(|variable| variable.value_from().file_key_ref().is_set())),
        (Feature::PodResources, crate::resources::has_pod_level(spec)),
        (Feature::UserNamespaces, spec.host_users() == Some(false)),
        (Feature::ImageVolumes, !images.is_empty()),
        (Feature::ImageSubPaths, mounts.iter().any(|mount| images.contains(mount.name()) && has_sub_path(mount))),
        (Feature::RecursiveReadOnly, mounts.iter().any(|mount| mount.recursive_read_only() == "Enabled")),
        (Feature::StrictGroups, spec.security_context().supplemental_groups_policy() == "Strict"),
        (Feature::SeLinux, labels.next().is_some()),
        (
            Feature::VolumeDrivers,
            volumes.iter().any(|volume| volume.csi().is_set())
                || containers.iter().any(|container| !container.volume_devices().is_empty()),
        ),
        (
            Feature::ImageContents,
            [USER, FILL_FROM_IMAGE, DECLARED_VOLUMES].iter().any(|key| annotations.get(key).is_some()),
        ),
        (Feature::FileImages, annotations.get(FILL_FROM).is_some()),
        (Feature::HiddenWords, annotations.get(HIDDEN_WORDS).is_some()),
        (Feature::VolumeCopies, containers.iter().any(|container| container.image() == COPY_IMAGE)),
        (
            Feature::BuiltInImages,
            containers.iter().any(|container| is_built_in(container.image()))
                || volumes.iter().any(|volume| is_built_in(volume.image().reference())),
        ),
        (Feature::RestartRules, crate::kinds::restart_rules::are_used(spec)),
        (Feature::StopSignal, containers.iter().any(|container| !container.lifecycle().stop_signal().is_empty())),
    ];
    uses.into_iter().filter(|(_, is_used)| *is_used).map(|(feature, _)| feature).collect()
}

/// All features that a pod needs.
pub fn needed(pod: Pod, objects: &dyn Objects) -> Vec<Feature> {
    let handler = runtime_class(pod).map(|key| match objects.get(&key) {
        Some(class) => Feature::Handler(class.view::<RuntimeClass>().handler().into()),
        None => Feature::MissingClass(key.name.to_string()),
    });
    handler.into_iter().chain(of_spec(pod)).collect()
}

/// The features that a bound pod needs and its node lacks.
pub fn lacking(pod: Pod, objects: &dyn Objects) -> Vec<Feature> {
    let mut needed = needed(pod, objects);
    if !needed.is_empty()
        && let Some(node) = objects.get(&Key::new(registry::NODE, "", pod.spec().node_name()))
    {
        let node = crate::kinds::node::Summary::of(node);
        needed.retain(|feature| !node.has_capability(&feature.capability()));
    }
    needed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Value;
    use crate::json;

    #[test]
    fn each_field_names_its_feature() {
        let container = |fields: Value| json!({"containers": [fields]});
        for (spec, expected) in [
            (json!({"resources": {"limits": {"cpu": "1"}}}), Feature::PodResources),
            (container(json!({"image": COPY_IMAGE})), Feature::VolumeCopies),
            (container(json!({"image": "balsa.internal/a/b"})), Feature::BuiltInImages),
            (json!({"hostUsers": false}), Feature::UserNamespaces),
            (json!({"volumes": [{"image": {"reference": "a"}}]}), Feature::ImageVolumes),
            (container(json!({"volumeMounts": [{"recursiveReadOnly": "Enabled"}]})), Feature::RecursiveReadOnly),
            (json!({"securityContext": {"supplementalGroupsPolicy": "Strict"}}), Feature::StrictGroups),
            (container(json!({"securityContext": {"seLinuxOptions": {"level": "s0"}}})), Feature::SeLinux),
            (container(json!({"lifecycle": {"stopSignal": "SIGQUIT"}})), Feature::StopSignal),
            (container(json!({"restartPolicy": "Never"})), Feature::RestartRules),
            (container(json!({"env": [{"valueFrom": {"fileKeyRef": {"key": "A"}}}]})), Feature::EnvFiles),
        ] {
            assert_eq!(of_spec(Pod::of(&json!({"spec": spec}))), [expected]);
        }
        assert_eq!(of_spec(Pod::of(&json!({"metadata": {"annotations": {USER: "app"}}}))), [Feature::ImageContents]);
        let plain = json!({"hostUsers": true, "resources": {}, "securityContext": {"seLinuxOptions": {}}});
        assert_eq!(of_spec(Pod::of(&json!({"spec": plain}))), []);
    }
}
