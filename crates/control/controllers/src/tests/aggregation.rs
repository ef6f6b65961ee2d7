//! ClusterRole aggregation.

use super::*;

#[test]
fn rules_follow_the_selected_roles_also_through_a_cycle() {
    let mut cluster = Cluster::new();
    let rule = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]});
    let metadata = |name: &str| json!({"name": name, "labels": {"part": "yes"}});
    cluster.create(registry::CLUSTER_ROLE, json!({"metadata": metadata("source"), "rules": [rule]}));
    for name in ["a", "b"] {
        let selectors = json!({"clusterRoleSelectors": [{"matchLabels": {"part": "yes"}}]});
        cluster.create(registry::CLUSTER_ROLE, json!({"metadata": metadata(name), "aggregationRule": selectors}));
    }
    let key = |name| Key::new(registry::CLUSTER_ROLE, "", name);
    assert_eq!(cluster.settle().get(&key("a")).unwrap()["rules"], json!([rule]));
    cluster.delete(&key("source"), "");
    assert_eq!(cluster.settle().get(&key("b")).unwrap()["rules"], json!([]));
}
