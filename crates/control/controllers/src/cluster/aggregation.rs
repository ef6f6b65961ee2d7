//! ClusterRole aggregation: a role with an `aggregationRule` has the rules of the roles that it selects.
//!
//! Rules: kubernetes.io/docs/reference/access-authn-authz/rbac#aggregated-clusterroles.

use crate::{Context, Definition, Plan};
use objects::selector::Selector;
use objects::{Key, Record, Value, ValueExt, registry};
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
        if role.at("aggregationRule").is_null() {
            continue;
        }
        let mut rules = Vec::new();
        collect(record, context.view, &mut BTreeSet::new(), &mut rules);
        let mut seen = BTreeSet::new();
        rules.retain(|rule| seen.insert(rule.to_string()));
        if role.items("rules") != rules {
            role.set("rules", rules);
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
        let role = record.value();
        if role.at("aggregationRule").is_null() {
            rules.extend_from_slice(role.items("rules"));
        }
        let selectors = role.items("aggregationRule.clusterRoleSelectors").iter().filter_map(Selector::from_object);
        let selected = |selector: Selector| {
            view.list(registry::CLUSTER_ROLE, "", None).filter(move |other| selector.matches(&other.header.labels))
        };
        pending.extend(selectors.flat_map(selected).map(|other| &**other).collect::<Vec<_>>().into_iter().rev());
    }
}
