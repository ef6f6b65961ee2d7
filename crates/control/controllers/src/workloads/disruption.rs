//! Keeps the status of each PodDisruptionBudget current. Evictions do not depend on it; see `api::disruption`.

use crate::wakes::{keys_of, versions};
use crate::{Definition, Plan};
use objects::{Key, registry};
use state::{Event, View};

pub(crate) const CONTROLLER: Definition = Definition {
    name: "disruption",
    primary: Some(registry::POD_DISRUPTION_BUDGET),
    watches: &[
        (registry::POD, budgets_of_pod),
        (registry::DEPLOYMENT, budgets_if_scaled),
        (registry::REPLICA_SET, budgets_if_scaled),
        (registry::STATEFUL_SET, budgets_if_scaled),
        (registry::REPLICATION_CONTROLLER, budgets_if_scaled),
    ],
    reconcile: |key, context| {
        let mut plan = Plan::default();
        if let Some(budget) = context.view.get(key) {
            plan.put(key.kind, Some(budget), api::disruption::with_status(budget, context.view, context.now));
        }
        plan
    },
    ..Definition::BASE
};

fn budgets_of_pod(event: &Event, view: &View) -> Vec<Key> {
    versions(event).flat_map(|pod| api::disruption::budgets_of(pod, view)).map(|budget| budget.key.clone()).collect()
}

fn budgets_if_scaled(event: &Event, view: &View) -> Vec<Key> {
    match (&event.old, &event.new) {
        (Some(old), Some(new))
            if (old.header.generation, &old.header.owners) == (new.header.generation, &new.header.owners) =>
        {
            Vec::new()
        }
        _ => keys_of(view, registry::POD_DISRUPTION_BUDGET, &event.key.namespace),
    }
}
