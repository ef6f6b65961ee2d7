//! The kinds through which CSI drivers and their sidecars work.
//!
//! Rules: kubernetes-csi.github.io/docs.

use super::net::texts;
use super::{age, require};
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::schema::define;
use crate::strategy::Strategy;
use crate::views::{CSIDriver, CSINode, VolumeAttachment};
use crate::{FieldErrors, Timestamp, Value, ValueExt, json, validate};
use k8s_openapi::api as k;

pub const ATTRIBUTES_PROTECTION: &str = "kubernetes.io/vac-protection";
const CLUSTER_WIDE: Kind = Kind { namespaced: false, strategy: Strategy::RETURNS_DELETED, ..BASE };

fn immutable(new: &Value, old: &Value, paths: &[&str], errors: &mut FieldErrors) {
    paths.iter().for_each(|path| validate::immutable(new, old, path, errors));
}

fn validate_driver(driver: &Value, errors: &mut FieldErrors) {
    const MODES: [&str; 2] = ["Ephemeral", "Persistent"];
    require(driver, "", &["spec"], errors);
    validate::one_of(
        &CSIDriver::of(driver).spec().tree(),
        "spec",
        "fsGroupPolicy",
        &["File", "None", "ReadWriteOnceWithFSType"],
        errors,
    );
    for (i, mode) in CSIDriver::of(driver).spec().volume_lifecycle_modes().iter().enumerate() {
        if !MODES.contains(&mode) {
            errors.unsupported(format!("spec.volumeLifecycleModes[{i}]"), &mode.into(), &MODES);
        }
    }
    for (i, request) in CSIDriver::of(driver).spec().token_requests().iter().enumerate() {
        crate::token::validate_lifetime(&request.tree(), &format!("spec.tokenRequests[{i}]"), errors);
    }
}

fn driver_row(driver: &Value, now: Timestamp) -> Vec<Value> {
    let flag = |name: &str| Value::from(CSIDriver::of(driver).spec().member(name).as_bool() == Some(true));
    let audiences =
        Vec::from_iter(CSIDriver::of(driver).spec().token_requests().iter().map(|request| request.audience()));
    vec![
        flag("attachRequired"),
        flag("podInfoOnMount"),
        flag("storageCapacity"),
        if audiences.is_empty() { "<unset>".into() } else { audiences.join(",").into() },
        flag("requiresRepublish"),
        texts(driver, "spec.volumeLifecycleModes").join(",").into(),
        age(driver, now),
    ]
}

fn attachment_row(attachment: &Value, now: Timestamp) -> Vec<Value> {
    let names =
        ["spec.attacher", "spec.source.persistentVolumeName", "spec.nodeName"].map(|path| attachment.text(path).into());
    names
        .into_iter()
        .chain([(VolumeAttachment::of(attachment).status().attached() == Some(true)).into(), age(attachment, now)])
        .collect()
}

fn default_driver(driver: &mut Value) {
    ["podInfoOnMount", "requiresRepublish", "seLinuxMount", "storageCapacity"]
        .iter()
        .for_each(|field| driver.default_to(&format!("spec.{field}"), false));
    CSIDriver::edit(driver).spec().attach_required().set_default(true);
    CSIDriver::edit(driver).spec().fs_group_policy().set_default("ReadWriteOnceWithFSType");
    CSIDriver::edit(driver).spec().volume_lifecycle_modes().set_default(json!(["Persistent"]));
}

pub const CSI_DRIVER: Kind = Kind {
    id: registry::CSI_DRIVER,
    group: "storage.k8s.io",
    kind: "CSIDriver",
    plural: "csidrivers",
    singular: "csidriver",
    schema: "io.k8s.api.storage.v1.CSIDriver",
    define: define::<k::storage::v1::CSIDriver>,
    default: default_driver,
    validate: validate_driver,
    validate_update: |new, old, errors| {
        immutable(new, old, &["spec.attachRequired", "spec.volumeLifecycleModes"], errors)
    },
    columns: &[
        column("AttachRequired", "boolean"),
        column("PodInfoOnMount", "boolean"),
        column("StorageCapacity", "boolean"),
        column("TokenRequests", TEXT),
        column("RequiresRepublish", "boolean"),
        column("Modes", TEXT),
        column("Age", TEXT),
    ],
    row: driver_row,
    ..CLUSTER_WIDE
};

pub const CSI_NODE: Kind = Kind {
    id: registry::CSI_NODE,
    group: "storage.k8s.io",
    kind: "CSINode",
    plural: "csinodes",
    singular: "csinode",
    schema: "io.k8s.api.storage.v1.CSINode",
    define: define::<k::storage::v1::CSINode>,
    columns: &[column("Drivers", registry::INT), column("Age", TEXT)],
    row: |node, now| vec![CSINode::of(node).spec().drivers().len().into(), age(node, now)],
    validate: |object, errors| require(object, "", &["spec"], errors),
    ..CLUSTER_WIDE
};

pub const CSI_CAPACITY: Kind = Kind {
    id: registry::CSI_CAPACITY,
    group: "storage.k8s.io",
    kind: "CSIStorageCapacity",
    plural: "csistoragecapacities",
    singular: "csistoragecapacity",
    namespaced: true,
    columns: &[column("Created At", "date")],
    row: super::rbac::role_row,
    strategy: Strategy::DEFAULT,
    schema: "io.k8s.api.storage.v1.CSIStorageCapacity",
    define: define::<k::storage::v1::CSIStorageCapacity>,
    validate: |object, errors| require(object, "", &["storageClassName"], errors),
    ..CLUSTER_WIDE
};

pub const VOLUME_ATTACHMENT: Kind = Kind {
    id: registry::VOLUME_ATTACHMENT,
    group: "storage.k8s.io",
    kind: "VolumeAttachment",
    plural: "volumeattachments",
    singular: "volumeattachment",
    has_status: true,
    schema: "io.k8s.api.storage.v1.VolumeAttachment",
    define: define::<k::storage::v1::VolumeAttachment>,
    validate: |object, errors| require(object, "", &["spec.attacher", "spec.nodeName", "spec.source"], errors),
    validate_update: |new, old, errors| immutable(new, old, &["spec"], errors),
    columns: &[
        column("Attacher", TEXT),
        column("PV", TEXT),
        column("Node", TEXT),
        column("Attached", "boolean"),
        column("Age", TEXT),
    ],
    row: attachment_row,
    ..CLUSTER_WIDE
};

pub const VOLUME_ATTRIBUTES_CLASS: Kind = Kind {
    id: registry::VOLUME_ATTRIBUTES_CLASS,
    group: "storage.k8s.io",
    kind: "VolumeAttributesClass",
    plural: "volumeattributesclasses",
    singular: "volumeattributesclass",
    short_names: &["vac"],
    strategy: Strategy {
        admit: |class, old, _, _| {
            if old.is_none() {
                crate::storage::add_finalizer(class, ATTRIBUTES_PROTECTION);
            }
            Ok(())
        },
        ..Strategy::RETURNS_DELETED
    },
    schema: "io.k8s.api.storage.v1.VolumeAttributesClass",
    define: define::<k::storage::v1::VolumeAttributesClass>,
    validate: |object, errors| require(object, "", &["driverName", "parameters"], errors),
    validate_update: |new, old, errors| immutable(new, old, &["driverName", "parameters"], errors),
    columns: &[column("DriverName", TEXT), column("Age", TEXT)],
    row: |class, now| vec![class.at("driverName").clone(), age(class, now)],
    ..CLUSTER_WIDE
};
