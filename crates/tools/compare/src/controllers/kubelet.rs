//! Does to pods what a scheduler, a kubelet or a user would.

use super::{NODES, PODS, state};
use crate::case::{Request, STRATEGIC_PATCH};
use crate::session::{Session, now};
use anyhow::Result;
use objects::{Value, ValueExt, json};
use serde::{Deserialize, Serialize};

/// A pod with this image never becomes ready.
pub(super) const STUCK_IMAGE: &str = "stuck:1";
/// Containers exit long ago, so that a Job's back-off is over.
const EXIT_TIME: &str = "2020-01-01T00:00:00Z";

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Action {
    /// Makes the pod ready, or removes it if it is being deleted.
    Run,
    Unready,
    /// Counts a restart.
    Crash,
    Fail(u8),
    Succeed,
    Delete,
    Evict,
    Relabel,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PodStep {
    pub(super) action: Action,
    /// One pod in the order of their descriptions, or all.
    pub(super) nth: Option<usize>,
}

impl PodStep {
    /// Returns the status codes of the evictions.
    pub(crate) async fn perform(&self, session: &Session<'_>) -> Result<Vec<u16>> {
        let mut pods = session.send(&Request::get(PODS)).await?.body.items("items").to_vec();
        pods.retain(|pod| !has_finished(pod) || (is_deleting(pod) && self.action == Action::Run));
        // Removals come last, so that a replacement is made with all other changes in view.
        pods.sort_by_cached_key(|pod| (is_deleting(pod), state::describe(pod)));
        if let Some(nth) = self.nth.and_then(|nth| nth.checked_rem(pods.len())) {
            pods = vec![pods.swap_remove(nth)];
        }
        let mut codes = Vec::new();
        for request in pods.iter().flat_map(|pod| requests(self.action, pod)) {
            let code = session.send(&request).await?.code;
            codes.extend((self.action == Action::Evict).then_some(code));
        }
        Ok(codes)
    }
}

pub(super) fn is_deleting(object: &Value) -> bool {
    !object.at("metadata.deletionTimestamp").is_null()
}

fn has_finished(pod: &Value) -> bool {
    ["Succeeded", "Failed"].contains(&pod.text("status.phase"))
}

fn requests(action: Action, pod: &Value) -> Vec<Request> {
    let (name, uid) = (pod.text("metadata.name"), pod.text("metadata.uid"));
    let path = format!("{PODS}/{name}");
    let report = |action: Action| {
        let patch = json!({"metadata": {"uid": uid}, "status": status(action, pod)});
        Request::new("PATCH", &format!("{path}/status"), patch).typed(STRATEGIC_PATCH)
    };
    match action {
        Action::Run if is_deleting(pod) => {
            let remove = Request::new("DELETE", &path, json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}));
            if has_finished(pod) { vec![remove] } else { vec![report(Action::Fail(137)), remove] }
        }
        Action::Delete => vec![Request::new("DELETE", &path, Value::Null)],
        Action::Evict => {
            let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
            vec![Request::new("POST", &format!("{path}/eviction"), eviction)]
        }
        Action::Relabel => vec![Request::merge(&path, json!({"metadata": {"labels": {"app": "other"}}}))],
        _ if has_finished(pod) || (action == Action::Run && state::is_ready(pod)) => Vec::new(),
        _ => vec![report(action)],
    }
}

fn status(action: Action, pod: &Value) -> Value {
    let (image, now) = (pod["spec"]["containers"][0].text("image"), now().rfc3339());
    let is_ready = action == Action::Run && image != STUCK_IMAGE;
    let exited = |code: u8| json!({"terminated": {"exitCode": code, "finishedAt": EXIT_TIME}});
    let (phase, state) = match action {
        Action::Fail(code) => ("Failed", exited(code)),
        Action::Succeed => ("Succeeded", exited(0)),
        _ => ("Running", json!({"running": {"startedAt": now}})),
    };
    let n_restarts = state::restarts(pod) + u64::from(action == Action::Crash);
    let container = json!({"name": "c", "image": image, "imageID": "", "ready": is_ready, "restartCount": n_restarts, "state": state});
    let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }, "lastTransitionTime": now});
    if phase != "Running" && !state::is_ready(pod) {
        // The endpoint controllers of Kubernetes overlook a change of only the phase.
        return json!({"phase": phase, "podIP": null, "podIPs": null, "conditions": [ready], "containerStatuses": [container]});
    }
    let ip = format!("198.51.100.{}", pod.text("metadata.name").bytes().last().unwrap_or(1));
    json!({"phase": phase, "podIP": ip, "podIPs": [{"ip": ip}], "conditions": [ready], "containerStatuses": [container]})
}

/// Binds a DaemonSet's pod to its node, and any other to the first node.
pub(super) fn binding(pod: &Value) -> Request {
    let affinity = pod.at("spec.affinity").to_string();
    let node = NODES.into_iter().find(|node| affinity.contains(node)).unwrap_or(NODES[0]);
    let name = pod.text("metadata.name");
    Request::new(
        "POST",
        &format!("{PODS}/{name}/binding"),
        json!({"metadata": {"name": name}, "target": {"name": node}}),
    )
}
