//! Results that `cargo xtask compare` observed on Kubernetes.

use super::*;

impl Cluster {
    fn made(&mut self, plural: &str, mut body: Value) -> Value {
        body.default_to("metadata.name", "a");
        self.object(&request(Verb::Create, plural, "", body))
    }
}

fn dry_run(mut request: Request) -> Request {
    request.options.dry_run = true;
    request
}

fn autoscaler_v1() -> Request {
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"});
    let body = json!({"metadata": {"name": "a"}, "spec": {"scaleTargetRef": target, "maxReplicas": 2, "targetCPUUtilizationPercentage": 5}});
    let served = registry::served().find(|served| served.api_version() == "autoscaling/v1").unwrap();
    Request { served, ..request(Verb::Create, "horizontalpodautoscalers", "", body) }
}

#[test]
fn a_dry_run_responds_in_the_version_of_the_request() {
    let object = Cluster::new().object(&dry_run(autoscaler_v1()));
    assert_eq!(
        (object.text("apiVersion"), object.at("spec.targetCPUUtilizationPercentage")),
        ("autoscaling/v1", &json!(5))
    );
}

#[test]
fn only_a_real_creation_rejects_a_resource_version() {
    let create = |version: &str| {
        request(Verb::Create, "configmaps", "", json!({"metadata": {"name": "a", "resourceVersion": version}}))
    };
    assert_eq!(Cluster::new().object(&dry_run(create("5"))).text("metadata.resourceVersion"), "5");
    assert_eq!(Cluster::new().run(&create("5")).unwrap_err().code, 400);
    assert!(Cluster::new().run(&create("0")).is_ok());
}
