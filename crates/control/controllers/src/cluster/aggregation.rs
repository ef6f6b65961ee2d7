//! ClusterRole aggregation: a role with an `aggregationRule` has the rules of the roles that it selects.
//!
//! Rules: kubernetes.io/docs/reference/access-authn-authz/rbac#aggregated-clusterroles.

use crate::{Context, Definition, Plan};
use objects::selector::Selector;
use objects::views::ClusterRole;
use objects::{Key, Record, Value, registry};
use state::View;
use std::collections::BTreeSet;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "clusterrole-aggregation",
    watches: &[(registry::CLUSTER_ROLE, |_, _| vec![all_roles()])],
    other_keys: |_| vec![all_roles()],
    reconcile,
    ..Definition::BASE
};

/// The only key of this controller.
fn all_roles() -> Key {
    Key::new(registry::CLUSTER_ROLE, "", "")
}

fn reconcile(_: &Key, context: &mut Context) -> Plan {
    let mut plan = Plan::default();
    for record in context.view.list(registry::CLUSTER_ROLE, "", None) {
        let mut role = record.value();
        if !ClusterRole::of(&role).aggregation_rule().is_set() {
            continue;
        }
        let mut rules = Vec::new();
        collect(record, context.view, &mut BTreeSet::new(), &mut rules);
        let mut seen = BTreeSet::new();
        rules.retain(|rule| seen.insert(rule.to_string()));
        if ClusterRole::of(&role).rules().to_vec() != rules {
            ClusterRole::edit(&mut role).rules().set(rules);
            plan.update(record, role);
        }
    }
    plan
}

/// Collects rules only from roles that are not aggregated, so that a cycle of roles cannot keep a revoked rule alive.
fn collect(record: &Record, view: &View, visited: &mut BTreeSet<Key>, rules: &mut Vec<Value>) {
    let mut pending = vec![record];
    while let Some(record) = pending.pop() {
        if !visited.insert(record.key.clone()) {
            continue;
        }
        let role = record.view::<ClusterRole>();
        if !role.aggregation_rule().is_set() {
            rules.extend(role.rules().to_vec());
        }
        let selectors = role
            .aggregation_rule()
            .cluster_role_selectors()
            .iter()
            .filter_map(|selector| Selector::from_object(&selector.tree()));
        let selected = |selector: Selector| {
            view.list(registry::CLUSTER_ROLE, "", None).filter(move |other| selector.matches(&other.header.labels))
        };
        pending.extend(selectors.flat_map(selected).map(|other| &**other).collect::<Vec<_>>().into_iter().rev());
    }
}
