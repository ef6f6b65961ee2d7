//! The `resize` subresource, and the resources of a pod as a whole.

use super::*;

fn sized(name: &str, resources: &Value) -> Value {
    let mut pod = pod(name);
    pod["spec"]["containers"][0]["resources"] = resources.clone();
    pod
}

fn resize(cluster: &mut Cluster, subresource: &str, resources: &Value) -> Result<Value, String> {
    let body = json!({"spec": {"containers": [{"name": "c", "image": "other", "resources": resources}]}});
    let patch = Request { patch: Some(Patch::Strategic), ..request(Verb::Patch, "pods", "p", body) };
    cluster.run(&Request { subresource: subresource.into(), ..patch }).map_err(|status| status.message)?;
    Ok(cluster.object(&request(Verb::Get, "pods", "p", Value::Null)))
}

fn with_burstable_pod() -> Cluster {
    let mut cluster = Cluster::new();
    let resources = json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "4", "memory": "1Gi"}});
    cluster.object(&request(Verb::Create, "pods", "", sized("p", &resources)));
    cluster
}

#[test]
fn a_resize_changes_resources_and_nothing_else() {
    let mut cluster = with_burstable_pod();
    let more = json!({"requests": {"cpu": "2"}});
    assert!(resize(&mut cluster, "", &more).unwrap_err().contains("pod updates may not change"));
    let pod = resize(&mut cluster, "resize", &more).unwrap();
    let container = &pod["spec"]["containers"][0];
    assert_eq!((container.text("resources.requests.cpu"), pod.at("metadata.generation")), ("2", &json!(2)));
    assert_ne!(container.text("image"), "other");
}

#[test]
fn a_bad_resize_is_rejected() {
    let mut cluster = with_burstable_pod();
    for (resources, expected) in [
        (json!({"requests": {"cpu": "4"}}), "QOS Class may not change"),
        (json!({"requests": {"cpu": "5"}}), "must be less than or equal to cpu limit"),
        (json!({"limits": {"memory": null}}), "resource limits cannot be removed"),
        (json!({"limits": {"ephemeral-storage": "1Gi"}}), "only cpu and memory"),
    ] {
        let error = resize(&mut cluster, "resize", &resources).unwrap_err();
        assert!(error.contains(expected), "{resources}: {error}");
    }
}

#[test]
fn a_resize_stays_within_limit_ranges_and_quotas() {
    let mut cluster = with_burstable_pod();
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": [{"type": "Container", "max": {"cpu": "5"}}]}});
    cluster.object(&request(Verb::Create, "limitranges", "", range));
    let error = resize(&mut cluster, "resize", &json!({"limits": {"cpu": "6"}})).unwrap_err();
    assert!(error.contains("maximum cpu usage per Container is 5"), "{error}");
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"requests.cpu": "2"}}});
    cluster.object(&request(Verb::Create, "resourcequotas", "", quota));
    let error = resize(&mut cluster, "resize", &json!({"requests": {"cpu": "3"}})).unwrap_err();
    assert!(error.contains("exceeded quota: q, requested: requests.cpu=2"), "{error}");
    resize(&mut cluster, "resize", &json!({"requests": {"cpu": "2"}})).unwrap();
}

#[test]
fn pod_level_requests_are_defaulted_and_decide_the_class() {
    let mut cluster = Cluster::new();
    let mut create = |name: &str, own: Value| {
        let mut pod = sized(name, &own);
        pod.set("spec.resources.limits", json!({"cpu": "2", "memory": "1Gi"}));
        cluster.run(&request(Verb::Create, "pods", "", pod)).map_err(|status| status.message)?;
        let pod = cluster.object(&request(Verb::Get, "pods", name, Value::Null));
        Ok::<_, String>(format!("{} {}", pod.text("status.qosClass"), pod.text("spec.resources.requests.cpu")))
    };
    assert_eq!(create("a", json!({})).unwrap(), "Guaranteed 2");
    assert_eq!(create("b", json!({"requests": {"cpu": "500m"}})).unwrap(), "Burstable 500m");
    let error = create("c", json!({"requests": {"cpu": "1"}, "limits": {"cpu": "3"}})).unwrap_err();
    assert!(error.contains("must be less than or equal to pod limits of 2"), "{error}");
}
