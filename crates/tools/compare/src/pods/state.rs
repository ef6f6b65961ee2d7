//! Describes a real pod: its status, and what ran in which order.

use crate::case::Request;
use crate::mask::conditions;
use crate::session::{Response, Session, now};
use anyhow::Result;
use objects::{Value, ValueExt, json};

pub(crate) async fn observe(session: &Session<'_>) -> Result<Value> {
    let pod = session.send(&Request::get(super::POD)).await?.body;
    let path = session.dir.join("events");
    let events = if path.exists() { std::fs::read_to_string(path)? } else { String::new() };
    let status = &pod["status"];
    let mut state = json!({"phase": status["phase"], "reason": status["reason"], "conditions": conditions(&pod)});
    for one in ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"]
        .iter()
        .flat_map(|list| status.items(list))
    {
        let name = one.text("name");
        let last_state = if one["restartCount"] == 0 { "stateBeforeFirstRun" } else { "lastState" };
        state[name] = json!({
            "state": container_state(&one["state"]), last_state: container_state(&one["lastState"]), "restarts": one["restartCount"],
            "ready": one["ready"], "started": one["started"], "events": String::from_iter(events.lines().filter_map(|line| line.strip_prefix(name))).trim(),
        });
        if one["state"]["running"].is_object() {
            state[name]["runs"] = format!("{} {}", one.text("image"), one.text("resources.limits.memory")).into();
        }
    }
    // Only init containers and sidecars have an order relative to others. A container's own events have the hooks.
    if !pod.items("spec.initContainers").is_empty() {
        state["order"] = Vec::from_iter(events.lines().filter(|line| !line.ends_with("preStop"))).join(", ").into();
    }
    Ok(state)
}

/// Waits until the kubelet has started another pass over the pod, or has stopped it. A busy kubelet would look settled.
pub(crate) async fn wait_for_kubelet(session: &Session<'_>) -> Result<()> {
    let barrier = json!({"key": "barrier", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": now().0});
    session
        .send(&Request::merge(super::POD, json!({"spec": {"tolerations": [{"operator": "Exists"}, barrier]}})))
        .await?;
    let has_caught_up = |response: &Response| {
        let (metadata, status) = (&response.body["metadata"], &response.body["status"]);
        match status.text("phase") {
            "Succeeded" | "Failed" => true,
            _ => metadata["deletionTimestamp"].is_null() && status["observedGeneration"] == metadata["generation"],
        }
    };
    session.wait_for(super::POD, has_caught_up).await.map(drop)
}

fn container_state(state: &Value) -> String {
    let Some((name, details)) = state.as_object().and_then(|members| members.iter().next()) else {
        return String::new();
    };
    let code = details.get("exitCode").map(Value::to_string).unwrap_or_default();
    // No case expects a failed start, so its cause is worth showing.
    let cause = if details["reason"] == "StartError" { details.text("message") } else { "" };
    format!("{name} {} {code} {cause}", details.text("reason")).trim().into()
}
