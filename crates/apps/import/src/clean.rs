//! Removes what the source cluster assigned to an object, so that the target assigns its own.

use inventory::group_and_kind;
use objects::Value;
use objects::views::{Container, Job, Namespace, Object, Secret, Service};

const METADATA: [&str; 6] =
    ["resourceVersion", "creationTimestamp", "generation", "selfLink", "finalizers", "generateName"];
pub(crate) const ASSIGNED_ANNOTATIONS: [&str; 10] = [
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
    "kubernetes.io/service-account.uid",
    "control-plane.alpha.kubernetes.io/leader",
    crate::target::DIGEST,
];
const JOB_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];

fn remove_keys(object: &mut Value, pointer: &str, keys: &[&str]) {
    if let Some(Value::Object(fields)) = object.pointer_mut(pointer) {
        fields.retain(|key, _| !keys.contains(&key.as_str()));
    }
}

/// The token volume that admission added names the source's objects, and would be added a second time.
fn remove_token_volume(pod: &mut Value) {
    let is_token = |item: Container| item.name().starts_with("kube-api-access-");
    let remove = |parent: &mut Value, list: &str| {
        if let Some(Value::Array(items)) = parent.get_mut(list) {
            items.retain(|item| !is_token(Container::of(item)));
        }
    };
    let Some(spec) = pod.get_mut("spec") else { return };
    remove(spec, "volumes");
    for list in ["containers", "initContainers"] {
        let containers = spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        containers.for_each(|container| remove(container, "volumeMounts"));
    }
}

/// The UID, the owner references, the managed fields and a custom resource's status stay for `target` to map.
pub(crate) fn clean(object: &mut Value) {
    remove_keys(object, "/metadata", &METADATA);
    remove_keys(object, "/metadata/annotations", &ASSIGNED_ANNOTATIONS);
    let was_stored = !Object::of(object).uid().is_empty();
    if crate::classify::is_built_in(object) {
        Object::edit(object).status().remove();
    }
    match group_and_kind(object) {
        ("", "Service") if was_stored && Service::of(object).spec().cluster_ip() != "None" => {
            remove_keys(object, "/spec", &["clusterIP", "clusterIPs", "ipFamilies"]);
        }
        ("", "Pod") if was_stored => {
            remove_keys(
                object,
                "/spec",
                &["nodeName", "priority", "preemptionPolicy", "overhead", "ephemeralContainers"],
            );
            remove_token_volume(object);
        }
        ("", "Secret") if Secret::of(object).type_() == "kubernetes.io/service-account-token" => {
            Secret::edit(object).data().remove()
        }
        ("", "PersistentVolume") => remove_keys(object, "/spec/claimRef", &["uid", "resourceVersion"]),
        ("", "Namespace") => Namespace::edit(object).spec().remove(),
        ("batch", "Job") if Job::of(object).spec().manual_selector() != Some(true) => {
            Job::edit(object).spec().selector().remove();
            remove_keys(object, "/metadata/labels", &JOB_LABELS);
            remove_keys(object, "/spec/template/metadata/labels", &JOB_LABELS);
        }
        _ => {}
    }
}
