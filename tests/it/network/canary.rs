//! A canary rollout behind the proxy.

use super::http::Request;
use super::ingress::{ingress, rule};
use super::lab::{Family, Lab, items, object, service};
use serde_json::{Value, json};
use testkit::eventually;

fn deployment(lab: &Lab, version: &str) -> Value {
    let (labels, pod) = (json!({"app": "canary"}), lab.pod(version, 1, json!({})));
    let annotations = json!({"balsa.dev/canary": "10%:manual", "balsa.dev/canary-max-error-percent": "20"});
    let template = json!({"metadata": {"labels": labels}, "spec": pod["spec"]});
    let spec = json!({"replicas": 1, "selector": {"matchLabels": labels}, "template": template});
    object("apps/v1", "Deployment", "canary", json!({"metadata": {"annotations": annotations}, "spec": spec}))
}

fn reason(deployment: &Value) -> &str {
    let condition = items(&deployment["status"]["conditions"]).iter().find(|one| one["type"] == "Rollout");
    condition.and_then(|condition| condition["reason"].as_str()).unwrap_or("")
}

/// Each version has one pod, so the replica counts alone would give the new one half of the requests.
pub(super) fn weights_and_errors(lab: &Lab) {
    lab.apply(&[
        deployment(lab, "old"),
        service("canary", json!({"selector": {"app": "canary"}})),
        ingress("canary", json!({"rules": [rule("canary.test", &[("Prefix", "/", "canary")])]})),
    ]);
    let wait_for = |wanted: &str| lab.wait_for("deployment", "canary", wanted, |one| reason(one) == wanted);
    wait_for("Completed");
    lab.apply(&[deployment(lab, "new")]);
    wait_for("WaitingForPromotion");
    let (client, proxy) = (lab.outside(), (lab.node_ip(2, Family::V4), 80).into());
    let send = |path| Request::get("canary.test", path).send(&client, proxy);
    eventually("a response of the new pod", || assert_eq!(send("/").unwrap().body["pod"], "new"));
    let n_new = (0..400).filter(|_| send("/").unwrap().body["pod"] == "new").count();
    assert!((12..=75).contains(&n_new), "{n_new} of 400");
    assert_eq!(reason(&lab.get("deployment", "canary")), "WaitingForPromotion");

    let rolled_back = eventually("the rollback", || {
        (0..100).for_each(|_| drop(send("/fail/new")));
        let deployment = lab.get("deployment", "canary");
        if reason(&deployment) == "RolledBack" { Ok(deployment) } else { Err(deployment["status"].to_string()) }
    });
    assert!(rolled_back["status"].to_string().contains("requests to its pods failed"), "{rolled_back}");
    assert_eq!(rolled_back["spec"]["template"]["spec"]["containers"][0]["env"][0]["value"], "old");
    lab.delete("deployment", "canary");
}
