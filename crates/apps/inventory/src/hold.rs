//! Keeps a workload from starting pods, and releases it again. Pure.

use crate::pods;
use objects::views::{Object, Pod, Workload};
use objects::{Value, ValueExt, json};

/// As an annotation, the earlier value of the field that holds the workload. Also a node label and a scheduling gate.
const STOPPED: &str = "import.balsa.dev/stopped";

/// The field that holds a workload, and its value then.
fn holding(object: &Value) -> Option<(&'static str, Value)> {
    let spec = pods::spec(object)?;
    Some(match Workload::of(object).kind() {
        "Job" | "CronJob" => ("spec.suspend", true.into()),
        "DaemonSet" => ("spec.template.spec.nodeSelector", json!({STOPPED: "true"})),
        "Pod" => {
            let others =
                spec.scheduling_gates().iter().filter(|gate| gate.name() != STOPPED).map(|item| item.to_value());
            ("spec.schedulingGates", others.chain([json!({"name": STOPPED})]).collect())
        }
        _ => ("spec.replicas", 0.into()),
    })
}

/// False once a user has started it by other means.
pub fn is_held(object: &Value) -> bool {
    object.annotation(STOPPED).is_some() && holding(object).is_some_and(|(field, value)| *object.at(field) == value)
}

/// Does nothing to an object that is no workload.
pub fn hold(object: &mut Value) {
    // A pod with a scheduling gate cannot name its node.
    if crate::group_and_kind(object) == ("", "Pod")
        && let Some(node) = Pod::edit(object).spec().node_name().take().filter(Value::is_string)
    {
        Pod::edit(object).spec().node_selector().insert(pods::HOSTNAME, node);
    }
    if let Some((field, value)) = holding(object) {
        let earlier = object.at(field).to_string();
        Pod::edit(object).metadata().annotations().insert(STOPPED, earlier);
        object.set(field, value);
    }
}

/// The object as it was before it was held. `None` if it is not held.
pub fn released(object: &Value) -> Option<Value> {
    if !is_held(object) {
        return None;
    }
    let (mut released, (field, _)) = (object.clone(), holding(object)?);
    match object.annotation(STOPPED)?.parse::<Value>().ok()? {
        Value::Null => drop(released.remove_at(field)),
        earlier => released.set(field, earlier),
    }
    Object::edit(&mut released).metadata().annotations().members_mut().remove(STOPPED);
    Some(released)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_workload_returns_to_its_own_spec() {
        for (api_version, kind, spec) in [
            ("apps/v1", "Deployment", json!({"replicas": 3})),
            ("apps/v1", "StatefulSet", json!({})),
            ("apps/v1", "DaemonSet", json!({"template": {"spec": {"nodeSelector": {"a": "b"}}}})),
            ("batch/v1", "CronJob", json!({"suspend": true})),
            ("batch/v1", "Job", json!({})),
            ("v1", "Pod", json!({"schedulingGates": [{"name": "own"}]})),
        ] {
            let object =
                json!({"apiVersion": api_version, "kind": kind, "metadata": {"annotations": {}}, "spec": spec});
            let mut held = object.clone();
            hold(&mut held);
            assert_eq!((released(&object), released(&held)), (None, Some(object)));
        }
    }

    #[test]
    fn a_held_pod_selects_its_node() {
        let mut pod = json!({"kind": "Pod", "spec": {"nodeName": "a"}});
        hold(&mut pod);
        assert_eq!(released(&pod).unwrap()["spec"], json!({"nodeSelector": {pods::HOSTNAME: "a"}}));
    }
}
