//! `Plan` and `TryPod` for a tenant whose quota is full.

use super::*;
use ob::try_pod_response::Image;

fn pod_with(image: &str) -> Value {
    json!({"metadata": {"name": "new"}, "spec": {"containers": [{"name": "c", "image": image}]}})
}

/// The caller may create pods in `default`, where the Job `old` has the only pod that the quota allows.
async fn tenant() -> ObserveClient<Channel> {
    let face = Face::on(MemoryProposer::store(), Identity { user: "tenant".into(), groups: Vec::new() }).await;
    let rule = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["create"]});
    let binding = json!({"roleRef": {"kind": "Role", "name": "old"}, "subjects": [{"kind": "User", "name": "tenant"}]});
    let quota = json!({"spec": {"hard": {"pods": "1"}}, "status": {"hard": {"pods": "1"}, "used": {"pods": "1"}}});
    let owned = json!({"metadata": {"ownerReferences": [{"apiVersion": "batch/v1", "kind": "Job", "name": "old", "uid": "job"}]}});
    let objects = [
        (registry::ROLE, json!({"rules": [rule]})),
        (registry::ROLE_BINDING, binding),
        (registry::RESOURCE_QUOTA, quota),
        (registry::JOB, json!({"metadata": {"uid": "job"}})),
        (registry::POD, owned),
    ];
    for (kind, mut object) in objects {
        object.set("metadata.name", "old");
        object.set("metadata.namespace", "default");
        let op = Op::Create { key: Key::new(kind, "default", "old"), object: record::encode(&object) };
        face.front.store.propose(Txn { ops: vec![op], ..Txn::default() }).await.unwrap();
    }
    ObserveClient::new(face.channel.clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_plans_its_own_workloads_with_the_quota_that_they_free() {
    let client = tenant().await;
    let plan = async |namespace: &str, object: Value| {
        let request = ob::PlanRequest { namespace: namespace.into(), objects: vec![bytes(&object)] };
        match client.clone().plan(request).await {
            Ok(plan) => format!("{} pod", plan.into_inner().placements.len()),
            Err(status) => status.message().into(),
        }
    };
    let job = |name: &str| {
        let spec = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
        json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": {"template": {"spec": spec}}})
    };
    assert_eq!(plan("default", job("old")).await, "1 pod");
    assert!(plan("default", job("new")).await.contains("exceeded quota"));
    assert!(plan("other", job("old")).await.contains("cannot list"));
    let mut large = job("new");
    large["spec"]["parallelism"] = 1_000.into();
    large["spec"]["template"]["spec"]["containers"][0]["args"] = json!(["x".repeat(500_000)]);
    assert!(plan("default", large).await.contains("at most 8000 KiB"));
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}});
    assert!(plan("default", node).await.contains("only the workloads and claims"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_passes_admission_and_the_grants_but_not_the_quota() {
    let client = tenant().await;
    let result = async |namespace: &str, image: &str| {
        let request =
            ob::TryPodRequest { namespace: namespace.into(), pod: bytes(&pod_with(image)), ..Default::default() };
        client.clone().try_pod(request).await.map(|response| response.into_inner().image.unwrap())
    };
    let own = "balsa.internal/default/web:1";
    assert_eq!(result("default", own).await.unwrap(), Image::BuiltIn(own.into()));
    let foreign = result("default", "balsa.internal/other/web:1").await.unwrap();
    assert!(matches!(foreign, Image::Failure(why) if why.contains("kubectl -n other create rolebinding")));
    assert!(matches!(result("default", "redis").await.unwrap(), Image::Unchecked(_)));
    assert_eq!(result("default", "").await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(result("other", own).await.unwrap_err().code(), Code::PermissionDenied);
}
