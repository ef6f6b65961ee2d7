//! PersistentVolumeClaim: a namespace's request for a volume.
//!
//! Rules: kubernetes.io/docs/concepts/storage/persistent-volumes#persistentvolumeclaims.

use super::age;
use super::net::texts;
use crate::registry::{self, BASE, Kind, TEXT, column, wide};
use crate::selector::validate_label_selector;
use crate::storage::{self, bytes};
use crate::strategy::{Objects, Strategy, Tier};
use crate::views::{ClaimPhase, PersistentVolumeClaim, StorageClass, TypedObjectReference, VolumeMode};
use crate::volumes::backup::RESTORE_FROM;
use crate::volumes::{PROVISIONER, SIZED_DRIVER, moves};
use crate::{FieldErrors, Key, Status, Timestamp, Value, ValueExt, schema, validate};

const MODES: [(&str, &str); 4] =
    [("ReadWriteOnce", "RWO"), ("ReadOnlyMany", "ROX"), ("ReadWriteMany", "RWX"), ("ReadWriteOncePod", "RWOP")];
const REQUEST: &str = "spec.resources.requests.storage";

const ATTRIBUTES_CLASS: &str = "spec.volumeAttributesClassName";

pub const KIND: Kind = Kind {
    id: registry::PERSISTENT_VOLUME_CLAIM,
    kind: "PersistentVolumeClaim",
    plural: "persistentvolumeclaims",
    singular: "persistentvolumeclaim",
    short_names: &["pvc"],
    schema: "io.k8s.api.core.v1.PersistentVolumeClaim",
    define: schema::define::<k8s_openapi::api::core::v1::PersistentVolumeClaim>,
    has_status: true,
    columns: &[
        column("Status", TEXT),
        column("Volume", TEXT),
        column("Capacity", TEXT),
        column("Access Modes", TEXT),
        column("StorageClass", TEXT),
        column("VolumeAttributesClass", TEXT),
        column("Age", TEXT),
        wide("VolumeMode"),
    ],
    row,
    default: |claim| {
        default(claim);
        mirror_data_source(claim);
    },
    validate: |claim, errors| {
        validate_spec(&PersistentVolumeClaim::of(claim).spec().tree(), "spec", errors);
        crate::volumes::backup::Policy::read(claim, errors);
    },
    validate_update,
    tier: Tier::Application,
    strategy: Strategy {
        prepare_create: |claim| storage::add_finalizer(claim, storage::CLAIM_PROTECTION),
        admit: |claim, old, objects, _| admit(claim, old, objects),
        returns_deleted: true,
        ..Strategy::DEFAULT
    },
    ..BASE
};

pub(super) fn short_modes(holder: &Value) -> String {
    let present = MODES.iter().filter(|(mode, _)| texts(holder, "accessModes").contains(mode));
    present.map(|(_, short)| *short).collect::<Vec<_>>().join(",")
}

pub(super) fn shown_phase(object: &Value) -> &str {
    let object = PersistentVolumeClaim::of(object);
    if object.metadata().deletion_timestamp().is_none() { object.status().phase().as_str() } else { "Terminating" }
}

pub(super) fn attributes_class(object: &Value) -> &str {
    PersistentVolumeClaim::of(object)
        .spec()
        .volume_attributes_class_name()
        .filter(|name| !name.is_empty())
        .unwrap_or("<unset>")
}

fn row(claim: &Value, now: Timestamp) -> Vec<Value> {
    let modes = short_modes(&PersistentVolumeClaim::of(claim).status().tree());
    let no_capacity = if PersistentVolumeClaim::of(claim).spec().volume_name().is_empty() { "" } else { "0" };
    let cells = [
        shown_phase(claim),
        PersistentVolumeClaim::of(claim).spec().volume_name(),
        PersistentVolumeClaim::of(claim).status().capacity().storage().as_str().unwrap_or(no_capacity),
        &modes,
        storage::class_name(claim),
        attributes_class(claim),
    ];
    cells
        .into_iter()
        .map(Value::from)
        .chain([age(claim, now), PersistentVolumeClaim::of(claim).spec().member("volumeMode").to_value()])
        .collect()
}

pub(super) fn default(claim: &mut Value) {
    PersistentVolumeClaim::edit(claim).spec().volume_mode().set_default(VolumeMode::Filesystem);
    PersistentVolumeClaim::edit(claim).status().phase().set_default(ClaimPhase::Pending);
}

/// `dataSource` and `dataSourceRef` name the same object, unless that is in another namespace.
fn mirror_data_source(claim: &mut Value) {
    let (source, reference) = (
        PersistentVolumeClaim::of(claim).spec().data_source().to_value(),
        PersistentVolumeClaim::of(claim).spec().data_source_ref().to_value(),
    );
    if reference.is_null() && !source.is_null() {
        PersistentVolumeClaim::edit(claim).spec().data_source_ref().set(source);
    } else if source.is_null() && !reference.is_null() && TypedObjectReference::of(&reference).namespace().is_empty() {
        PersistentVolumeClaim::edit(claim).spec().data_source().set(reference);
    }
}

/// A quota sees only the claim, so a `sized` claim names its provisioner from the start, and cannot drop it.
fn mark_sized(claim: &mut Value, old: Option<&Value>, objects: &dyn Objects) {
    let class = objects.get(&Key::new(registry::STORAGE_CLASS, "", storage::class_name(claim)));
    if old.is_some_and(|old| old.annotation(PROVISIONER) == Some(SIZED_DRIVER))
        || class.is_some_and(|class| class.view::<StorageClass>().provisioner() == SIZED_DRIVER)
    {
        PersistentVolumeClaim::edit(claim).metadata().annotations().insert(PROVISIONER, SIZED_DRIVER);
    }
}

/// Gives a new claim the default class, and lets a claim grow or change attributes only if its class allows that.
fn admit(claim: &mut Value, old: Option<&Value>, objects: &dyn Objects) -> Result<(), Status> {
    let Some(old) = old else {
        storage::assign_default_class(claim, objects);
        mark_sized(claim, None, objects);
        return Ok(());
    };
    mark_sized(claim, Some(old), objects);
    let class = objects.get(&Key::new(registry::STORAGE_CLASS, "", storage::class_name(old)));
    let grows = PersistentVolumeClaim::of(old).status().phase() == ClaimPhase::Bound
        && bytes(claim.at(REQUEST)) > bytes(old.at(REQUEST));
    if grows && class.is_none_or(|class| class.view::<StorageClass>().allow_volume_expansion() != Some(true)) {
        let why = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
        return Err(
            Status::forbidden(registry::must(KIND.id), PersistentVolumeClaim::of(claim).name(), why).at(REQUEST)
        );
    }
    let is_built_in =
        class.is_some_and(|class| crate::volumes::is_built_in(class.view::<StorageClass>().provisioner()));
    if is_built_in && ![old.text(ATTRIBUTES_CLASS), ""].contains(&claim.text(ATTRIBUTES_CLASS)) {
        let why = "built-in volumes have no attributes; remove spec.volumeAttributesClassName, or use a CSI driver";
        return Err(Status::forbidden(registry::must(KIND.id), PersistentVolumeClaim::of(claim).name(), why)
            .at(ATTRIBUTES_CLASS));
    }
    Ok(())
}

/// The warning for a claim that expects a `local` volume to be shared between nodes.
pub fn sharing_warning(claim: &Value, objects: &dyn Objects) -> Option<String> {
    let class = objects.get(&Key::new(registry::STORAGE_CLASS, "", storage::class_name(claim)))?;
    if !texts(claim, "spec.accessModes").contains(&"ReadWriteMany")
        || class.view::<StorageClass>().provisioner() != storage::LOCAL_DRIVER
    {
        return None;
    }
    Some("spec.accessModes: the volume is a directory on one node, so all its pods run there; use a CSI driver for ReadWriteMany across nodes".into())
}

/// The rules that claims and volumes share. `size` is the path of the amount of storage.
pub(super) fn validate_common(spec: &Value, base: &str, size: &str, errors: &mut FieldErrors) {
    let (path, modes, known) = (format!("{base}.accessModes"), texts(spec, "accessModes"), MODES.map(|(mode, _)| mode));
    if modes.is_empty() {
        errors.required(&path, "at least 1 access mode is required");
    }
    for mode in modes.iter().filter(|mode| !known.contains(mode)) {
        errors.unsupported(&path, &Value::from(*mode), &known);
    }
    if modes.contains(&"ReadWriteOncePod") && modes.iter().any(|mode| *mode != "ReadWriteOncePod") {
        errors.forbidden(&path, "may not use ReadWriteOncePod with other access modes");
    }
    match spec.at(size) {
        Value::Null => errors.required(format!("{base}.{size}"), ""),
        amount if bytes(amount) <= 0 => errors.invalid(format!("{base}.{size}"), amount, "must be greater than zero"),
        _ => {}
    }
    if !spec.text("storageClassName").is_empty() {
        validate::name(
            validate::NameRule::Subdomain,
            spec.at("storageClassName"),
            &format!("{base}.storageClassName"),
            errors,
        );
    }
    validate::one_of(spec, base, "volumeMode", &["Block", "Filesystem"], errors);
    if !spec.text("volumeAttributesClassName").is_empty() {
        let path = format!("{base}.volumeAttributesClassName");
        validate::name(validate::NameRule::Subdomain, spec.at("volumeAttributesClassName"), &path, errors);
    }
}

fn validate_spec(spec: &Value, base: &str, errors: &mut FieldErrors) {
    validate_common(spec, base, "resources.requests.storage", errors);
    validate_label_selector(spec.at("selector"), &format!("{base}.selector"), errors);
}

/// Validates the template of a claim, in a StatefulSet or an ephemeral volume.
pub(super) fn validate_template(template: &Value, path: &str, errors: &mut FieldErrors) {
    validate::labels(template.at("metadata.labels"), &format!("{path}.metadata.labels"), errors);
    validate::annotations(template.at("metadata.annotations"), &format!("{path}.metadata.annotations"), errors);
    validate_spec(template.at("spec"), &format!("{path}.spec"), errors);
    for key in moves::REQUESTS.into_iter().filter(|key| template.annotation(key).is_some()) {
        let why = "a template cannot request a move; set the annotation on the claim";
        errors.forbidden(format!("{path}.metadata.annotations[{key}]"), why);
    }
}

fn validate_update(new: &Value, old: &Value, errors: &mut FieldErrors) {
    let is_bound = old.text("status.phase") == "Bound";
    let fixed = |claim: &Value| {
        let mut claim = crate::json!({"spec": claim.at("spec")});
        let set_once = ["spec.volumeName", "spec.storageClassName"].into_iter().filter(|path| old.at(path).is_null());
        let mutable: &[&str] = if is_bound { &[REQUEST, "spec.volumeAttributesClassName"] } else { &[] };
        set_once.chain(mutable.iter().copied()).for_each(|path| drop(claim.remove_at(path)));
        claim
    };
    if fixed(new) != fixed(old) {
        let changed = crate::json::differences(&fixed(old), &fixed(new)).join(", ");
        errors.forbidden(
            "spec",
            &format!("spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims; changed: {changed}"),
        );
    }
    let source = new.annotation(RESTORE_FROM);
    if is_bound && source.is_some() && source != old.annotation(RESTORE_FROM) {
        let why = "a bound claim cannot be restored; create a new claim with this annotation";
        errors.forbidden(format!("metadata.annotations[{RESTORE_FROM}]"), why);
    }
    let size = bytes(new.at(REQUEST));
    if is_bound && size < bytes(old.at(REQUEST)) && size <= bytes(old.at("status.capacity.storage")) {
        errors.forbidden(REQUEST, "field can not be less than status.capacity");
    }
}
