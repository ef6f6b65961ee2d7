//! The causes that a ledger entry can require, where the text of a difference shows only its symptom.

use crate::case::{Case, Edit, Request, Step, merged};
use objects::{Value, ValueExt, json};
use serde::Deserialize;

/// What is known about one step on both clusters.
pub(crate) struct Evidence<'a> {
    pub(crate) case: &'a Case,
    /// Balsa's observations of the earlier steps.
    pub(crate) earlier: &'a [Value],
    pub(crate) expected: &'a Value,
    pub(crate) actual: &'a Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Cause {
    /// Balsa warns that Kubernetes rejects the request.
    Warned,
    /// An update of a pod changes none of its immutable fields.
    PodKept,
    /// Each pod of a StatefulSet that only Balsa deletes is one that blocks a rollout.
    StuckPod,
    /// The owners of a StatefulSet's claims are those of its retention policy.
    RetentionPolicy,
}

impl Evidence<'_> {
    pub(crate) fn step(&self) -> &Step {
        &self.case.steps[self.earlier.len()]
    }

    /// The requests up to and including this step.
    fn requests(&self) -> impl Iterator<Item = (usize, &Request)> {
        let steps = self.case.steps[..=self.earlier.len()].iter().enumerate();
        steps.filter_map(|(i, step)| if let Step::Request(request) = step { Some((i, &**request)) } else { None })
    }
}

impl Cause {
    pub(crate) fn holds(self, evidence: &Evidence) -> bool {
        match self {
            Cause::Warned => is_warned(evidence.actual),
            Cause::PodKept => is_pod_kept(evidence),
            Cause::StuckPod => deletes_only_stuck_pods(evidence),
            Cause::RetentionPolicy => follows_retention_policy(evidence),
        }
    }
}

fn is_warned(observation: &Value) -> bool {
    let mut warnings = observation.items("warnings").iter().filter_map(Value::as_str);
    warnings.any(|warning| warning.ends_with("(Kubernetes rejects this)"))
}

fn is_pod_kept(evidence: &Evidence) -> bool {
    let writes = evidence.requests().filter(|(_, request)| request.is_write());
    let responses = writes.filter_map(|(i, _)| evidence.earlier.get(i)).map(|observation| &observation["body"]);
    let name = evidence.actual.at("body.metadata.name");
    let stored = responses.filter(|body| body["kind"] == "Pod" && body.at("metadata.name") == name).last();
    stored.is_some_and(|stored| immutable_part(stored) == immutable_part(&evidence.actual["body"]))
}

fn immutable_part(pod: &Value) -> Value {
    let mut spec = pod["spec"].clone();
    for field in ["activeDeadlineSeconds", "schedulingGates", "tolerations"] {
        spec.remove_at(field);
    }
    for list in ["containers", "initContainers"] {
        for container in spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            container.remove_at("image");
        }
    }
    without_empty_values(&spec)
}

fn without_empty_values(value: &Value) -> Value {
    let is_empty = |value: &Value| [Value::Null, json!(""), json!([]), json!({})].contains(value);
    match value {
        Value::Object(members) => {
            let members = members.iter().map(|(key, member)| (key.clone(), without_empty_values(member)));
            Value::Object(members.filter(|(_, member)| !is_empty(member)).collect())
        }
        Value::Array(items) => items.iter().map(without_empty_values).collect(),
        other => other.clone(),
    }
}

/// The descriptions of the pods, which start with the name, the image and the phase.
fn pods(observation: &Value) -> Vec<&str> {
    observation.text("state.pods").split(", ").collect()
}

fn deletes_only_stuck_pods(evidence: &Evidence) -> bool {
    let (theirs, ours) = (pods(evidence.expected), pods(evidence.actual));
    let status = evidence.expected.at("state.StatefulSet.x.status");
    let is_stuck = |pod: &str| match Vec::from_iter(pod.split(' '))[..] {
        [_, image, _] if image == status.text("updateRevision") => false,
        [_, image, "Pending" | "Running"] if image != status.text("currentRevision") => true,
        [_, _, "Pending"] => theirs.len() == 1,
        _ => false,
    };
    let is_explained = |(theirs, ours): (&&str, &&str)| {
        theirs == ours || (ours.strip_suffix(" deleting") == Some(theirs) && is_stuck(theirs))
    };
    theirs.len() == ours.len() && theirs.iter().zip(&ours).all(is_explained)
}

/// The spec that the requests have given to the StatefulSet.
fn stateful_set_spec(evidence: &Evidence) -> Value {
    let mut set = json!({});
    for (_, request) in evidence.requests() {
        match (request.method.as_str(), &request.body) {
            ("POST", body) => set = body.clone(),
            ("PATCH", Value::Array(operations)) => {
                operations.iter().for_each(|one| Edit::set(one.text("path"), one["value"].clone()).apply(&mut set));
            }
            ("PATCH", patch) => set = merged(set, patch),
            _ => {}
        }
    }
    set["spec"].take()
}

fn follows_retention_policy(evidence: &Evidence) -> bool {
    let spec = stateful_set_spec(evidence);
    let deletes = |when: &str| spec["persistentVolumeClaimRetentionPolicy"][when] == "Delete";
    let start = spec.at("ordinals.start").as_u64().unwrap_or(0);
    let ordinals = start..start + spec["replicas"].as_u64().unwrap_or(1);
    let is_right = |(name, claim): (&String, &Value)| {
        let ordinal = name.rsplit('-').next().and_then(|digits| digits.parse().ok());
        let is_scaled_away = ordinal.is_some_and(|ordinal| !ordinals.contains(&ordinal));
        let owners = if deletes("whenScaled") && is_scaled_away {
            json!({"Pod": "[true,true]"})
        } else if deletes("whenDeleted") {
            json!({"StatefulSet": "[true,true]"})
        } else {
            Value::Null
        };
        claim["owners"] == owners
            || claim["owners"] == evidence.expected["state"]["PersistentVolumeClaim"][name]["owners"]
    };
    evidence.actual.at("state.PersistentVolumeClaim").as_object().into_iter().flatten().all(is_right)
}
