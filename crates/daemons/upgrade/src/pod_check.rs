//! Checks that an upgraded worker can start a pod. A Node is also Ready when its OCI runtime or its CNI plugin fails.
//!
//! Only the pod's sandbox has to start, so the check needs no image and no registry.

use anyhow::{Result, bail};
use cli_support::rest::{self, Rest};
use objects::kinds::node::condition;
use objects::views::{Object, Pod, PodPhase};
use objects::{Value, json};
use std::time::{Duration, Instant};

const PODS: &str = "/api/v1/namespaces/kube-system/pods";
const POLL: Duration = Duration::from_millis(250);

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Started,
    /// The cluster or the node did not admit the pod, which says nothing about the package.
    NotAdmitted(String),
}

fn pod(node: &str) -> Value {
    let security = json!({
        "runAsNonRoot": true, "runAsUser": 65_535, "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
    });
    let container =
        json!({"name": "none", "image": "balsa.invalid/none", "imagePullPolicy": "Never", "securityContext": security});
    json!({
        "metadata": {"generateName": "balsa-upgrade-check-"},
        "spec": {
            "nodeName": node, "containers": [container], "tolerations": [{"operator": "Exists"}],
            "restartPolicy": "Never", "automountServiceAccountToken": false,
            // The pod of an interrupted command must not keep its place on the node.
            "activeDeadlineSeconds": 3_600,
        },
    })
}

/// `None` while the pod is waiting.
fn outcome(pod: Pod) -> Option<Outcome> {
    if condition(&pod.tree(), "PodReadyToStartContainers") == "True" {
        return Some(Outcome::Started);
    }
    if pod.status().phase() == PodPhase::Failed {
        return Some(Outcome::NotAdmitted(pod.status().message().into()));
    }
    None
}

async fn wait(rest: &Rest, path: &str, timeout: Duration) -> Result<Outcome> {
    let started = Instant::now();
    while started.elapsed() < timeout {
        if let Ok(Some(pod)) = rest.get(path).await
            && let Some(outcome) = outcome(Pod::of(&pod))
        {
            return Ok(outcome);
        }
        tokio::time::sleep(POLL).await;
    }
    bail!("it started no pod within {} s; see `kubectl events -n kube-system`", timeout.as_secs())
}

pub(crate) async fn run(rest: &Rest, node: &str, timeout: Duration) -> Result<Outcome> {
    let response = rest.send(http::Method::POST, PODS, rest::JSON, pod(node).to_string().into()).await?;
    if !response.status().is_success() {
        return Ok(Outcome::NotAdmitted(rest::message(&response)));
    }
    let path = format!("{PODS}/{}", Object::of(&rest::document(&response)?).name());
    let outcome = wait(rest, &path, timeout).await;
    // A pod that stays ends at its deadline.
    drop(rest.send(http::Method::DELETE, &path, rest::JSON, bytes::Bytes::new()).await);
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_without_a_sandbox_proves_nothing() {
        let with_sandbox =
            |status| json!({"status": {"conditions": [{"type": "PodReadyToStartContainers", "status": status}]}});
        assert_eq!(
            [outcome(Pod::of(&with_sandbox("True"))), outcome(Pod::of(&with_sandbox("False")))],
            [Some(Outcome::Started), None]
        );
        let rejected = json!({"status": {"phase": "Failed", "message": "full"}});
        assert_eq!(outcome(Pod::of(&rejected)), Some(Outcome::NotAdmitted("full".into())));
    }
}
