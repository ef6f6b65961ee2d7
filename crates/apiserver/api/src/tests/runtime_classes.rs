//! What a RuntimeClass adds to its pods.

use super::*;

fn create(spec: Value) -> Result<Value, String> {
    let mut cluster = Cluster::new();
    let scheduling = json!({"nodeSelector": {"sandbox": "yes"}, "tolerations": [{"key": "k", "operator": "Exists"}]});
    let class = json!({
        "metadata": {"name": "kata"}, "handler": "kata", "overhead": {"podFixed": {"cpu": "250m"}}, "scheduling": scheduling,
    });
    cluster.object(&request(Verb::Create, "runtimeclasses", "", class));
    let mut pod = pod("p");
    objects::patch::merge_patch(&mut pod, &json!({"spec": spec})).unwrap();
    cluster.run(&request(Verb::Create, "pods", "", pod)).map_err(|status| status.message)?;
    Ok(cluster.object(&request(Verb::Get, "pods", "p", Value::Null)))
}

#[test]
fn a_pod_gets_the_overhead_and_the_placement_of_its_class() {
    let pod = create(json!({"runtimeClassName": "kata"})).unwrap();
    assert_eq!((pod.text("spec.overhead.cpu"), pod.text("spec.nodeSelector.sandbox")), ("250m", "yes"));
    assert_eq!(pod.items("spec.tolerations").iter().filter(|one| one.text("key") == "k").count(), 1);
    assert_eq!(objects::needs::requests(&pod)["cpu"], 250);
}

#[test]
fn a_pod_that_contradicts_its_class_is_rejected() {
    for (spec, expected) in [
        (json!({"runtimeClassName": "other"}), "RuntimeClass \"other\" not found"),
        (json!({"overhead": {"cpu": "1"}}), "without corresponding RuntimeClass"),
        (json!({"runtimeClassName": "kata", "overhead": {"cpu": "1"}}), "doesn't match"),
        (json!({"runtimeClassName": "kata", "nodeSelector": {"sandbox": "no"}}), "conflict"),
    ] {
        let error = create(spec).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
