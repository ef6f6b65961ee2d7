//! Namespaces: what they start with, and how they end.

use super::*;
use expect_test::expect;

#[test]
fn every_namespace_has_its_account_and_the_root_certificate() {
    let mut cluster = Cluster::new();
    cluster.create(registry::NAMESPACE, json!({"metadata": {"name": "other"}}));
    cluster.settle();
    for namespace in ["default", "other"] {
        assert!(cluster.get(&Key::new(registry::SERVICE_ACCOUNT, namespace, "default")).is_some());
        let map = cluster.get(&Key::new(registry::CONFIG_MAP, namespace, "kube-root-ca.crt")).unwrap();
        assert_eq!(map.at("data"), &json!({"ca.crt": "CA"}));
    }
}

#[test]
fn they_are_made_again_and_put_right() {
    let mut cluster = Cluster::new();
    cluster.settle();
    let account = Key::new(registry::SERVICE_ACCOUNT, "default", "default");
    let map = Key::new(registry::CONFIG_MAP, "default", "kube-root-ca.crt");
    cluster.delete(&account, "");
    cluster.delete(&map, "");
    cluster.settle();
    assert!(cluster.get(&account).is_some() && cluster.get(&map).is_some());
    cluster.change(&map, |map| map.set("data", json!({"ca.crt": "forged", "more": "x"})));
    cluster.settle();
    assert_eq!(cluster.get(&map).unwrap().at("data"), &json!({"ca.crt": "CA"}));
}

#[test]
fn a_deleted_namespace_is_emptied_first() {
    let mut cluster = Cluster::new();
    cluster.create(registry::NAMESPACE, json!({"metadata": {"name": "other"}}));
    for i in 0..3 {
        cluster.pod(&format!("p{i}"), json!({"metadata": {"namespace": "other"}}));
    }
    cluster.settle();
    cluster.delete(&Key::new(registry::NAMESPACE, "", "other"), "");
    assert!(cluster.later(900).get(&Key::new(registry::NAMESPACE, "", "other")).is_some());
    assert_eq!(cluster.view().list(registry::POD, "other", None).count(), 0);
    cluster.later(1_100);
    assert!(cluster.get(&Key::new(registry::NAMESPACE, "", "other")).is_none());
    assert!(cluster.get(&default_namespace()).is_some(), "the others are untouched");
}

#[test]
fn what_holds_a_namespace_is_told_in_its_conditions() {
    let mut cluster = Cluster::new();
    cluster.node("n");
    let pod = cluster.pod("slow", json!({"spec": {"nodeName": "n"}}));
    cluster.create(
        registry::CONFIG_MAP,
        json!({"metadata": {"name": "held", "namespace": "default", "finalizers": ["example.com/hold"]}}),
    );
    cluster.run_pods().settle();
    cluster.delete(&default_namespace(), "");
    cluster.later(2_000);
    let namespace = cluster.get(&default_namespace()).unwrap();
    assert_eq!(namespace.text("status.phase"), "Terminating");
    expect![[r#"
        NamespaceDeletionDiscoveryFailure=False ResourcesDiscovered: All resources successfully discovered
        NamespaceDeletionGroupVersionParsingFailure=False ParsedGroupVersions: All legacy kube types successfully parsed
        NamespaceDeletionContentFailure=False ContentDeleted: All content successfully deleted, may be waiting on finalization
        NamespaceContentRemaining=True SomeResourcesRemain: Some resources are remaining: pods has 1 resource instances
        NamespaceFinalizersRemaining=False ContentHasNoFinalizers: All content-preserving finalizers finished
    "#]].assert_eq(&conditions(&namespace));
    cluster.remove(&pod);
    cluster.settle();
    expect![[r#"
        NamespaceDeletionDiscoveryFailure=False ResourcesDiscovered: All resources successfully discovered
        NamespaceDeletionGroupVersionParsingFailure=False ParsedGroupVersions: All legacy kube types successfully parsed
        NamespaceDeletionContentFailure=False ContentDeleted: All content successfully deleted, may be waiting on finalization
        NamespaceContentRemaining=True SomeResourcesRemain: Some resources are remaining: configmaps has 1 resource instances
        NamespaceFinalizersRemaining=True SomeFinalizersRemain: Some content in the namespace has finalizers remaining: example.com/hold in 1 resource instances
    "#]].assert_eq(&conditions(&cluster.get(&default_namespace()).unwrap()));
    let held = Key::new(registry::CONFIG_MAP, "default", "held");
    cluster.change(&held, |map| drop(map.remove_at("metadata.finalizers")));
    cluster.settle();
    assert!(cluster.get(&default_namespace()).is_none());
}

#[test]
fn finalizers_of_others_hold_the_namespace_itself() {
    let mut cluster = Cluster::new();
    cluster.change(&default_namespace(), |namespace| {
        namespace.set("spec.finalizers", json!(["kubernetes", "example.com/backup"]));
    });
    cluster.settle();
    cluster.delete(&default_namespace(), "");
    cluster.later(2_000);
    let namespace = cluster.get(&default_namespace()).unwrap();
    assert_eq!(namespace.at("spec.finalizers"), &json!(["example.com/backup"]));
}

#[test]
fn other_objects_are_deleted_after_the_last_pod() {
    let mut cluster = Cluster::new();
    cluster.node("n");
    let pod = cluster.pod("slow", json!({"spec": {"nodeName": "n"}}));
    cluster.poll();
    let policy = json!({"metadata": {"name": "deny", "namespace": "default"}, "spec": {"podSelector": {}}});
    cluster.create(registry::NETWORK_POLICY, policy);
    cluster.run_pods().settle().delete(&default_namespace(), "");
    cluster.later(2_000);
    let kinds = [registry::NETWORK_POLICY, registry::SERVICE_ACCOUNT, registry::CONFIG_MAP];
    assert_eq!(kinds.map(|kind| cluster.n(kind)), [1, 1, 1]);
    cluster.remove(&pod);
    assert_eq!((cluster.settle().n(registry::NETWORK_POLICY), cluster.get(&default_namespace())), (0, None));
}

#[test]
fn a_policy_protects_objects_from_the_deletion_of_their_namespace_and_of_their_owner() {
    let mut cluster = Cluster::new();
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"], "operations": ["DELETE"]});
    let validation =
        json!({"expression": "!request.userInfo.username.startsWith('system:serviceaccount:kube-system:')"});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]});
    cluster.create(registry::ADMISSION_POLICY, json!({"metadata": {"name": "keep"}, "spec": spec}));
    let spec = json!({"policyName": "keep", "validationActions": ["Deny"]});
    cluster.create(registry::ADMISSION_POLICY_BINDING, json!({"metadata": {"name": "keep"}, "spec": spec}));
    cluster.create(registry::NAMESPACE, json!({"metadata": {"name": "shop"}}));
    cluster.create(registry::SECRET, json!({"metadata": {"name": "kept", "namespace": "shop"}}));
    cluster.create(registry::CONFIG_MAP, json!({"metadata": {"name": "other", "namespace": "shop"}}));
    let shop = Key::new(registry::NAMESPACE, "", "shop");
    cluster.settle().delete(&shop, "");
    cluster.later(10_000);
    assert_eq!(cluster.view().list(registry::CONFIG_MAP, "shop", None).count(), 0);
    assert!(cluster.get(&Key::new(registry::SECRET, "shop", "kept")).is_some());
    assert!(conditions(&cluster.get(&shop).unwrap()).contains("ContentFailure=True ContentDeletionFailed"));

    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "gone"});
    let owned = Key::new(registry::SECRET, "default", "owned");
    cluster.create(
        registry::SECRET,
        json!({"metadata": {"name": "owned", "namespace": "default", "ownerReferences": [owner]}}),
    );
    let collection = cluster.look(&(Controller::named("garbage-collector").unwrap(), owned.clone())).actions.remove(0);
    assert!(!cluster.perform(collection));

    cluster.delete(&Key::new(registry::ADMISSION_POLICY_BINDING, "", "keep"), "");
    cluster.later(10_000);
    assert!(cluster.get(&shop).is_none() && cluster.get(&owned).is_none());
}

#[test]
fn a_namespace_waits_until_the_aggregated_apis_have_deleted_its_objects() {
    let mut cluster = Cluster::new();
    cluster.create(
        registry::SERVICE,
        json!({"metadata": {"name": "api", "namespace": "default"}, "spec": {"ports": [{"port": 443}]}}),
    );
    let spec = json!({"group": "a.test", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1,
        "insecureSkipTLSVerify": true, "service": {"namespace": "default", "name": "api"}});
    cluster.create(registry::API_SERVICE, json!({"metadata": {"name": "v1.a.test"}, "spec": spec}));
    cluster.create(registry::NAMESPACE, json!({"metadata": {"name": "shop"}}));
    let shop = Key::new(registry::NAMESPACE, "", "shop");
    cluster.settle().delete(&shop, "");
    assert!(cluster.later(10_000).field(&shop, "status.conditions").to_string().contains("the APIService v1.a.test"));
    let uid = cluster.field(&shop, "metadata.uid");
    cluster.patch(&shop, json!({"metadata": {"annotations": {crate::EMPTIED: uid}}}));
    assert!(cluster.settle().get(&shop).is_none());
}
