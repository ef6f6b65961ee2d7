//! Cases that use each verb of each subresource.

use super::resource::{Resource, name};
use super::verbs::OTHER_UID;
use crate::case::{Edit, Request, Step, merged};
use crate::random::Choose;
use objects::{Value, json};
use stdx::Rng;

/// These connect to a pod or a node. They run first, while the object has no address and no node.
const STREAMS: [&str; 7] = ["attach", "exec", "log", "portforward", "proxy", "metrics", "stats"];

pub(super) fn steps(resource: &Resource, rng: &mut Rng) -> Vec<Step> {
    let mut object = resource.objects[0].clone();
    if resource.kind == "Pod" {
        object["spec"]["containers"][0]["resources"] = resources(rng);
    }
    let target = |subresource: &str| format!("{}/{subresource}", name(&object));
    let mut requests = vec![resource.create(object.clone())];
    let (streams, others): (Vec<_>, Vec<_>) =
        resource.subresources.iter().copied().partition(|(name, _)| STREAMS.contains(name));
    for (subresource, verbs) in streams {
        let option =
            rng.one(&["", "container=none", "tailLines=-1", "limitBytes=0", "sinceSeconds=0", "command=a&stdout=true"]);
        requests.extend(verbs.iter().map(|verb| resource.request(verb, &target(subresource)).option(option)));
    }
    for (subresource, verbs) in rng.some(others.repeat(3), usize::MAX) {
        let unsupported = rng.chance(1, 4).then_some(&"delete");
        for verb in verbs.iter().chain(unsupported) {
            let is_missing = *verb != "create" && rng.chance(1, 15);
            let target = if is_missing { format!("none/{subresource}") } else { target(subresource) };
            let request = resource.request(verb, &target);
            requests.push(match *verb {
                "create" => creation(request, subresource, rng),
                "update" | "patch" => change(request, resource, subresource, rng),
                _ => request,
            });
        }
    }
    requests.push(resource.request("get", name(&object)));
    requests.into_iter().map(Step::from).collect()
}

fn resources(rng: &mut Rng) -> Value {
    let amounts = json!([{"cpu": "1"}, {"cpu": "1", "memory": "1Gi"}, {"cpu": "2", "memory": "2Gi"}, {"ephemeral-storage": "1Gi"}]);
    rng.optional_fields(&json!({"requests": amounts, "limits": amounts}))
}

fn creation(request: Request, subresource: &str, rng: &mut Rng) -> Request {
    let odd = rng.item(json!([{}, {}, {}, {"name": "other"}, {"uid": OTHER_UID}, {"annotations": {"a": "b"}}]));
    let metadata = merged(json!({"name": "${ns}"}), &odd);
    let is_wrong = odd.get("name").or(odd.get("uid")).is_some();
    let body = match subresource {
        "binding" if is_wrong => json!({"target": {"name": "none"}}),
        "token" if is_wrong => json!({"spec": {}}),
        "binding" => {
            json!({"target": rng.item(json!([{"name": "none"}, {"kind": "Node", "name": "none"}, {"kind": "Pod", "name": "a"}, {}]))})
        }
        "eviction" => {
            let options =
                json!({"gracePeriodSeconds": [0, 5], "preconditions": [{"uid": OTHER_UID}], "dryRun": [["All"]]});
            json!({"apiVersion": "policy/v1", "kind": "Eviction", "deleteOptions": rng.optional_fields(&options)})
        }
        _ => json!({"spec": rng.optional_fields(&json!({
            "audiences": [[], ["a", "b"]], "expirationSeconds": [0, 599, 600, 86_400, 1_u64 << 33],
            "boundObjectRef": [{"apiVersion": "v1", "kind": "Secret", "name": "none"}, {"apiVersion": "v1", "kind": "Service", "name": "a"}],
        }))}),
    };
    let request = request.about(&format!("{odd} {body}")).body(merged(body, &json!({"metadata": metadata})));
    if subresource == "token" { request } else { request.dry_run() }
}

/// Changes the part that the subresource owns, and sometimes a part that it must leave alone.
fn change(request: Request, resource: &Resource, subresource: &str, rng: &mut Rng) -> Request {
    let mut samples = Vec::from_iter(
        resource.updates.iter().filter(|one| one.subresource == subresource).map(|one| one.value.clone()),
    );
    samples.push(Value::Null);
    let (pointer, value) = match subresource {
        "scale" => ("/spec", json!({"replicas": rng.item(json!([0, 1, 2, -1, null, "a"]))})),
        "finalize" => ("/spec/finalizers", rng.item(json!([[], ["example.com/a"], ["a"], ["kubernetes"]]))),
        "ephemeralcontainers" => ("/spec/ephemeralContainers", rng.one(&samples)),
        "resize" => ("/spec/containers/0/resources", resources(rng)),
        "approval" => {
            let conditions = ["Approved", "Denied", "Failed", "Other"]
                .map(|ty| json!({"type": ty, "status": rng.one(&["True", "True", "False"])}));
            let n = rng.one(&[0, 1, 1, 2]);
            ("/status", json!({"conditions": rng.some(conditions.into(), n)}))
        }
        _ => ("/status", rng.one(&samples)),
    };
    let mut request = request.about(&format!("{:.80}", value.to_string()));
    let mut edits = vec![Edit::set(pointer, value)];
    if rng.chance(1, 3) {
        let others = [
            ("/metadata/labels", json!({"a": "b"})),
            ("/metadata/uid", json!(OTHER_UID)),
            ("/metadata/resourceVersion", json!("1")),
        ];
        let (pointer, value) = rng.one(&others);
        request = request.about(pointer);
        if pointer != "/metadata/labels" {
            edits.clear();
        }
        edits.push(Edit::set(pointer, value));
    }
    if subresource == "status" && !resource.controlled.is_empty() {
        request = request.dry_run();
    }
    if request.method == "PUT" {
        return request.edits(edits);
    }
    request.typed(crate::case::JSON_PATCH).body(edits.iter().map(|edit| edit.as_json_patch()[0].clone()).collect())
}
