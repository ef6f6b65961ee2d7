//! ControllerRevision: one version of the pod template of a StatefulSet or DaemonSet.
//!
//! Rules: kubernetes.io/docs/reference/kubernetes-api/workload-resources/controller-revision-v1.

use super::{age, or_none};
use crate::registry::{self, BASE, INT, Kind, TEXT, column};
use crate::strategy::Tier;
use crate::{FieldErrors, Timestamp, Value, ValueExt, schema, validate};

pub const KIND: Kind = Kind {
    id: registry::CONTROLLER_REVISION,
    group: "apps",
    kind: "ControllerRevision",
    plural: "controllerrevisions",
    singular: "controllerrevision",
    schema: "io.k8s.api.apps.v1.ControllerRevision",
    define: schema::define::<k8s_openapi::api::apps::v1::ControllerRevision>,
    columns: &[column("Controller", TEXT), column("Revision", INT), column("Age", TEXT)],
    row,
    default: |revision| revision.default_to("revision", 0),
    validate,
    validate_update: |new, old, errors| validate::immutable(new, old, "data", errors),
    tier: Tier::Observed,
    since: 2,
    ..BASE
};

fn row(revision: &Value, now: Timestamp) -> Vec<Value> {
    let owner = revision.items("metadata.ownerReferences").iter().find(|owner| owner.at("controller") == true);
    let owner = owner.map(|owner| format!("{}.apps/{}", owner.text("kind").to_lowercase(), owner.text("name")));
    vec![or_none(&owner.unwrap_or_default()), revision.at("revision").clone(), age(revision, now)]
}

fn validate(revision: &Value, errors: &mut FieldErrors) {
    if revision.at("data").is_null() {
        errors.required("data", "data is mandatory");
    }
    validate::non_negative(revision, "", "revision", errors);
}
