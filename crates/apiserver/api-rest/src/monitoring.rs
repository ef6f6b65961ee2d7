//! The API group `metrics.k8s.io`, and the history of usage under `/history`.

use crate::{RawRequest, json_response, path};
use authz::{Attributes, Identity};
use axum::response::Response;
use front::Front;
use metering::documents::{self, GROUP, RESOURCES, VERSIONS};
use objects::selector::{FieldSelector, Selector};
use objects::{Key, KindId, Record, Status, Value, json, registry};

fn group() -> Value {
    let versions = VERSIONS.map(|version| json!({"groupVersion": format!("{GROUP}/{version}"), "version": version}));
    json!({"name": GROUP, "versions": versions, "preferredVersion": versions[0]})
}

/// A version in the aggregated form of discovery.
fn discovered(version: &str) -> Value {
    let resource = |(name, kind, namespaced): (&str, &str, bool)| {
        let scope = if namespaced { "Namespaced" } else { "Cluster" };
        json!({"resource": name, "singularResource": "", "scope": scope, "verbs": ["get", "list"], "responseKind": {"group": GROUP, "version": version, "kind": kind}})
    };
    json!({"version": version, "freshness": "Current", "resources": RESOURCES.map(resource)})
}

/// Adds the group to `/apis`, in either of its forms.
pub(crate) fn listed_in(mut root: Value) -> Value {
    let aggregated = json!({"metadata": {"name": GROUP}, "versions": VERSIONS.map(discovered)});
    for (list, entry) in [("groups", group()), ("items", aggregated)] {
        root.get_mut(list).and_then(Value::as_array_mut).into_iter().for_each(|list| list.push(entry.clone()));
    }
    root
}

/// The workers as targets of Prometheus' HTTP service discovery, at the address that the request came to.
pub(crate) fn targets(front: &Front, raw: &RawRequest) -> Response {
    let host = raw
        .uri()
        .authority()
        .map(|authority| authority.as_str())
        .or_else(|| raw.headers().get(http::header::HOST)?.to_str().ok());
    let target = |name: &str| json!({"targets": [host], "labels": {"instance": name, "__metrics_path__": format!("/api/v1/nodes/{name}/metrics")}});
    json_response(
        200,
        front
            .store
            .view()
            .list(registry::NODE, "", None)
            .map(|node| target(&node.key.name))
            .collect::<Value>()
            .to_string(),
    )
}

pub(crate) fn is_served(parts: &[&str]) -> bool {
    matches!(parts, ["apis", GROUP, ..] | ["history", ..])
}

/// What a request selects.
#[derive(Clone, Copy)]
struct Selection<'a> {
    kind: KindId,
    /// The group of the permission that it needs.
    group: &'a str,
    namespace: &'a str,
    name: &'a str,
}

impl Selection<'_> {
    fn render(
        &self,
        front: &Front,
        sender: (&Identity, &api::Origin),
        raw: &RawRequest,
        show: impl Fn(&Record) -> Option<Value>,
    ) -> Result<Vec<Value>, Status> {
        let (Selection { kind, group, namespace, name }, view) = (*self, front.store.view());
        let (verb, resource) = (if name.is_empty() { "list" } else { "get" }, registry::must(kind).plural.into());
        front.authorize_read(sender, &Attributes { verb, group, resource, namespace, name, path: "" })?;
        if !name.is_empty() {
            return Ok(view
                .get(&Key::new(kind, namespace, name))
                .and_then(|record| show(record))
                .into_iter()
                .collect());
        }
        let query = path::query(raw.uri().query().unwrap_or(""));
        let get = |name: &str| query.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value.as_str());
        if !["", "false", "0"].contains(&get("watch")) {
            return Err(Status::method_not_allowed());
        }
        let labels =
            Selector::parse(get("labelSelector")).map_err(|why| Status::bad_request(why).at("labelSelector"))?;
        let fields = FieldSelector::parse(get("fieldSelector"), registry::must(kind).selectable)
            .map_err(|why| Status::bad_request(why).at("fieldSelector"))?;
        Ok(view
            .list(kind, namespace, None)
            .filter(|record| labels.matches(&record.header.labels) && fields.matches(record))
            .filter_map(|record| show(record))
            .collect())
    }
}

pub(crate) fn serve(
    front: &Front,
    sender: (&Identity, &api::Origin),
    parts: &[&str],
    raw: &RawRequest,
) -> Result<Response, Status> {
    let respond = |document: Value| Ok(json_response(200, document.to_string()));
    let unknown = || Status::new(404, "NotFound", "the server could not find the requested resource");
    let (version, rest) = match parts {
        _ if raw.method() != http::Method::GET => return Err(Status::method_not_allowed()),
        ["apis", _] => {
            return respond(
                json!({"kind": "APIGroup", "apiVersion": "v1", "name": GROUP, "versions": group()["versions"], "preferredVersion": group()["preferredVersion"]}),
            );
        }
        ["apis", _, version] if VERSIONS.contains(version) => {
            let resources = RESOURCES.map(|(name, kind, namespaced)| json!({"name": name, "singularName": "", "kind": kind, "namespaced": namespaced, "verbs": ["get", "list"]}));
            return respond(
                json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": format!("{GROUP}/{version}"), "resources": resources}),
            );
        }
        ["apis", _, version, rest @ ..] if VERSIONS.contains(version) => (Some(*version), rest),
        ["history", rest @ ..] => (None, rest),
        _ => return Err(unknown()),
    };
    let (namespace, resource, name) = match *rest {
        ["namespaces", namespace, resource] => (namespace, resource, ""),
        ["namespaces", namespace, resource, name] => (namespace, resource, name),
        [resource] => ("", resource, ""),
        ["nodes", name] => ("", "nodes", name),
        _ => return Err(unknown()),
    };
    let (kind, group, list) = match resource {
        "nodes" if namespace.is_empty() => (registry::NODE, GROUP, "NodeMetricsList"),
        "pods" => (registry::POD, GROUP, "PodMetricsList"),
        "horizontalpodautoscalers" if version.is_none() => (registry::AUTOSCALER, "autoscaling", ""),
        _ => return Err(unknown()),
    };
    let (usage, now) = (front.workers.usage(), front.now());
    let show = |record: &Record| match version {
        None => Some(documents::points(record, &usage.read())),
        Some(version) => documents::metrics(version, record, &usage.read(), now),
    };
    let mut items = Selection { kind, group, namespace, name }.render(front, sender, raw, show)?;
    match (name, version) {
        ("", None) => respond(json!({"items": items})),
        ("", Some(version)) => {
            respond(json!({"kind": list, "apiVersion": format!("{GROUP}/{version}"), "metadata": {}, "items": items}))
        }
        _ => respond(items.pop().ok_or_else(|| {
            Status::new(
                404,
                "NotFound",
                format!("{resource}.{group} {name:?} not found, or it has no recent measurement"),
            )
        })?),
    }
}
