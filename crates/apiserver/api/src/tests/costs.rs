//! A request costs no more than its size.

use super::*;

#[test]
fn a_body_with_too_many_objects_is_rejected_while_it_is_parsed() {
    for item in ["{}", r#"{"a":1}"#] {
        let body = format!(r#"{{"spec":{{"containers":[{}]}}}}"#, vec![item; 300_000].join(","));
        let status = Body::parse(body.as_bytes()).unwrap_err();
        assert_eq!(status.code, 422);
        assert!(status.message.starts_with("spec.containers") && status.message.contains("Too many"), "{status}");
    }
}

#[test]
fn containers_that_cannot_be_stored_are_rejected_before_defaulting() {
    let mut object = deployment("d");
    object.set("spec.template.spec.containers", vec![json!({}); 10_001]);
    let status = Cluster::new().run(&request(Verb::Create, "deployments", "", object)).unwrap_err();
    let causes: Vec<String> = status.causes.0.iter().map(ToString::to_string).collect();
    assert_eq!(causes, ["spec.template.spec.containers: Too many: 10001: must have at most 10000 items"]);
}

#[test]
fn validation_reports_at_most_100_causes() {
    let mut object = pod("p");
    object.set("spec.containers", vec![json!({}); 500]);
    let status = Cluster::new().run(&request(Verb::Create, "pods", "", object)).unwrap_err();
    assert_eq!((status.code, status.causes.0.len()), (422, 100));
}

#[test]
fn a_pod_with_20_000_tolerations_can_be_updated_and_keeps_them() {
    let (mut cluster, mut object) = (Cluster::new(), pod("p"));
    object.set(
        "spec.tolerations",
        Vec::from_iter((0..20_000).map(|i| json!({"key": format!("k{i}"), "operator": "Exists"}))),
    );
    cluster.object(&request(Verb::Create, "pods", "", object));
    let patch = |body: Value| Request { patch: Some(Patch::Json), ..request(Verb::Patch, "pods", "p", body) };
    cluster.object(&patch(json!([{"op": "add", "path": "/metadata/labels", "value": {"a": "b"}}])));
    let removal = cluster.run(&patch(json!([{"op": "remove", "path": "/spec/tolerations/19999"}]))).unwrap_err();
    assert!(removal.message.contains("existing toleration can not be modified"), "{removal}");
}

#[test]
fn defaults_of_a_limit_range_cannot_multiply_past_the_budget() {
    let defaults: Value = (0..1_000).map(|i| (format!("example.com/r{i}"), "1")).collect();
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": [{"type": "Container", "default": defaults}]}});
    let (mut cluster, mut object) = (Cluster::new(), pod("p"));
    cluster.object(&request(Verb::Create, "limitranges", "", range));
    let containers = (0..2_000).map(|i| json!({"name": format!("c{i}"), "image": "i"}));
    object.set("spec.containers", Vec::from_iter(containers));
    let status = cluster.run(&request(Verb::Create, "pods", "", object)).unwrap_err();
    assert!(status.message.contains("the defaults of LimitRange r add more than 40 MiB"), "{status}");
}
