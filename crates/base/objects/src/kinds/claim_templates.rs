//! The update of a StatefulSet's `volumeClaimTemplates`. Only the storage request can change. It can shrink only after it has
//! grown, so that a rollback works. The claims then keep their size.
//!
//! Kubernetes rejects every change.

use crate::meaning::meaning;
use crate::storage::{self, bytes};
use crate::strategy::Objects;
use crate::views::{PersistentVolumeClaim, StatefulSet, StorageClass};
use crate::{FieldErrors, Key, Status, Value, registry};
use std::collections::BTreeSet;

/// On a StatefulSet: the names of the templates whose request was raised, separated by commas. The masters maintain it.
pub const GROWN: &str = "balsa.dev/grown-claim-templates";
const PATH: &str = "spec.volumeClaimTemplates";
const RECREATE: &str = "delete the StatefulSet with --cascade=orphan and create it again";

pub fn requested_bytes(claim: PersistentVolumeClaim) -> i64 {
    bytes(&claim.spec().resources().requests().storage().tree())
}

pub fn grown_templates(set: StatefulSet<'_>) -> impl Iterator<Item = &str> {
    set.annotation(GROWN).unwrap_or_default().split(',').filter(|name| !name.is_empty())
}

fn request_path(position: usize) -> String {
    format!("{PATH}[{position}].spec.resources.requests.storage")
}

fn without_requests(set: StatefulSet) -> Value {
    let without_request = |template: PersistentVolumeClaim| {
        let mut template = template.to_value();
        PersistentVolumeClaim::edit(&mut template).spec().resources().requests().insert("storage", "1");
        meaning(&template)
    };
    set.spec().volume_claim_templates().iter().map(without_request).collect()
}

pub(super) fn validate_update(new: StatefulSet, old: StatefulSet, errors: &mut FieldErrors) {
    if without_requests(new) != without_requests(old) {
        let why = format!("field is immutable, except for a larger storage request; to change it, {RECREATE}");
        return errors.forbidden(PATH, &why);
    }
    let pairs = new.spec().volume_claim_templates().iter().zip(old.spec().volume_claim_templates());
    let has_grown = |name: &str| grown_templates(old).any(|grown| grown == name);
    for (position, (new, old)) in pairs.enumerate() {
        if requested_bytes(new) < requested_bytes(old) && !has_grown(old.name()) {
            let why = format!("a volume cannot shrink; to give new claims a smaller size, {RECREATE}");
            errors.forbidden(request_path(position), &why);
        }
    }
}

/// Why the claims of a template cannot grow.
fn obstacle(template: PersistentVolumeClaim, objects: &dyn Objects) -> Option<String> {
    let mut claim = template.to_value();
    storage::assign_default_class(&mut claim, objects);
    let name = storage::class_name(&claim);
    let Some(class) = objects.get(&Key::new(registry::STORAGE_CLASS, "", name)) else {
        return Some("a larger request needs a StorageClass with allowVolumeExpansion".into());
    };
    if class.view::<StorageClass>().allow_volume_expansion() != Some(true) {
        return Some(format!("a larger request needs allowVolumeExpansion in the StorageClass {name}"));
    }
    None
}

/// Rejects a growth that the class does not allow, and records the others.
pub(super) fn admit(set: &mut Value, old: Option<StatefulSet>, objects: &dyn Objects) -> Result<(), Status> {
    let Some(old) = old else { return Ok(()) };
    let (new, mut errors) = (StatefulSet::of(set), FieldErrors::default());
    let mut grown = BTreeSet::from_iter(grown_templates(old));
    let pairs = new.spec().volume_claim_templates().iter().zip(old.spec().volume_claim_templates());
    for (position, (new, old)) in pairs.enumerate() {
        if new.name() != old.name() || requested_bytes(new) <= requested_bytes(old) {
            continue;
        }
        grown.insert(old.name());
        if let Some(why) = obstacle(new, objects) {
            errors.forbidden(request_path(position), &why);
        }
    }
    if !errors.is_empty() {
        return Err(Status::invalid(registry::must(registry::STATEFUL_SET), new.name(), errors));
    }
    if !grown.is_empty() {
        StatefulSet::edit(set).metadata().annotations().insert(GROWN, Vec::from_iter(grown).join(","));
    }
    Ok(())
}
