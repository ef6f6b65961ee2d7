//! Describes the objects of a case without their generated names and hashes.

use super::PODS;
use super::kubelet::{self, is_deleting};
use crate::case::Request;
use crate::mask::conditions;
use crate::session::Session;
use anyhow::Result;
use objects::{Value, ValueExt, json};

const HASH_LABELS: [&str; 3] = ["pod-template-hash", "controller-revision-hash", "controller.kubernetes.io/hash"];
const INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// Also binds the pods that have no node.
pub(crate) async fn observe(session: &Session<'_>) -> Result<Value> {
    let pods = session.send(&Request::get(PODS)).await?.body;
    let mut pods = Vec::from_iter(pods.items("items"));
    for pod in pods.iter().filter(|pod| pod.text("spec.nodeName").is_empty()) {
        session.send(&kubelet::binding(pod)).await?;
    }
    pods.sort_by_cached_key(|pod| describe(pod));
    let mut state = json!({"pods": Vec::from_iter(pods.iter().map(|pod| describe(pod))).join(", ")});
    if let Some(pod) = pods.first() {
        state["pod"] = pod_details(pod);
    }
    for path in &session.case.observe {
        let list = session.send(&Request::get(path)).await?.body;
        let kind = list.text("kind").trim_end_matches("List");
        for object in list.items("items") {
            add(&mut state, kind, object);
        }
    }
    Ok(state)
}

pub(super) fn is_ready(pod: &Value) -> bool {
    conditions(pod)["Ready"] == "True"
}

pub(super) fn restarts(pod: &Value) -> u64 {
    pod["status"]["containerStatuses"][0]["restartCount"].as_u64().unwrap_or(0)
}

fn image(template: &Value) -> &str {
    template["spec"]["containers"][0].text("image")
}

/// Pods with the same description are interchangeable.
pub(super) fn describe(pod: &Value) -> String {
    let is_named =
        pod.text("metadata.generateName").is_empty() || pod.label("statefulset.kubernetes.io/pod-name").is_some();
    let name = if is_named { Some(pod.text("metadata.name")) } else { pod.annotation(INDEX) };
    let mut words = Vec::from_iter(name.into_iter().chain([image(pod), pod.text("status.phase")]));
    let flags = [
        ("ready", is_ready(pod)),
        ("restarted", restarts(pod) > 0),
        ("deleting", is_deleting(pod)),
        ("disrupted", !conditions(pod)["DisruptionTarget"].is_null()),
        ("finalizer", !pod.items("metadata.finalizers").is_empty()),
        ("unowned", pod.items("metadata.ownerReferences").is_empty()),
        ("relabeled", pod.label("app") == Some("other")),
    ];
    words.extend(flags.iter().filter(|(_, is_set)| *is_set).map(|(word, _)| word));
    words.join(" ")
}

/// What a controller adds to a template.
fn pod_details(pod: &Value) -> Value {
    let spec = &pod["spec"];
    let keys = |path: &str| {
        Value::from_iter(pod.at(path).as_object().into_iter().flatten().map(|(key, _)| (key.clone(), true)))
    };
    let mut tolerations = Vec::from_iter(spec.items("tolerations").iter().map(|one| one.text("key")));
    tolerations.sort_unstable();
    json!({
        "labels": keys("metadata.labels"), "annotations": keys("metadata.annotations"), "hostname": spec["hostname"],
        "subdomain": spec["subdomain"], "env": spec["containers"][0]["env"], "volumes": spec["volumes"],
        "tolerations": tolerations.join(" ").replace("node.kubernetes.io/", ""),
    })
}

fn summary(object: &Value) -> Value {
    let mut summary = json!({});
    for field in ["labels", "annotations"] {
        for (key, value) in object["metadata"][field].as_object().into_iter().flatten() {
            if key != "endpoints.kubernetes.io/last-change-trigger-time" {
                summary[field][key] = if HASH_LABELS.contains(&key.as_str()) { json!("<hash>") } else { value.clone() };
            }
        }
    }
    for owner in object.items("metadata.ownerReferences") {
        summary["owners"][owner.text("kind")] =
            json!([owner["controller"], owner["blockOwnerDeletion"]]).to_string().into();
    }
    if is_deleting(object) {
        summary["deleting"] = object.at("metadata.finalizers").clone();
    }
    if object["status"].is_object() {
        summary["status"] = object["status"].clone();
        summary["status"]["conditions"] = conditions(object);
        if let Some(generation) = summary["status"].get_mut("observedGeneration") {
            *generation = (generation == object.at("metadata.generation")).into();
        }
    }
    summary
}

fn add(state: &mut Value, kind: &str, object: &Value) {
    let (mut name, mut summary) = (object.text("metadata.name").to_string(), summary(object));
    match kind {
        "Deployment" if summary["status"]["conditions"]["Progressing"] == "True NewReplicaSetCreated" => {
            // Which of the two reasons stays is a race.
            summary["status"]["conditions"]["Progressing"] = "True ReplicaSetUpdated".into();
        }
        // The status races with the garbage collection of the revisions.
        "StatefulSet" | "DaemonSet" if is_deleting(object) => summary["status"] = Value::Null,
        "ReplicaSet" => {
            name = image(object.at("spec.template")).into();
            summary["replicas"] = object.at("spec.replicas").clone();
        }
        "ControllerRevision"
            if ["StatefulSet", "DaemonSet"].iter().any(|set| state[set]["x"]["deleting"].is_array()) =>
        {
            return;
        }
        "ControllerRevision" => {
            let image = image(object.at("data.spec.template"));
            for field in ["currentRevision", "updateRevision"] {
                if let Some(revision) =
                    state.pointer_mut(&format!("/StatefulSet/x/status/{field}")).filter(|one| **one == name)
                {
                    *revision = image.into();
                }
            }
            name = image.into();
            summary["revision"] = object["revision"].clone();
        }
        "PersistentVolumeClaim" => summary["volume"] = object.at("spec.volumeName").clone(),
        "PersistentVolume" => {
            summary["claim"] = object.at("spec.claimRef").clone();
            summary.remove_at("status.message");
        }
        "Endpoints" => {
            for subset in object.items("subsets") {
                for readiness in ["addresses", "notReadyAddresses"] {
                    add_endpoints(&mut summary[readiness], subset.items(readiness), subset.items("ports"));
                }
            }
        }
        "EndpointSlice" => {
            // How endpoints are divided into slices is not defined.
            let manager = object.label("endpointslice.kubernetes.io/managed-by").unwrap_or_default();
            name = format!("{} {}", object.text("addressType"), manager.trim_end_matches("-controller.k8s.io"));
            summary["endpoints"] = state[kind][&name].take()["endpoints"].take();
            add_endpoints(&mut summary["endpoints"], object.items("endpoints"), object.items("ports"));
        }
        _ => {}
    }
    while !state[kind][&name].is_null() {
        name.push_str(" again");
    }
    state[kind][name] = summary;
}

fn add_endpoints(by_address: &mut Value, endpoints: &[Value], ports: &[Value]) {
    for endpoint in endpoints {
        let address = endpoint.get("ip").unwrap_or(&endpoint["addresses"][0]);
        let entry = &mut by_address[address.as_str().unwrap_or_default()];
        entry["endpoint"] = endpoint.clone();
        for port in ports {
            entry["ports"][port.text("name")] = port.clone();
        }
    }
}
