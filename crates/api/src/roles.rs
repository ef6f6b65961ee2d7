//! The default cluster roles, derived from the tier of each kind.
//!
//! Rules: kubernetes.io/docs/reference/access-authn-authz/rbac#user-facing-roles.

use objects::strategy::Tier;
use objects::{Served, Value, ValueExt, json, registry};

const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["create", "update", "patch", "delete", "deletecollection"];
/// A role with this annotation set to `false` does not gain the rules of new kinds.
const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
/// Subresources that `edit` may use. The others are for the scheduler and the controllers.
const EDITABLE: [&str; 4] = ["eviction", "exec", "portforward", "proxy"];

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Rank {
    View,
    Edit,
    Admin,
}

fn rules_of(served: Served, rank: Rank) -> Vec<Value> {
    let kind = served.kind;
    let (reads, writes) = match kind.tier {
        Tier::Application => (true, rank >= Rank::Edit),
        Tier::Observed => (true, false),
        Tier::Confidential => (rank >= Rank::Edit, rank >= Rank::Edit),
        Tier::Administration => (rank == Rank::Admin, rank == Rank::Admin),
        Tier::Cluster => (false, false),
    };
    let mut rules = Vec::new();
    let mut allow = |allowed: bool, subresource: &str, verbs: &[&str]| {
        let resource =
            if subresource.is_empty() { kind.plural.into() } else { format!("{}/{subresource}", kind.plural) };
        rules.extend(allowed.then(|| json!({"apiGroups": [served.group], "resources": [resource], "verbs": verbs})));
    };
    let verbs = if writes { [READ, WRITE].concat() } else { READ.to_vec() };
    allow(reads, "", &verbs);
    allow(reads && kind.has_scale, "scale", &verbs);
    allow(reads && kind.has_status, "status", READ);
    for (name, _, _, verbs) in kind.subresources {
        allow(reads && *name == "log", name, READ);
        allow(writes && EDITABLE.contains(name), name, verbs);
    }
    rules
}

/// `cluster-admin`, `admin`, `edit` and `view`.
pub fn defaults() -> [Value; 4] {
    let role = |name: &str, rules: Value| json!({"metadata": {"name": name}, "rules": rules});
    let rules = |rank: Rank| registry::served().flat_map(|served| rules_of(served, rank)).collect();
    let everything = json!([
        {"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}, {"nonResourceURLs": ["*"], "verbs": ["*"]},
    ]);
    [
        role("cluster-admin", everything),
        role("admin", rules(Rank::Admin)),
        role("edit", rules(Rank::Edit)),
        role("view", rules(Rank::View)),
    ]
}

/// The stored role with the default rules that it lacks. Rules that an administrator added are kept.
pub fn reconciled(stored: &Value, default: &Value) -> Value {
    let mut role = stored.clone();
    if stored.annotation(AUTO_UPDATE) == Some("false") {
        return role;
    }
    let covers = |rule: &Value, wanted: &Value| {
        let has = |field: &str| wanted.items(field).iter().all(|item| rule.items(field).contains(item));
        rule.items("resourceNames").is_empty()
            && ["apiGroups", "resources", "nonResourceURLs", "verbs"].into_iter().all(has)
    };
    let rules = stored.items("rules");
    let missing = default.items("rules").iter().filter(|wanted| !rules.iter().any(|rule| covers(rule, wanted)));
    role.set("rules", rules.iter().chain(missing).cloned().collect::<Vec<_>>());
    role
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verbs(role: &Value, resource: &str) -> String {
        let rules = role.items("rules").iter().filter(|rule| rule.items("resources").contains(&json!(resource)));
        rules.flat_map(|rule| rule.items("verbs")).filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn view_cannot_reach_into_pods_and_edit_cannot_write_endpoints() {
        let [_, _, edit, view] = defaults();
        for resource in ["secrets", "pods/exec", "pods/portforward", "pods/proxy", "services/proxy", "roles"] {
            assert_eq!(verbs(&view, resource), "", "{resource}");
        }
        assert_eq!(verbs(&view, "services"), "get list watch");
        assert_eq!(verbs(&edit, "endpointslices"), "get list watch");
        assert_eq!(verbs(&edit, "pods/portforward"), "create get");
        assert_eq!(verbs(&edit, "pods/binding"), "");
    }

    #[test]
    fn an_older_role_gains_new_kinds_unless_it_opts_out() {
        let [.., view] = defaults();
        let mut stored = json!({"rules": [{"apiGroups": [""], "resources": ["pods", "nodes"], "verbs": READ}]});
        let role = reconciled(&stored, &view);
        assert_eq!(["pods", "nodes", "services"].map(|resource| verbs(&role, resource)), ["get list watch"; 3]);
        assert_eq!(reconciled(&role, &view), role);
        stored["metadata"] = json!({"annotations": {AUTO_UPDATE: "false"}});
        assert_eq!(reconciled(&stored, &view), stored);
    }
}
