//! The default cluster roles, derived from the tier of each kind.
//!
//! Rules: kubernetes.io/docs/reference/access-authn-authz/rbac#user-facing-roles.

use objects::strategy::Tier;
use objects::views::{ClusterRole, PolicyRule};
use objects::{Key, Served, Value, ValueExt, json, registry};
use state::View;

const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["create", "update", "patch", "delete", "deletecollection"];
/// A role with this annotation set to `false` does not gain the rules of new kinds.
const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
const AGGREGATE_TO: &str = "rbac.authorization.k8s.io/aggregate-to-";
/// The prefix of the roles that hold the built-in rules of `view`, `edit` and `admin`.
const BUILT_IN: &str = "system:aggregate-to-";
/// Subresources that `edit` may use. The others are for the scheduler and the controllers.
const EDITABLE: [&str; 6] = ["attach", "eviction", "exec", "portforward", "proxy", "token"];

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

/// Routes belong to applications, like Ingresses. A Gateway opens ports on every node, so no default role writes one.
fn gateway_rules(rank: Rank) -> [Value; 2] {
    const GROUP: &str = "gateway.networking.k8s.io";
    let routes = ["httproutes", "grpcroutes", "tlsroutes", "tcproutes", "udproutes", "backendtlspolicies"];
    let verbs = if rank >= Rank::Edit { [READ, WRITE].concat() } else { READ.to_vec() };
    [
        json!({"apiGroups": [GROUP], "resources": routes, "verbs": verbs}),
        json!({"apiGroups": [GROUP], "resources": ["gateways", "listenersets", "referencegrants"], "verbs": READ}),
    ]
}

/// In the built-in registry, `get` pulls and `create` pushes.
fn image_rule(verbs: &[&str]) -> Value {
    json!({"apiGroups": [objects::images::GROUP], "resources": [objects::images::RESOURCE], "verbs": verbs})
}

/// `cluster-admin`, and `view`, `edit` and `admin`, each after the role that holds its built-in rules.
pub fn defaults() -> Vec<Value> {
    let everything = json!([
        {"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}, {"nonResourceURLs": ["*"], "verbs": ["*"]},
    ]);
    let mut roles = vec![json!({"metadata": {"name": "cluster-admin"}, "rules": everything})];
    let scraping = json!([
        {"nonResourceURLs": ["/metrics", "/metrics/slis"], "verbs": ["get"]}, {"apiGroups": [""], "resources": ["nodes", "nodes/metrics"], "verbs": READ},
    ]);
    roles.push(json!({"metadata": {"name": "system:monitoring"}, "rules": scraping}));
    let reviews = [("authentication.k8s.io", "tokenreviews"), ("authorization.k8s.io", "subjectaccessreviews")];
    roles.push(json!({"metadata": {"name": "system:auth-delegator"}, "rules": reviews.map(|(group, resource)| json!({"apiGroups": [group], "resources": [resource], "verbs": ["create"]}))}));
    for (name, verbs) in
        [("balsa:image-puller", &["get", "list"][..]), ("balsa:image-pusher", &["get", "list", "create"])]
    {
        roles.push(json!({"metadata": {"name": name}, "rules": [image_rule(verbs)]}));
    }
    let label = |name: &str| json!({format!("{AGGREGATE_TO}{name}"): "true"});
    for (name, rank, above) in [("view", Rank::View, "edit"), ("edit", Rank::Edit, "admin"), ("admin", Rank::Admin, "")]
    {
        let mut rules: Vec<Value> = registry::served()
            .filter(|served| served.version == served.kind.version)
            .flat_map(|served| rules_of(served, rank))
            .collect();
        rules.push(json!({"apiGroups": ["metrics.k8s.io"], "resources": ["pods", "nodes"], "verbs": READ}));
        // A RoleBinding applies this to its own Namespace only.
        rules.push(json!({"apiGroups": [""], "resources": ["namespaces", "namespaces/status"], "verbs": READ}));
        if rank >= Rank::Edit {
            let all = [READ, WRITE].concat();
            for (group, resource, verbs) in [
                ("coordination.k8s.io", "leases", &all[..]),
                ("", "events", WRITE),
                ("events.k8s.io", "events", WRITE),
                ("", "serviceaccounts", &["impersonate"]),
            ] {
                rules.push(json!({"apiGroups": [group], "resources": [resource], "verbs": verbs}));
            }
        }
        rules.extend(gateway_rules(rank));
        rules.push(image_rule(if rank >= Rank::Edit { &["get", "list", "create", "delete"] } else { &["list"] }));
        roles.push(json!({"metadata": {"name": format!("{BUILT_IN}{name}"), "labels": label(name)}, "rules": rules}));
        let rule = json!({"clusterRoleSelectors": [{"matchLabels": label(name)}]});
        let mut role = json!({"metadata": {"name": name}, "aggregationRule": rule});
        if !above.is_empty() {
            ClusterRole::edit(&mut role).metadata().labels().set(label(above));
        }
        roles.push(role);
    }
    roles
}

/// Whether the roles were written by a version that never overwrote the rules of an aggregated role.
pub fn needs_migration(view: &View) -> bool {
    view.get(&Key::new(registry::CLUSTER_ROLE, "", &format!("{BUILT_IN}view"))).is_none()
}

/// Prepares a role of such a version for aggregation. Returns the changed role, and a new role that it selects and that
/// holds the rules that aggregation would overwrite.
pub fn migrated(stored: &Value) -> Option<(Value, Value)> {
    let (defaults, name) = (defaults(), ClusterRole::of(stored).name());
    let find = |name: &str| defaults.iter().find(|role| ClusterRole::of(role).name() == name);
    let (mut role, mut rules) = (stored.clone(), ClusterRole::of(stored).rules().to_vec());
    let mut selectors = ClusterRole::of(stored).aggregation_rule().cluster_role_selectors().to_vec();
    if let (Some(default), Some(built_in)) = (find(name), find(&format!("{BUILT_IN}{name}")))
        && stored.annotation(AUTO_UPDATE) != Some("false")
    {
        selectors.extend(ClusterRole::of(default).aggregation_rule().cluster_role_selectors().to_vec());
        ClusterRole::edit(&mut role)
            .metadata()
            .labels()
            .members_mut()
            .extend(ClusterRole::of(default).metadata().labels().iter().map(|(key, value)| (key.into(), value.into())));
        rules.retain(|rule| !ClusterRole::of(built_in).rules().iter().any(|own| own == PolicyRule::of(rule)));
    }
    if selectors.is_empty() {
        return None;
    }
    let labels = json!({"balsa.dev/aggregate-to": ClusterRole::of(stored).uid()});
    selectors.extend((!rules.is_empty()).then(|| json!({"matchLabels": labels})));
    selectors.dedup();
    ClusterRole::edit(&mut role).aggregation_rule().cluster_role_selectors().set(selectors);
    Some((role, json!({"metadata": {"name": format!("{name}:own-rules"), "labels": labels}, "rules": rules})))
}

/// The stored role with the default rules that it lacks. Rules that an administrator added are kept.
pub fn reconciled(stored: &Value, default: &Value) -> Value {
    let default = ClusterRole::of(default);
    let mut role = stored.clone();
    if stored.annotation(AUTO_UPDATE) == Some("false") || !default.rules().is_set() {
        return role;
    }
    let covers = |rule: PolicyRule, wanted: PolicyRule| {
        let has = |field: &str| {
            wanted.member(field).elements().all(|item| rule.member(field).elements().any(|own| own == item))
        };
        (rule.resource_names().is_empty() || rule.resource_names() == wanted.resource_names())
            && ["apiGroups", "resources", "nonResourceURLs", "verbs"].into_iter().all(has)
    };
    let rules = ClusterRole::of(stored).rules();
    let missing = default.rules().iter().filter(|wanted| !rules.iter().any(|rule| covers(rule, *wanted)));
    ClusterRole::edit(&mut role)
        .rules()
        .set(rules.iter().chain(missing).map(|item| item.to_value()).collect::<Vec<_>>());
    role
}

#[cfg(test)]
mod tests {
    use super::*;

    fn built_in(name: &str) -> Value {
        defaults().into_iter().find(|role| role.text("metadata.name") == format!("{BUILT_IN}{name}")).unwrap()
    }

    #[test]
    fn a_migration_keeps_the_rules_that_an_administrator_added() {
        let added = json!({"apiGroups": [""], "resources": ["nodes"], "verbs": READ});
        let stored = json!({"metadata": {"name": "view", "uid": "u"}, "rules": [built_in("view")["rules"][0], added]});
        let (role, own) = migrated(&stored).unwrap();
        assert_eq!(own["rules"], json!([added]));
        assert_eq!(role["aggregationRule"]["clusterRoleSelectors"][1]["matchLabels"], own["metadata"]["labels"]);
        assert_eq!(migrated(&json!({"metadata": {"name": "plain"}, "rules": [added]})), None);
    }

    fn verbs(role: &Value, resource: &str) -> String {
        let rules = role.items("rules").iter().filter(|rule| rule.items("resources").contains(&json!(resource)));
        let rules = rules.filter(|rule| rule.at("apiGroups")[0] != "metrics.k8s.io");
        rules.flat_map(|rule| rule.items("verbs")).filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn view_cannot_reach_into_pods_and_edit_cannot_write_endpoints() {
        let (view, edit) = (built_in("view"), built_in("edit"));
        for resource in ["secrets", "pods/exec", "pods/portforward", "pods/proxy", "services/proxy", "roles"] {
            assert_eq!(verbs(&view, resource), "", "{resource}");
        }
        assert_eq!(verbs(&view, "services"), "get list watch");
        assert_eq!(verbs(&edit, "endpointslices"), "get list watch");
        assert_eq!(verbs(&edit, "pods/portforward"), "create get");
        assert_eq!(verbs(&edit, "pods/binding"), "");
        assert!(verbs(&edit, "leases").contains("create") && !verbs(&view, "leases").contains("create"));
    }

    #[test]
    fn edit_writes_routes_but_not_gateways() {
        assert!(verbs(&built_in("edit"), "httproutes").contains("create"));
        assert_eq!(verbs(&built_in("view"), "httproutes"), "get list watch");
        assert_eq!(verbs(&built_in("admin"), "gateways"), "get list watch");
    }

    #[test]
    fn an_older_role_gains_new_kinds_unless_it_opts_out() {
        let view = built_in("view");
        let mut stored = json!({"rules": [{"apiGroups": [""], "resources": ["pods", "nodes"], "verbs": READ}]});
        let role = reconciled(&stored, &view);
        assert_eq!(["pods", "nodes", "services"].map(|resource| verbs(&role, resource)), ["get list watch"; 3]);
        assert_eq!(reconciled(&role, &view), role);
        stored["metadata"] = json!({"annotations": {AUTO_UPDATE: "false"}});
        assert_eq!(reconciled(&stored, &view), stored);
    }

    #[test]
    fn view_lists_images_and_cannot_pull_them() {
        assert_eq!(["view", "edit"].map(|role| verbs(&built_in(role), "images")), ["list", "get list create delete"]);
    }
}
