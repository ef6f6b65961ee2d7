//! OpenAPI v3 documents: the schemas of `k8s-openapi` with the extensions kubectl looks for.

use objects::registry::{self, Served};
use objects::{Map, Value, ValueExt, fields, json, schema};
use state::View;
use std::sync::{LazyLock, Mutex, PoisonError};

/// Every group-version's path under `/openapi/v3`.
fn paths(view: &View) -> Vec<(String, &'static str, &'static str)> {
    let mut all: Vec<(String, &str, &str)> = Vec::new();
    for served in crd::served(view) {
        let path = match served.group {
            "" => format!("api/{}", served.version),
            group => format!("apis/{group}/{}", served.version),
        };
        if !all.iter().any(|(known, _, _)| *known == path) {
            all.push((path, served.group, served.version));
        }
    }
    all
}

/// `/openapi/v3`.
pub fn index(view: &View) -> Value {
    let entries: Map<String, Value> = paths(view)
        .into_iter()
        .map(|(path, group, _)| {
            let revisions = crd::definitions(view)
                .filter(|definition| definition.storage().kind.group == group)
                .map(|definition| definition.revision.0);
            let url = format!(
                "/openapi/v3/{path}?hash={}-{}-{}",
                env!("CARGO_PKG_VERSION"),
                registry::kinds().len(),
                revisions.sum::<u64>()
            );
            (path, json!({"serverRelativeURL": url}))
        })
        .collect();
    json!({"paths": entries})
}

/// `/openapi/v3/PATH`; `None` when the group-version is not served. The document of a built-in group is made once.
pub fn document(path: &str, view: &View) -> Option<bytes::Bytes> {
    static BUILT_IN: LazyLock<Mutex<std::collections::BTreeMap<String, bytes::Bytes>>> = LazyLock::new(Mutex::default);
    let (_, group, version) = paths(view).into_iter().find(|(known, _, _)| known == path)?;
    let served: Vec<Served> =
        crd::served(view).filter(|served| served.group == group && served.version == version).collect();
    let render = || Some(render(&served, (group, version), view)?.to_string().into());
    if served.iter().any(|served| served.kind.id.is_custom()) {
        return render();
    }
    let mut made = BUILT_IN.lock().unwrap_or_else(PoisonError::into_inner);
    let document = made.get(path).cloned().or_else(render)?;
    made.insert(path.into(), document.clone());
    Some(document)
}

/// The name and the schema of a custom kind, with the fields that every object has.
pub(crate) fn custom_schema(served: &Served, view: &View) -> Option<(String, Value)> {
    let mut schema = crd::definition_of(view, served.kind)?.version(served.version)?.document();
    schema.set("properties.metadata", json!({"allOf": [{"$ref": format!("#/components/schemas/{}", schema::OBJECT_META)}], "description": "Standard object's metadata."}));
    ["properties.apiVersion", "properties.kind"]
        .iter()
        .for_each(|path| schema.default_to(path, json!({"type": "string"})));
    Some((served.group.rsplit('.').chain([served.version, served.kind.kind]).collect::<Vec<_>>().join("."), schema))
}

/// Moves the definitions that a schema refers to, directly or not, from `all` to `used`.
fn take_referenced(schema: &Value, all: &mut Map<String, Value>, used: &mut Map<String, Value>) {
    if let Some((name, found)) = schema.text("$ref").rsplit('/').next().and_then(|name| all.remove_entry(name)) {
        take_referenced(&found, all, used);
        used.insert(name, found);
    }
    schema
        .as_object()
        .into_iter()
        .flat_map(Map::values)
        .chain(schema.as_array().into_iter().flatten())
        .for_each(|inner| take_referenced(inner, all, used));
}

fn render(served: &[Served], (group, version): (&str, &str), view: &View) -> Option<Value> {
    let (mut all, mut schemas) = (schema::definitions(), Map::new());
    all.iter_mut().for_each(|(name, definition)| mark_merge_facts(name, definition));
    all.values_mut().for_each(let_metadata_be_absent);
    for served in served {
        let (name, mut own) = all
            .remove_entry(served.schema)
            .or_else(|| schemas.remove_entry(served.schema))
            .or_else(|| custom_schema(served, view))?;
        own["x-kubernetes-group-version-kind"] =
            json!([{"group": group, "version": version, "kind": served.kind.kind}]);
        take_referenced(&own, &mut all, &mut schemas);
        schemas.insert(name, own);
    }
    let mut operations = Map::new();
    for served in served {
        let base = match (group, served.kind.namespaced) {
            ("", true) => format!("/api/{version}/namespaces/{{namespace}}/{}", served.kind.plural),
            ("", false) => format!("/api/{version}/{}", served.kind.plural),
            (group, true) => format!("/apis/{group}/{version}/namespaces/{{namespace}}/{}", served.kind.plural),
            (group, false) => format!("/apis/{group}/{version}/{}", served.kind.plural),
        };
        let operation = |action: &str| {
            json!({
                "operationId": format!("{action}{}", served.kind.kind),
                "parameters": [
                    {"name": "fieldValidation", "in": "query", "schema": {"type": "string", "uniqueItems": true}},
                    {"name": "dryRun", "in": "query", "schema": {"type": "string", "uniqueItems": true}},
                    {"name": "fieldManager", "in": "query", "schema": {"type": "string", "uniqueItems": true}},
                ],
                "responses": {"200": {"description": "OK"}},
                "x-kubernetes-action": action,
                "x-kubernetes-group-version-kind":
                    {"group": group, "version": version, "kind": served.kind.kind},
            })
        };
        if served.kind.create_only {
            operations.insert(base, json!({"post": operation("post")}));
            continue;
        }
        operations.insert(base.clone(), json!({"get": operation("list"), "post": operation("post")}));
        let one = json!({
            "get": operation("get"), "put": operation("put"), "patch": operation("patch"), "delete": operation("delete"),
        });
        operations.insert(format!("{base}/{{name}}"), one);
    }
    Some(json!({
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": format!("v1.{}.0", crate::discovery::MINOR)},
        "paths": operations,
        "components": {"schemas": schemas},
    }))
}

/// Adds the patch strategies and list types, which the schemas lack.
pub(crate) fn mark_merge_facts(name: &str, definition: &mut Value) {
    let Some(properties) = definition.get_mut("properties").and_then(Value::as_object_mut) else { return };
    for (field, schema) in properties {
        let Some(facts) = fields::by_schema(name).and_then(|ty| ty.field(field)) else { continue };
        let extensions = [
            ("x-kubernetes-patch-merge-key", json!(facts.merge_key())),
            ("x-kubernetes-patch-strategy", json!(facts.patch_strategies().join(","))),
            ("x-kubernetes-list-type", json!(facts.list_type())),
            ("x-kubernetes-list-map-keys", json!(facts.list_keys())),
        ];
        for (extension, value) in extensions {
            if !value.is_null() && value != "" && value != json!([]) {
                schema[extension] = value;
            }
        }
    }
}

/// Only the names of a kind's fields are Kubernetes': there an object's metadata is not required.
pub(crate) fn let_metadata_be_absent(definition: &mut Value) {
    let is_object = definition.pointer("/properties/apiVersion").is_some();
    if let Some(required) = definition.get_mut("required").and_then(Value::as_array_mut).filter(|_| is_object) {
        required.retain(|field| field != "metadata");
        if required.is_empty()
            && let Some(definition) = definition.as_object_mut()
        {
            definition.remove("required");
        }
    }
}
