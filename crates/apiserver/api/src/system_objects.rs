//! The ClusterRoles and PriorityClasses that charts expect in every cluster.
//!
//! Each line of `system_objects.txt` is one rule: `ROLE VERBS GROUPS RESOURCES [NAMES]`, or `ROLE VERBS url PATHS`.
//! The rules grant what the roles of the same names grant in Kubernetes.

use objects::{KindId, Value, json, registry};
use std::collections::BTreeMap;

/// The service account as which autoscalers read from a metrics adapter.
pub const AUTOSCALER_USER: &str = "system:serviceaccount:kube-system:horizontal-pod-autoscaler";
const AUTOSCALER_ROLE: &str = "system:controller:horizontal-pod-autoscaler";

pub(crate) const PRIORITIES: [(&str, i64); 2] =
    [("system-cluster-critical", 2_000_000_000), ("system-node-critical", 2_000_001_000)];

fn rule(line: &str) -> Option<(&str, Value)> {
    let list = |text: &str| text.split(',').map(|word| if word == "core" { "" } else { word }).collect::<Value>();
    match *line.split(' ').collect::<Vec<_>>() {
        [role, verbs, "url", paths] => Some((role, json!({"verbs": list(verbs), "nonResourceURLs": list(paths)}))),
        [role, verbs, groups, resources, ref names @ ..] => {
            let mut rule = json!({"verbs": list(verbs), "apiGroups": list(groups), "resources": list(resources)});
            if let [names] = names {
                rule["resourceNames"] = list(names);
            }
            Some((role, rule))
        }
        _ => None,
    }
}

/// The objects with their kinds, in the order of creation.
pub fn all() -> Vec<(KindId, Value)> {
    let mut roles: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for (role, rule) in include_str!("system_objects.txt").lines().filter_map(rule) {
        roles.entry(role).or_default().push(rule);
    }
    let mut objects = Vec::new();
    for (name, rules) in roles {
        objects.push((registry::CLUSTER_ROLE, json!({"metadata": {"name": name}, "rules": rules})));
    }
    let binding = json!({
        "metadata": {"name": AUTOSCALER_ROLE},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": AUTOSCALER_ROLE},
        "subjects": [{"kind": "ServiceAccount", "namespace": "kube-system", "name": "horizontal-pod-autoscaler"}],
    });
    objects.push((registry::CLUSTER_ROLE_BINDING, binding));
    for (name, value) in PRIORITIES {
        objects.push((registry::PRIORITY_CLASS, json!({"metadata": {"name": name}, "value": value})));
    }
    objects
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_a_rule_and_every_object_is_valid() {
        assert!(include_str!("system_objects.txt").lines().all(|line| rule(line).is_some()));
        for (kind, mut object) in all() {
            let (kind, mut errors) = (registry::must(kind), objects::FieldErrors::default());
            (kind.default)(&mut object);
            (kind.validate)(&object, &mut errors);
            assert!(errors.is_empty(), "{object}: {errors:?}");
        }
    }
}
