//! Responses that were compared with a real Kubernetes API server.

use super::*;

impl Cluster {
    fn create(&mut self, plural: &str, object: Value) -> Value {
        self.object(&request(Verb::Create, plural, "", object))
    }

    fn try_patch(&mut self, plural: &str, name: &str, kind: Patch, body: Value) -> Result<Value, u16> {
        let request = Request { patch: Some(kind), ..request(Verb::Patch, plural, name, body) };
        self.run(&request).map_err(|status| status.code)?;
        Ok(self.object(&super::request(Verb::Get, plural, name, Value::Null)))
    }

    fn merge(&mut self, plural: &str, name: &str, body: Value) -> Result<Value, u16> {
        self.try_patch(plural, name, Patch::Merge, body)
    }
}

fn warnings(plural: &str, object: Value) -> Vec<String> {
    match Cluster::new().run(&request(Verb::Create, plural, "", object)).unwrap() {
        Reply::Object { warnings, .. } => warnings,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_server_owns_the_uid_and_the_times() {
    let mut cluster = Cluster::new();
    let made = cluster.create("configmaps", json!({"metadata": {"name": "c"}}));
    let mut patch = |field: &str, value: &str| cluster.merge("configmaps", "c", json!({"metadata": {field: value}}));
    assert_eq!(patch("creationTimestamp", "2020-01-02T03:04:05Z"), Ok(made));
    assert_eq!([patch("deletionTimestamp", "2020-01-02T03:04:05Z"), patch("uid", "other")], [Err(422), Err(422)]);
    let role = cluster.create("clusterroles", json!({"metadata": {"name": "r", "namespace": "from-a-chart"}}));
    assert_eq!(role.at("metadata.namespace"), &Value::Null);
}

#[test]
fn a_strategic_merge_orders_items_as_kubernetes_does() {
    let items = |names: &str| names.chars().map(|name| json!({"name": name})).collect::<Value>();
    for (patch, expected) in [("D", "DABC"), ("BD", "ABDC"), ("CA", "BCA"), ("CDAE", "BCDAE"), ("ADC", "ADBC")] {
        let mut container = json!({"env": items("ABC")});
        objects::patch::strategic_merge(&mut container, &json!({"env": items(patch)}), "io.k8s.api.core.v1.Container")
            .unwrap();
        assert_eq!(container["env"], items(expected), "{patch}");
    }
}

#[test]
fn the_generation_follows_the_spec_the_annotations_and_a_deletion() {
    let mut cluster = Cluster::new();
    let made = cluster.create("deployments", deployment("d"));
    let zeros =
        json!({"paused": false, "template": {"spec": {"hostNetwork": false, "nodeSelector": {}, "dnsPolicy": ""}}});
    assert_eq!(cluster.merge("deployments", "d", json!({"metadata": {"annotations": {}}, "spec": zeros})), Ok(made));
    let mut generation =
        |body: Value| cluster.merge("deployments", "d", body).unwrap()["metadata"]["generation"].take();
    assert_eq!(generation(json!({"metadata": {"labels": {"a": "b"}, "finalizers": ["a.b/c"]}})), 1);
    assert_eq!(generation(json!({"metadata": {"annotations": {"a": "b"}}})), 2);
    for _ in 0..2 {
        assert_eq!(
            cluster.object(&request(Verb::Delete, "deployments", "d", Value::Null)).at("metadata.generation"),
            3
        );
    }
}

#[test]
fn zero_values_that_an_earlier_version_stored_start_no_rollout() {
    let mut cluster = stored_under_older_rules("hostNetwork", json!(false));
    let patched = cluster.merge("deployments", "web", json!({"metadata": {"labels": {"a": "b"}}})).unwrap();
    assert_eq!(
        (patched.at("metadata.generation"), patched.at("spec.template.spec.hostNetwork")),
        (&json!(1), &json!(false))
    );
}

#[test]
fn a_patch_may_replace_an_absent_field_and_must_have_a_valid_result() {
    let mut cluster = Cluster::new();
    cluster.create("deployments", deployment("d"));
    let replace = json!([{"op": "replace", "path": "/spec/paused", "value": true}]);
    assert_eq!(cluster.try_patch("deployments", "d", Patch::Json, replace).unwrap().at("spec.paused"), true);
    assert_eq!(cluster.merge("deployments", "d", json!({"spec": {"replicas": "two"}})), Err(422));
    let scale = Request {
        subresource: "scale".into(),
        ..request(Verb::Update, "deployments", "d", json!({"spec": {"replicas": 2}}))
    };
    assert_eq!(cluster.object(&scale).text("metadata.resourceVersion"), cluster.view().revision().to_string());
}

#[test]
fn a_put_creates_a_lease_and_no_config_map() {
    let put = |plural| Cluster::new().run(&request(Verb::Update, plural, "x", json!({}))).map_err(|status| status.code);
    assert!(matches!(put("leases"), Ok(Reply::Object { created: true, .. })));
    assert!(matches!(put("configmaps"), Err(404)));
}

#[test]
fn a_gated_pod_may_narrow_its_nodes() {
    let (mut cluster, mut gated) = (Cluster::new(), pod("p"));
    gated.set("spec.schedulingGates", json!([{"name": "a"}]));
    assert_eq!(cluster.create("pods", gated).items("status.conditions")[0]["reason"], "SchedulingGated");
    let mut patch = |spec: Value| cluster.merge("pods", "p", json!({"spec": spec})).map(drop);
    assert_eq!(patch(json!({"nodeSelector": {"a": "b"}})), Ok(()));
    assert_eq!(patch(json!({"nodeSelector": {"a": "c"}})), Err(422));
    assert_eq!(patch(json!({"schedulingGates": null})), Ok(()));
    assert_eq!(patch(json!({"nodeSelector": {"d": "e"}})), Err(422));
}

#[test]
fn a_new_node_gets_both_forms_of_its_network_and_a_taint() {
    let node = Cluster::new().create("nodes", json!({"metadata": {"name": "n"}, "spec": {"podCIDR": "10.0.0.0/24"}}));
    let taints = json!([{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}]);
    assert_eq!(node["spec"], json!({"podCIDR": "10.0.0.0/24", "podCIDRs": ["10.0.0.0/24"], "taints": taints}));
}

#[test]
fn selectors_compare_integers_and_unescape_fields() {
    use objects::selector::{FieldSelector, Selector};
    let labels = [("k".into(), "5".into())].into();
    let selects = |text| Selector::parse(text).ok().map(|selector| selector.matches(&labels));
    assert_eq!(
        ["k>1", "k < 05", "k>-1", "k>=1", "k in (a b)"].map(selects),
        [Some(true), Some(false), None, None, None]
    );
    assert_eq!(FieldSelector::parse(r"metadata.name=a\,b\=c", &[]).unwrap().name(), Some("a,b=c"));
    assert!(FieldSelector::parse(r"metadata.name=a\b", &[]).is_err());
}

#[test]
fn doubtful_and_ignored_settings_return_warnings() {
    let mut doubtful = pod("p");
    doubtful["metadata"]["annotations"] = json!({"kubernetes.io/egress-bandwidth": "1M"});
    doubtful["spec"]["nodeSelector"] = json!({"beta.kubernetes.io/os": "linux"});
    doubtful["spec"]["containers"][0]["env"] = json!([{"name": "A"}, {"name": "A"}, {"name": "A", "value": "$(A):b"}]);
    doubtful["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": "100m"}});
    let all = [
        warnings("pods", doubtful),
        warnings("secrets", json!({"metadata": {"name": "s"}, "type": "bootstrap.kubernetes.io/token"})),
        warnings(
            "namespaces",
            json!({"metadata": {"name": "n", "annotations": {"scheduler.alpha.kubernetes.io/node-selector": "a=b"}}}),
        ),
        warnings("pods", pod("plain")),
    ];
    expect![[r#"
        metadata.annotations[kubernetes.io/egress-bandwidth]: has no effect; traffic is not shaped
        spec.nodeSelector[beta.kubernetes.io/os]: beta.kubernetes.io/os is deprecated, and workers do not set it; use "kubernetes.io/os" instead
        spec.containers[0].env[1]: hides previous definition of "A", which may be dropped when using apply
        spec.containers[0].resources.requests[memory]: fractional byte value "100m" is invalid, must be an integer
        type: "bootstrap.kubernetes.io/token" has no effect: use `balsa token` to join machines
        metadata.annotations[scheduler.alpha.kubernetes.io/node-selector] has no effect: the admission plugin that reads it is not supported"#]].assert_eq(&all.concat().join("\n"));
}
