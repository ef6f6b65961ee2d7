//! Cases in which several managers apply and update one object.

use super::resource::{Resource, name, tracked};
use super::types::Types;
use crate::case::{Edit, IDENTITY, Request, Step, merged, pointers};
use crate::random::Choose;
use objects::{Value, json};
use std::collections::BTreeSet;
use stdx::Rng;

/// These have the most kinds of lists and maps, and can be changed.
const FAVORITES: [&str; 5] = ["Deployment", "PodTemplate", "Service", "ConfigMap", "CronJob"];

/// The earlier steps after which Kubernetes forgets managers. The ledger finds them in the description of a step.
#[derive(Default)]
struct Earlier {
    has_versions: bool,
    is_reset: bool,
    marks: BTreeSet<&'static str>,
}

impl Earlier {
    fn describe(&mut self, request: Request) -> Request {
        let [is_scale, is_status] = ["/scale", "/status"].map(|end| request.resource_path().ends_with(end));
        self.is_reset |= request.method == "PUT";
        // Only one version has the field `e`.
        if self.has_versions && (is_status || request.body["spec"]["e"].is_string()) {
            self.marks.insert("across versions");
        }
        if self.is_reset && (is_scale || is_status) {
            self.marks.insert("after a reset and a subresource");
        }
        let request = if has_empty_settings(&request.body) { request.about("with empty settings") } else { request };
        let request = self.marks.iter().fold(request, |request, mark| request.about(mark));
        if is_scale {
            self.marks.insert("after a scale");
        }
        request
    }
}

/// Whether a pod has `{}` for a group of settings. In a volume, it selects the type instead.
fn has_empty_settings(object: &Value) -> bool {
    let spec = &object["spec"];
    let is_empty = |at: &String| !at.starts_with("/volumes") && spec.pointer(at) == Some(&json!({}));
    object["kind"] == "Pod" && pointers(spec).iter().any(is_empty)
}

pub(super) fn case(resources: &[Resource], types: &Types, rng: &mut Rng) -> (String, Vec<Step>) {
    let mut candidates = Vec::from_iter(resources.iter().filter(|resource| resource.is_stored()));
    if rng.chance(1, 2) {
        candidates.retain(|resource| FAVORITES.contains(&resource.kind));
    }
    let mut resource = rng.one(&candidates).clone();
    // Controllers compete for these fields, or the server drops them.
    let contested = [
        "/spec/taints",
        "/aggregationRule",
        "/spec/configSource",
        "/endpoints/0/deprecatedTopology",
        "/metadata/annotations/kubernetes.io~1service-account.name",
        "/metadata/uid",
        "/metadata/managedFields",
        "/metadata/deletionTimestamp",
    ];
    resource.objects.retain(|object| contested.iter().all(|pointer| object.pointer(pointer).is_none()));
    (format!("apply {}", resource.kind), steps(&[resource], types, rng))
}

/// `versions` are the versions of one resource.
pub(super) fn steps(versions: &[Resource], types: &Types, rng: &mut Rng) -> Vec<Step> {
    let samples = [rng.one(&versions[0].objects), rng.one(&versions[0].objects)];
    let (mut first, target) = (samples[0].clone(), name(&samples[0]));
    normalize(&versions[0], types, &mut first);
    let created =
        if rng.chance(1, 4) { tracked(versions[0].create(first), "a") } else { versions[0].apply(target, "a", first) };
    let mut earlier = Earlier { has_versions: versions.len() > 1, ..Earlier::default() };
    let mut steps = vec![earlier.describe(created).into()];
    for _ in 0..6 {
        let resource = fuzz::values::pick(rng, versions);
        let mut object = vary(rng.one(&samples), rng);
        normalize(resource, types, &mut object);
        object["apiVersion"] = resource.api_version.clone().into();
        steps.push(earlier.describe(write(resource, target, object, rng)).into());
    }
    steps
}

fn write(resource: &Resource, target: &str, object: Value, rng: &mut Rng) -> Request {
    let (manager, force) = (rng.one(&["a", "b", "c"]), rng.one(&["", "", "force=true"]));
    let head = json!({"apiVersion": resource.api_version, "kind": resource.kind, "metadata": {"name": target}});
    let has = |wanted: &str| resource.subresources.iter().any(|(name, _)| *name == wanted);
    match rng.below(14) {
        0 | 1 => tracked(resource.request("patch", target).body(object), manager),
        2 => resource.apply(target, manager, head).about("nothing"),
        3 if has("scale") => {
            let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": rng.below(3)}});
            resource.apply(&format!("{target}/scale"), manager, merged(head, &scale)).option(force)
        }
        4 | 5 if has("status") && resource.controlled.is_empty() => {
            resource.apply(&format!("{target}/status"), manager, object).option(force)
        }
        6 => {
            let reset = Edit::set("/metadata/managedFields", rng.item(json!([[], [], [{}]])));
            tracked(
                resource.request("update", target).edits(vec![reset, Edit::set("/metadata/labels/b", "3")]),
                manager,
            )
        }
        7 | 8 => {
            let mut places = pointers(&object);
            places.retain(|at| !IDENTITY.contains(&at.as_str()) && !at.ends_with(|c: char| c.is_ascii_digit()));
            let at = rng.some(places, 1).pop().unwrap_or("/metadata/labels".into());
            let empty = match object.pointer(&at) {
                Some(Value::Array(_)) if rng.chance(2, 3) => json!([]),
                Some(Value::Object(_)) if rng.chance(2, 3) => json!({}),
                _ => Value::Null,
            };
            let about = format!("{at}={empty}");
            resource
                .apply(target, manager, Edit::Set(at, empty).applied_to(&object))
                .about(&about)
                .option(force)
                .dry_run()
        }
        _ => resource.apply(target, manager, object).option(force),
    }
}

/// Leaves out, reorders or changes a few parts. No text changes, so that the object stays inert.
fn vary(object: Value, rng: &mut Rng) -> Value {
    let metadata = rng.optional_fields(&json!({
        "labels": [{"a": "1"}, {"a": "2", "b": "1"}], "finalizers": [["example.com/a"], ["example.com/b", "example.com/a"]],
    }));
    let mut object = merged(object, &json!({"metadata": metadata}));
    for _ in 0..rng.below(4) {
        let mut places = pointers(&object);
        places.retain(|at| !IDENTITY.contains(&at.as_str()));
        let Some(at) = rng.some(places, 1).pop() else { break };
        let edit = match (object.pointer(&at), rng.below(8)) {
            (Some(Value::Number(number)), 0..5) => Edit::set(&at, number.as_i64().unwrap_or(0) % 10_000 + 1),
            (Some(Value::Array(items)), 0..3) => Edit::set(&at, Value::from_iter(items.iter().rev().cloned())),
            _ => Edit::Remove(at),
        };
        edit.apply(&mut object);
    }
    object
}

/// On Kubernetes, another spelling of a value changes its owner. That difference would spread to every later step.
fn normalize(resource: &Resource, types: &Types, object: &mut Value) {
    types.complete_atomic_parts(&resource.shape, object, false);
    let schemas = objects::schema::schemas();
    schemas.normalize(resource.schema, object);
    schemas.normalize(objects::schema::OBJECT_META, &mut object["metadata"]);
}
