//! StorageClass: how the volumes of claims are provisioned.
//!
//! Rules: kubernetes.io/docs/concepts/storage/storage-classes.

use super::age;
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::storage::{self, LOCAL_DRIVER};
use crate::strategy::Strategy;
use crate::views::{BindingMode, ReclaimPolicy, StorageClass};
use crate::{FieldErrors, Timestamp, Value, ValueExt, schema, validate, volumes};

pub const KIND: Kind = Kind {
    id: registry::STORAGE_CLASS,
    group: "storage.k8s.io",
    kind: "StorageClass",
    plural: "storageclasses",
    singular: "storageclass",
    short_names: &["sc"],
    schema: "io.k8s.api.storage.v1.StorageClass",
    define: schema::define::<k8s_openapi::api::storage::v1::StorageClass>,
    namespaced: false,
    columns: &[
        column("Provisioner", TEXT),
        column("ReclaimPolicy", TEXT),
        column("VolumeBindingMode", TEXT),
        column("AllowVolumeExpansion", TEXT),
        column("Age", TEXT),
    ],
    row,
    default,
    validate,
    warn,
    validate_update,
    strategy: Strategy { returns_deleted: true, ..Strategy::DEFAULT },
    ..BASE
};

fn row(class: &Value, now: Timestamp) -> Vec<Value> {
    let mut cells: Vec<Value> =
        ["provisioner", "reclaimPolicy", "volumeBindingMode"].map(|field| class.at(field).clone()).into();
    cells.extend([(StorageClass::of(class).allow_volume_expansion() == Some(true)).into(), age(class, now)]);
    cells
}

fn default(class: &mut Value) {
    StorageClass::edit(class).reclaim_policy().set_default(ReclaimPolicy::Delete);
    let is_local = volumes::is_built_in(StorageClass::of(class).provisioner());
    StorageClass::edit(class).volume_binding_mode().set_default(if is_local {
        BindingMode::WaitForFirstConsumer
    } else {
        BindingMode::Immediate
    });
}

fn validate(class: &Value, errors: &mut FieldErrors) {
    match class.text("provisioner") {
        "" => errors.required("provisioner", ""),
        name => validate::qualified_name(&name.to_lowercase(), "provisioner", errors),
    }
    validate::one_of(class, "", "reclaimPolicy", &["Delete", "Retain"], errors);
    let is_local = volumes::is_built_in(class.text("provisioner"));
    validate::one_of(
        class,
        "",
        "volumeBindingMode",
        if is_local { &[storage::WAIT] } else { &["Immediate", storage::WAIT] },
        errors,
    );
    if class.text("provisioner") == volumes::SIZED_DRIVER {
        validate_sized(class, errors);
    }
    for (i, term) in class.items("allowedTopologies").iter().enumerate() {
        for (j, expression) in term.items("matchLabelExpressions").iter().enumerate() {
            let path = format!("allowedTopologies[{i}].matchLabelExpressions[{j}]");
            validate::qualified_name(expression.text("key"), &format!("{path}.key"), errors);
            if expression.items("values").is_empty() {
                errors.required(format!("{path}.values"), "");
            }
        }
    }
}

fn validate_sized(class: &Value, errors: &mut FieldErrors) {
    let parameters = class.at("parameters");
    validate::one_of(parameters, "parameters", "fsType", &["ext4", "xfs"], errors);
    for key in parameters.as_object().into_iter().flatten().map(|(key, _)| key).filter(|key| *key != "fsType") {
        errors.unsupported(format!("parameters[{key}]"), &Value::from(key.as_str()), &["fsType"]);
    }
}

fn warn(class: &Value) -> Vec<String> {
    let unused = ["parameters", "mountOptions"]
        .into_iter()
        .filter(|field| StorageClass::of(class).provisioner() == LOCAL_DRIVER && !class.at(field).is_null());
    unused.map(|field| format!("{field}: has no effect with the provisioner {LOCAL_DRIVER}")).collect()
}

fn validate_update(new: &Value, old: &Value, errors: &mut FieldErrors) {
    for field in
        ["provisioner", "parameters", "reclaimPolicy"].into_iter().filter(|field| new.at(field) != old.at(field))
    {
        errors.forbidden(field, &format!("updates to {field} are forbidden."));
    }
    validate::immutable(new, old, "volumeBindingMode", errors);
}
