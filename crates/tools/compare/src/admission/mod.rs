//! Observes what admission sees: the reviews that webhooks receive, and the variables of a policy.
//!
//! A request is reviewed if it impersonates the user of its case. The policy denies the requests of the user `probe`,
//! with a message that lists its variables.

pub(crate) mod probe;
mod recorder;

pub(crate) use recorder::Recorder;

use crate::case::Request;
use crate::session::Cluster;
use anyhow::{Result, ensure};
use objects::{Value, ValueExt, json};
use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

/// The mutating webhook changes the requests of this group.
pub(crate) const MUTATED: &str = "mutated";
const API: &str = "/apis/admissionregistration.k8s.io/v1";
const ACTIVE_WITHIN: Duration = Duration::from_secs(60);

fn rules(group: &str, version: &str, resources: &[&str]) -> Value {
    json!([{"apiGroups": [group], "apiVersions": [version], "operations": ["*"], "resources": resources}])
}

/// The criteria of each validating webhook, by its name.
fn criteria() -> Vec<(&'static str, Value)> {
    let scoped = |scope: &str| {
        let mut rules = rules("*", "*", &["*/*"]);
        rules[0]["scope"] = scope.into();
        rules
    };
    let selector = |key: &str, operator: &str| json!({"matchExpressions": [{"key": key, "operator": operator}]});
    vec![
        ("validating", json!({})),
        ("autoscaling-v1", json!({"rules": rules("autoscaling", "v1", &["*/*"])})),
        ("autoscaling-v2", json!({"rules": rules("autoscaling", "v2", &["*/*"])})),
        ("core-events", json!({"rules": rules("", "v1", &["events"])})),
        ("new-events", json!({"rules": rules("events.k8s.io", "v1", &["events"])})),
        ("second-version", json!({"rules": rules("*", "v1beta2", &["things/*"])})),
        ("if-exact", json!({"rules": rules("autoscaling", "v1", &["*/*"]), "matchPolicy": "Exact"})),
        ("if-main-resource", json!({"rules": rules("*", "*", &["*"])})),
        ("if-namespaced", json!({"rules": scoped("Namespaced")})),
        ("if-cluster-scoped", json!({"rules": scoped("Cluster")})),
        ("if-labeled", json!({"objectSelector": selector("n", "Exists")})),
        ("if-unlabeled", json!({"objectSelector": selector("n", "DoesNotExist")})),
        ("if-namespace-labeled", json!({"namespaceSelector": selector("n", "Exists")})),
    ]
}

fn configuration(recorder: &Recorder, webhooks: &[(&str, Value)]) -> Value {
    let webhook = |(name, criteria): &(&str, Value)| {
        let webhook = json!({
            "name": format!("{name}.example.com"), "clientConfig": recorder.client_config(name), "sideEffects": "None",
            "admissionReviewVersions": ["v1"], "timeoutSeconds": 30, "rules": rules("*", "*", &["*/*"]),
            "matchConditions": [{"name": "case", "expression": "request.userInfo.username.startsWith('case')"}],
        });
        crate::case::merged(webhook, criteria)
    };
    json!({"metadata": {"name": "compare"}, "webhooks": Vec::from_iter(webhooks.iter().map(webhook))})
}

/// The address at which the API server reaches this process. A development cluster can have its own network namespaces.
fn own_address(kubeconfig: &Path) -> Result<IpAddr> {
    let config: Value = serde_saphyr::from_str(&std::fs::read_to_string(kubeconfig)?)?;
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    // This selects a route, and sends nothing.
    socket.connect(config["clusters"][0].text("cluster.server").trim_start_matches("https://"))?;
    Ok(socket.local_addr()?.ip())
}

/// Registers the webhooks and the policy, and waits until they are in effect.
pub(crate) async fn install(cluster: &mut Cluster, kubeconfig: &Path) -> Result<()> {
    let recorder = Recorder::start(own_address(kubeconfig)?).await?;
    let binding =
        json!({"metadata": {"name": "compare"}, "spec": {"policyName": "compare", "validationActions": ["Deny"]}});
    for (plural, object) in [
        ("mutatingwebhookconfigurations", configuration(&recorder, &[(recorder::MUTATING, json!({}))])),
        ("validatingwebhookconfigurations", configuration(&recorder, &criteria())),
        ("validatingadmissionpolicies", probe::policy(&rules("*", "*", &["*/*"]))),
        ("validatingadmissionpolicybindings", binding),
    ] {
        let response = cluster.send(&Request::new("POST", &format!("{API}/{plural}"), object)).await?;
        ensure!(response.code == 201, "cannot create {plural}: {}", response.body);
    }
    let create = Request::new("POST", "/api/v1/namespaces", json!({"metadata": {"name": "none"}})).dry_run();
    let started = Instant::now();
    loop {
        let probed = cluster.send(&create.clone().by(probe::USER)).await?;
        let reviewed = cluster.send(&create.clone().by("case")).await?;
        let reviews = recorder.take("case");
        if probe::variables(&probed.body).is_some()
            && reviews["validating"].is_object()
            && reviews["mutating"].is_object()
        {
            cluster.recorder = Some(recorder);
            return Ok(());
        }
        ensure!(started.elapsed() < ACTIVE_WITHIN, "admission has no effect: {} {}", reviewed.body, probed.body);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
