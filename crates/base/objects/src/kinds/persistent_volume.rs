//! PersistentVolume: storage that outlives a pod.
//!
//! Rules: kubernetes.io/docs/concepts/storage/persistent-volumes.

use super::{age, placement, volume, volume_claim};
use crate::registry::{self, BASE, Kind, TEXT, column, wide};
use crate::storage::{self, LOCAL_DRIVER};
use crate::strategy::Strategy;
use crate::views::{PersistentVolume, ReclaimPolicy, VolumeMode};
use crate::{FieldErrors, Timestamp, Value, ValueExt, json, schema, validate};

/// The fields of the spec that are not a volume source.
const SETTINGS: [&str; 9] = [
    "accessModes",
    "capacity",
    "claimRef",
    "mountOptions",
    "nodeAffinity",
    "persistentVolumeReclaimPolicy",
    "storageClassName",
    "volumeAttributesClassName",
    "volumeMode",
];

pub const KIND: Kind = Kind {
    id: registry::PERSISTENT_VOLUME,
    kind: "PersistentVolume",
    plural: "persistentvolumes",
    singular: "persistentvolume",
    short_names: &["pv"],
    schema: "io.k8s.api.core.v1.PersistentVolume",
    define: schema::define::<k8s_openapi::api::core::v1::PersistentVolume>,
    namespaced: false,
    has_status: true,
    columns: &[
        column("Capacity", TEXT),
        column("Access Modes", TEXT),
        column("Reclaim Policy", TEXT),
        column("Status", TEXT),
        column("Claim", TEXT),
        column("StorageClass", TEXT),
        column("VolumeAttributesClass", TEXT),
        column("Reason", TEXT),
        column("Age", TEXT),
        wide("VolumeMode"),
    ],
    row,
    default,
    validate,
    warn,
    validate_update,
    strategy: Strategy { prepare_create, returns_deleted: true, ..Strategy::DEFAULT },
    ..BASE
};

fn sources(volume: &Value) -> impl Iterator<Item = (&String, &Value)> {
    volume.at("spec").as_object().into_iter().flatten().filter(|(field, _)| !SETTINGS.contains(&field.as_str()))
}

/// Why workers cannot mount this volume.
pub fn unmountable(volume: &Value) -> Option<String> {
    match sources(volume).next()?.0.as_str() {
        "csi" if PersistentVolume::of(volume).spec().csi().driver() != LOCAL_DRIVER => None,
        "csi" | "hostPath" | "nfs" if PersistentVolume::of(volume).spec().volume_mode() == VolumeMode::Block => {
            Some("spec.volumeMode: only CSI and local volumes can be raw block volumes".into())
        }
        "csi" | "local" | "hostPath" | "nfs" => None,
        name => Some(format!("spec.{name}: workers mount only csi, local, hostPath and nfs volumes")),
    }
}

fn row(volume: &Value, now: Timestamp) -> Vec<Value> {
    let claim = PersistentVolume::of(volume).spec().claim_ref();
    let claim = if !claim.is_set() { String::new() } else { format!("{}/{}", claim.namespace(), claim.name()) };
    let modes = volume_claim::short_modes(&PersistentVolume::of(volume).spec().tree());
    let cells = [
        PersistentVolume::of(volume).spec().capacity().storage().as_str().unwrap_or_default(),
        &modes,
        PersistentVolume::of(volume).spec().persistent_volume_reclaim_policy().as_str(),
        volume_claim::shown_phase(volume),
        &claim,
        storage::class_name(volume),
        volume_claim::attributes_class(volume),
        PersistentVolume::of(volume).status().reason(),
    ];
    cells
        .into_iter()
        .map(Value::from)
        .chain([age(volume, now), PersistentVolume::of(volume).spec().member("volumeMode").to_value()])
        .collect()
}

fn prepare_create(volume: &mut Value) {
    storage::add_finalizer(volume, storage::VOLUME_PROTECTION);
    let status = json!({"phase": "Pending", "lastPhaseTransitionTime": PersistentVolume::of(volume).metadata().member("creationTimestamp")});
    PersistentVolume::edit(volume).status().set(status);
}

fn default(volume: &mut Value) {
    PersistentVolume::edit(volume).spec().persistent_volume_reclaim_policy().set_default(ReclaimPolicy::Retain);
    PersistentVolume::edit(volume).spec().volume_mode().set_default(VolumeMode::Filesystem);
    if PersistentVolume::of(volume).spec().host_path().is_set() {
        PersistentVolume::edit(volume).spec().host_path().type_().set_default("");
    }
}

fn validate(object: &Value, errors: &mut FieldErrors) {
    let spec = object.at("spec");
    volume_claim::validate_common(spec, "spec", "capacity.storage", errors);
    validate::one_of(spec, "spec", "persistentVolumeReclaimPolicy", &["Delete", "Recycle", "Retain"], errors);
    if sources(object).next().is_none() {
        errors.required("spec", "must specify a volume type");
    }
    for (n, (name, source)) in sources(object).enumerate() {
        match name.as_str() {
            _ if n > 0 => errors.forbidden(format!("spec.{name}"), "may not specify more than 1 volume type"),
            "hostPath" | "nfs" => volume::source(name, source, "spec", errors),
            "local"
                if !source.text("path").starts_with('/') || source.text("path").split('/').any(|step| step == "..") =>
            {
                errors.invalid("spec.local.path", source.at("path"), "must be an absolute path without '..'");
            }
            "csi" if crate::volumes::is_built_in(source.text("driver")) => {
                validate::name(
                    validate::NameRule::Subdomain,
                    source.at("volumeHandle"),
                    "spec.csi.volumeHandle",
                    errors,
                );
            }
            "csi" => ["driver", "volumeHandle"]
                .into_iter()
                .filter(|field| source.text(field).is_empty())
                .for_each(|field| errors.required(format!("spec.csi.{field}"), "")),
            _ => {}
        }
    }
    let (path, terms) =
        ("spec.nodeAffinity.required.nodeSelectorTerms", spec.items("nodeAffinity.required.nodeSelectorTerms"));
    if terms.is_empty()
        && (!spec.at("nodeAffinity").is_null()
            || !spec.at("local").is_null()
            || crate::volumes::is_built_in(spec.text("csi.driver")))
    {
        errors.required(
            if spec.at("nodeAffinity").is_null() { "spec.nodeAffinity" } else { path },
            "a local volume requires node affinity with at least one term",
        );
    }
    terms.iter().enumerate().for_each(|(i, term)| placement::node_term(term, &format!("{path}[{i}]"), errors));
}

fn warn(volume: &Value) -> Vec<String> {
    let mut warnings = Vec::from_iter(unmountable(volume));
    if PersistentVolume::of(volume).spec().persistent_volume_reclaim_policy() == ReclaimPolicy::Recycle {
        warnings.push("spec.persistentVolumeReclaimPolicy: Recycle is deprecated, and is treated as Retain".into());
    }
    if PersistentVolume::of(volume).spec().mount_options().iter().any(|option| option != "ro")
        && ["spec.local", "spec.hostPath"].iter().any(|source| !volume.at(source).is_null())
    {
        warnings.push("spec.mountOptions: only `ro` has an effect on local and hostPath volumes".into());
    }
    warnings
}

fn validate_update(new: &Value, old: &Value, errors: &mut FieldErrors) {
    // A driver that learns to expand volumes can need a Secret for the existing ones.
    let mut fixed = new.clone();
    let has_secret = |volume: &Value| PersistentVolume::of(volume).spec().csi().controller_expand_secret_ref().is_set();
    if has_secret(new) && !has_secret(old) {
        PersistentVolume::edit(&mut fixed).spec().csi().controller_expand_secret_ref().remove();
    }
    if !sources(&fixed).eq(sources(old)) {
        errors.forbidden("spec.persistentvolumesource", "spec.persistentvolumesource is immutable after creation");
    }
    validate::immutable(new, old, "spec.volumeMode", errors);
    if !old.at("spec.nodeAffinity").is_null() {
        validate::immutable(new, old, "spec.nodeAffinity", errors);
    }
}
