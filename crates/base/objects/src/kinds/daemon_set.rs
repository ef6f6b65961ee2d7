//! DaemonSet: one pod on each eligible node.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/controllers/daemonset.

use super::workload::{self, number};
use super::{age, or_none};
use crate::registry::{self, BASE, INT, Kind, TEXT, column, wide};
use crate::strategy::{Strategy, Tier};
use crate::views::{DaemonSet, Object, UpdateStrategy};
use crate::{FieldErrors, Timestamp, Value, ValueExt, json, schema, validate};

/// Counts the changes to the template.
pub const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
const COUNTS: [&str; 5] =
    ["desiredNumberScheduled", "currentNumberScheduled", "numberReady", "updatedNumberScheduled", "numberAvailable"];

pub const KIND: Kind = Kind {
    id: registry::DAEMON_SET,
    group: "apps",
    kind: "DaemonSet",
    plural: "daemonsets",
    singular: "daemonset",
    short_names: &["ds"],
    categories: &["all"],
    schema: "io.k8s.api.apps.v1.DaemonSet",
    define: schema::define::<k8s_openapi::api::apps::v1::DaemonSet>,
    has_status: true,
    columns: &[
        column("Desired", INT),
        column("Current", INT),
        column("Ready", INT),
        column("Up-to-date", INT),
        column("Available", INT),
        column("Node Selector", TEXT),
        column("Age", TEXT),
        wide("Containers"),
        wide("Images"),
        wide("Selector"),
    ],
    row,
    default,
    validate,
    warn: workload::warn,
    validate_update: workload::validate_selector_kept,
    validate_status: |new, _, errors| {
        COUNTS
            .iter()
            .for_each(|count| validate::non_negative(&Object::of(new).status().tree(), "status", count, errors))
    },
    generation_of: &["spec"],
    template: "spec.template",
    tier: Tier::Application,
    strategy: Strategy {
        admit: |set, old, _, _| {
            count_template(set, old);
            Ok(())
        },
        ..Strategy::DEFAULT
    },
    ..BASE
};

fn row(set: &Value, now: Timestamp) -> Vec<Value> {
    let selector =
        workload::selector_text(&json!({"matchLabels": DaemonSet::of(set).spec().template().spec().node_selector()}));
    let counts = COUNTS.iter().map(|count| number(&DaemonSet::of(set).status().tree(), count).into());
    counts.chain([or_none(&selector), age(set, now)]).chain(workload::wide_cells(set)).collect()
}

fn count_template(set: &mut Value, old: Option<&Value>) {
    let before: i64 = old.and_then(|old| old.annotation(TEMPLATE_GENERATION)?.parse().ok()).unwrap_or(0);
    let changed = old.is_none_or(|old| DaemonSet::of(old).spec().template() != DaemonSet::of(set).spec().template());
    DaemonSet::edit(set)
        .metadata()
        .annotations()
        .insert(TEMPLATE_GENERATION, (before + i64::from(changed)).to_string());
}

fn default(set: &mut Value) {
    DaemonSet::edit(set).spec().revision_history_limit().set_default(10);
    DaemonSet::edit(set).spec().update_strategy().type_().set_default(UpdateStrategy::RollingUpdate);
    if DaemonSet::of(set).spec().update_strategy().type_() == UpdateStrategy::RollingUpdate {
        DaemonSet::edit(set).spec().update_strategy().rolling_update().max_unavailable().set_default(1);
        DaemonSet::edit(set).spec().update_strategy().rolling_update().max_surge().set_default(0);
    }
    DaemonSet::edit(set).status().set_default(
        json!({"currentNumberScheduled": 0, "numberMisscheduled": 0, "desiredNumberScheduled": 0, "numberReady": 0}),
    );
    workload::default_template_at(set, "spec.template");
}

fn validate(set: &Value, errors: &mut FieldErrors) {
    workload::validate_workload(set, errors);
    validate::non_negative(set, "", "spec.revisionHistoryLimit", errors);
    validate::one_of(set, "", "spec.updateStrategy.type", &["OnDelete", "RollingUpdate"], errors);
    if set.text("spec.updateStrategy.type") == "RollingUpdate" {
        let [unavailable, surge] =
            ["maxUnavailable", "maxSurge"].map(|field| format!("spec.updateStrategy.rollingUpdate.{field}"));
        match [&unavailable, &surge].map(|path| workload::int_or_percent(set, path, true, errors)) {
            [true, true] => errors.required(unavailable, "cannot be 0 when maxSurge is 0"),
            [false, false] => errors.invalid(&surge, set.at(&surge), "may not be set when maxUnavailable is non-zero"),
            _ => {}
        }
    }
}
