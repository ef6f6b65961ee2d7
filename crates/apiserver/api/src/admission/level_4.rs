//! Rejects the fields of feature level 4 while the cluster may have an older master.
//!
//! Such a master would start a pod without its block device, or provision an empty volume instead of restoring one.

use objects::views::{Container, PersistentVolumeClaim, PodSpec, StatefulSet};
use objects::volumes::{SIZED_DRIVER, backup};
use objects::{Kind, Status, Value, ValueExt, registry};
use state::View;

/// Where pods and workloads have a pod's `spec`.
const POD_SPECS: [&str; 4] = ["spec", "spec.template.spec", "spec.jobTemplate.spec.template.spec", "template.spec"];
const CONTAINER_LISTS: [&str; 3] = ["containers", "initContainers", "ephemeralContainers"];

/// A field that the stored object already has stays allowed, so that the object can still be updated and deleted.
pub(super) fn require(kind: &Kind, object: &Value, old: Option<&Value>, view: &View) -> Result<(), Status> {
    if view.state().feature_level() >= 4 || kind.id.is_custom() {
        return Ok(());
    }
    let stored = old.map(|old| fields(kind, old)).unwrap_or_default();
    match fields(kind, object).into_iter().find(|field| !stored.contains(field)) {
        Some(field) => super::require_level(view, 4, &field),
        None => Ok(()),
    }
}

/// Describes each use of level 4 in an object.
fn fields(kind: &Kind, object: &Value) -> Vec<String> {
    let mut found = Vec::new();
    match kind.id {
        registry::PERSISTENT_VOLUME_CLAIM => of_claim(object, &mut found),
        registry::PERSISTENT_VOLUME => {
            attributes_class(object, &mut found);
            sized_driver(object, "spec.csi.driver", &mut found);
        }
        registry::STORAGE_CLASS => sized_driver(object, "provisioner", &mut found),
        _ => {
            for template in StatefulSet::of(object).spec().volume_claim_templates() {
                of_claim(&template.tree(), &mut found);
            }
            for path in POD_SPECS {
                of_pod_spec(object.at(path), &mut found);
            }
        }
    }
    found
}

fn of_pod_spec(spec: &Value, found: &mut Vec<String>) {
    for list in CONTAINER_LISTS {
        if spec.items(list).iter().any(|container| !Container::of(container).volume_devices().is_empty()) {
            found.push(format!("{list}[].volumeDevices"));
        }
    }
    for volume in PodSpec::of(spec).volumes() {
        of_claim(&volume.ephemeral().volume_claim_template().tree(), found);
    }
}

fn of_claim(claim: &Value, found: &mut Vec<String>) {
    attributes_class(claim, found);
    for key in [backup::RESTORE_FROM, backup::SCHEDULE, backup::NOW] {
        if claim.annotation(key).is_some() {
            found.push(format!("the annotation {key}"));
        }
    }
}

fn attributes_class(object: &Value, found: &mut Vec<String>) {
    if !PersistentVolumeClaim::of(object).spec().volume_attributes_class_name().unwrap_or_default().is_empty() {
        found.push("spec.volumeAttributesClassName".into());
    }
}

fn sized_driver(object: &Value, path: &str, found: &mut Vec<String>) {
    if object.text(path) == SIZED_DRIVER {
        found.push(format!("{path}: {SIZED_DRIVER}"));
    }
}
