//! ReplicationController: the predecessor of ReplicaSet, with an equality selector.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/controllers/replicationcontroller.

use super::workload;
use crate::registry::{self, BASE, INT, Kind, TEXT, column, wide};
use crate::strategy::Tier;
use crate::views::Workload;
use crate::{Value, ValueExt, schema};

pub const KIND: Kind = Kind {
    id: registry::REPLICATION_CONTROLLER,
    kind: "ReplicationController",
    plural: "replicationcontrollers",
    singular: "replicationcontroller",
    short_names: &["rc"],
    categories: &["all"],
    schema: "io.k8s.api.core.v1.ReplicationController",
    define: schema::define::<k8s_openapi::api::core::v1::ReplicationController>,
    has_status: true,
    has_scale: true,
    selectable: &["status.replicas"],
    columns: &[
        column("Desired", INT),
        column("Current", INT),
        column("Ready", INT),
        column("Age", TEXT),
        wide("Containers"),
        wide("Images"),
        wide("Selector"),
    ],
    row: workload::replica_set_row,
    default,
    validate: workload::validate_replica_set,
    warn: workload::warn,
    validate_status: workload::validate_replica_set_status,
    generation_of: &["spec"],
    template: "spec.template",
    tier: Tier::Application,
    ..BASE
};

fn default(controller: &mut Value) {
    let labels = Workload::of(controller).spec().template().metadata().labels().to_value();
    for path in ["spec.selector", "metadata.labels"].into_iter().filter(|_| !labels.is_null()) {
        controller.default_to(path, labels.clone());
    }
    workload::default_replica_set(controller);
}
