//! PodDisruptionBudget: how many pods of an application evictions may take down at once.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/pods/disruptions.

use super::{age, workload};
use crate::registry::{self, BASE, INT, Kind, TEXT, column};
use crate::selector::validate_label_selector;
use crate::strategy::Tier;
use crate::views::PodDisruptionBudget;
use crate::{FieldErrors, Timestamp, Value, ValueExt, json, schema, validate};

const BOUNDS: [&str; 2] = ["spec.minAvailable", "spec.maxUnavailable"];

pub const KIND: Kind = Kind {
    id: registry::POD_DISRUPTION_BUDGET,
    group: "policy",
    kind: "PodDisruptionBudget",
    plural: "poddisruptionbudgets",
    singular: "poddisruptionbudget",
    short_names: &["pdb"],
    schema: "io.k8s.api.policy.v1.PodDisruptionBudget",
    define: schema::define::<k8s_openapi::api::policy::v1::PodDisruptionBudget>,
    has_status: true,
    columns: &[
        column("Min Available", TEXT),
        column("Max Unavailable", TEXT),
        column("Allowed Disruptions", INT),
        column("Age", TEXT),
    ],
    row,
    default: |budget| {
        PodDisruptionBudget::edit(budget)
            .status()
            .set_default(json!({"disruptionsAllowed": 0, "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0}))
    },
    validate,
    generation_of: &["spec"],
    tier: Tier::Application,
    name_rule: crate::validate::NameRule::PathSegment,
    ..BASE
};

fn row(budget: &Value, now: Timestamp) -> Vec<Value> {
    let bounds = BOUNDS.map(|path| match budget.at(path) {
        Value::Null => "N/A".into(),
        Value::Number(number) => number.to_string().into(),
        text => text.clone(),
    });
    bounds.into_iter().chain([workload::number(budget, "status.disruptionsAllowed").into(), age(budget, now)]).collect()
}

fn validate(budget: &Value, errors: &mut FieldErrors) {
    if BOUNDS.iter().all(|path| !budget.at(path).is_null()) {
        errors.invalid("spec", budget.at("spec"), "minAvailable and maxUnavailable cannot be both set");
    }
    for path in BOUNDS {
        workload::int_or_percent(budget, path, true, errors);
    }
    validate_label_selector(budget.at("spec.selector"), "spec.selector", errors);
    validate::one_of(budget, "", "spec.unhealthyPodEvictionPolicy", &["AlwaysAllow", "IfHealthyBudget"], errors);
}
