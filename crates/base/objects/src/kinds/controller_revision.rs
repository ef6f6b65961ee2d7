//! ControllerRevision: one version of the pod template of a StatefulSet or DaemonSet.
//!
//! Rules: kubernetes.io/docs/reference/kubernetes-api/workload-resources/controller-revision-v1.

use super::{age, or_none};
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::strategy::Tier;
use crate::views::ControllerRevision;
use crate::{FieldErrors, Timestamp, Value, ValueExt, schema, validate};

pub const KIND: Kind = Kind {
    id: registry::CONTROLLER_REVISION,
    group: "apps",
    kind: "ControllerRevision",
    plural: "controllerrevisions",
    singular: "controllerrevision",
    schema: "io.k8s.api.apps.v1.ControllerRevision",
    define: schema::define::<k8s_openapi::api::apps::v1::ControllerRevision>,
    columns: &[column("Controller", TEXT), column("Revision", TEXT), column("Age", TEXT)],
    row,
    default: |revision| ControllerRevision::edit(revision).revision().set_default(0),
    validate,
    validate_update: |new, old, errors| validate::immutable(new, old, "data", errors),
    tier: Tier::Observed,
    ..BASE
};

fn row(revision: &Value, now: Timestamp) -> Vec<Value> {
    let owner = ControllerRevision::of(revision)
        .metadata()
        .owner_references()
        .iter()
        .find(|owner| owner.controller() == Some(true));
    let owner = owner.map(|owner| format!("{}.apps/{}", owner.kind().to_lowercase(), owner.name()));
    vec![or_none(&owner.unwrap_or_default()), ControllerRevision::of(revision).revision().into(), age(revision, now)]
}

fn validate(revision: &Value, errors: &mut FieldErrors) {
    if revision.at("data").is_null() {
        errors.required("data", "data is mandatory");
    }
    validate::non_negative(revision, "", "revision", errors);
}
