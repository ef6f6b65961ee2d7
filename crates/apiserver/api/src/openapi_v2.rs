//! The OpenAPI v2 document, which Terraform, Helm and Argo CD read.

use crate::openapi::{custom_schema, let_metadata_be_absent, mark_merge_facts};
use objects::{Map, Value, ValueExt, json, schema};
use state::View;

const PRESERVE_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";
/// Marks an object with `apiVersion`, `kind` and `metadata`.
const EMBEDDED: &str = "x-kubernetes-embedded-resource";

/// Builds the document. It is large and changes only with the CustomResourceDefinitions, so callers keep it.
pub fn document(view: &View) -> Value {
    let mut definitions = schema::definitions();
    for (name, definition) in &mut definitions {
        mark_merge_facts(name, definition);
        let_metadata_be_absent(definition);
        *definition = scalar(name, definition).unwrap_or_else(|| converted(definition));
    }
    let mut paths = Map::new();
    for served in crd::served(view) {
        let mut name = served.schema.to_string();
        if let Some((own_name, mut own)) = custom_schema(&served, view) {
            // A group can be chosen so that the name is that of a built-in type.
            if definitions.contains_key(&own_name) {
                continue;
            }
            own[EMBEDDED] = true.into();
            let mut definition = custom_definition(&own);
            definition.remove_at(EMBEDDED);
            definitions.insert(own_name.clone(), definition);
            name = own_name;
        }
        let Some(definition) = definitions.get_mut(&name) else { continue };
        let kind = json!({"group": served.group, "version": served.version, "kind": served.kind.kind});
        definition["x-kubernetes-group-version-kind"] = json!([kind]);
        if served.kind.create_only {
            continue;
        }
        let root = if served.group.is_empty() { "/api".into() } else { format!("/apis/{}", served.group) };
        let scope = if served.kind.namespaced { "/namespaces/{namespace}" } else { "" };
        // kubectl reads from the patch operation whether the server validates fields and supports dry runs.
        let parameters = ["dryRun", "fieldManager", "fieldValidation"]
            .map(|name| json!({"name": name, "in": "query", "type": "string"}));
        let patch = json!({
            "parameters": parameters, "responses": {"200": {"description": "OK"}},
            "x-kubernetes-action": "patch", "x-kubernetes-group-version-kind": kind,
        });
        paths.insert(
            format!("{root}/{}{scope}/{}/{{name}}", served.version, served.kind.plural),
            json!({"patch": patch}),
        );
    }
    json!({
        "swagger": "2.0",
        "info": {"title": "Kubernetes", "version": format!("v1.{}.0", crate::discovery::MINOR)},
        "paths": paths,
        "definitions": definitions,
    })
}

/// The types that version 2 cannot express as a union, as Kubernetes publishes them.
fn scalar(name: &str, definition: &Value) -> Option<Value> {
    let description = definition.text("description");
    match name.rsplit('.').next()? {
        "IntOrString" => Some(json!({"description": description, "type": "string", "format": "int-or-string"})),
        "Quantity" => Some(json!({"description": description, "type": "string"})),
        "JSON" | "JSONSchemaPropsOrArray" | "JSONSchemaPropsOrBool" | "JSONSchemaPropsOrStringArray" => {
            Some(json!({"description": description}))
        }
        _ => None,
    }
}

/// A structural schema in version 2. What that version cannot express is left open, so that no client rejects a valid
/// object.
fn custom_definition(schema: &Value) -> Value {
    let is_open = schema.at(PRESERVE_UNKNOWN) == true;
    let has_no_type = schema.at("nullable") == true || (is_open && schema.text("type") == "array");
    let mut result = Map::new();
    for (key, value) in schema.as_object().into_iter().flatten() {
        let value = match key.as_str() {
            "type" if has_no_type => continue,
            "properties" | "items" | "additionalProperties" | "required" if is_open || has_no_type => continue,
            "description" | "format" | "type" => value.clone(),
            "items" | "additionalProperties" if value.is_object() => custom_definition(value),
            "properties" => {
                let members = value.as_object().into_iter().flatten();
                members.map(|(name, inner)| (name.clone(), custom_definition(inner))).collect()
            }
            "required" => {
                let is_nullable =
                    |name: &str| schema.at("properties").get(name).is_some_and(|one| one["nullable"] == true);
                schema.items(key).iter().filter_map(Value::as_str).filter(|name| !is_nullable(name)).collect()
            }
            "x-kubernetes-validations" => continue,
            extension if extension.starts_with("x-kubernetes-") => value.clone(),
            _ => continue,
        };
        result.insert(key.clone(), value);
    }
    let mut result = Value::from(result);
    let is_resource = schema.at(EMBEDDED) == true;
    if is_resource && result.at("properties").is_object() {
        result.default_to("properties.apiVersion", json!({"type": "string"}));
        result.default_to("properties.kind", json!({"type": "string"}));
        result.set("properties.metadata", json!({"$ref": format!("#/definitions/{}", schema::OBJECT_META)}));
    }
    result
}

fn converted(schema: &Value) -> Value {
    let mut result = Map::new();
    for (key, value) in schema.as_object().into_iter().flatten() {
        let value = match key.as_str() {
            "description" | "format" | "required" | "type" => value.clone(),
            "items" | "additionalProperties" if value.is_object() => converted(value),
            "properties" => {
                value.as_object().into_iter().flatten().map(|(name, inner)| (name.clone(), converted(inner))).collect()
            }
            PRESERVE_UNKNOWN => continue,
            extension if extension.starts_with("x-kubernetes-") => value.clone(),
            _ => continue,
        };
        result.insert(key.clone(), value);
    }
    // Version 3 wraps a reference that has a description.
    let reference = schema.items("allOf").first().unwrap_or(schema).text("$ref");
    if let Some((_, name)) = reference.rsplit_once('/') {
        result.insert("$ref".into(), format!("#/definitions/{name}").into());
    }
    result.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_custom_schema_is_left_open_where_version_2_cannot_express_it() {
        let text = json!({"type": "string"});
        let properties = json!({
            "size": {"type": "integer", "default": 1, "anyOf": [{"minimum": 1}]},
            "note": {"type": "string", "nullable": true},
            "extra": {"type": "object", PRESERVE_UNKNOWN: true, "properties": {"a": text}},
            "tags": {"type": "array", "items": text, "x-kubernetes-list-type": "set"},
        });
        let expected = json!({
            "size": {"type": "integer"}, "note": {}, "extra": {"type": "object", PRESERVE_UNKNOWN: true},
            "tags": properties["tags"],
        });
        assert_eq!(
            custom_definition(&json!({"type": "object", "required": ["size", "note"], "properties": properties})),
            json!({"type": "object", "required": ["size"], "properties": expected})
        );
    }

    #[test]
    fn kinds_are_marked_and_every_reference_resolves() {
        let document = document(&View::new(state::State::new()));
        let definitions = &document["definitions"];
        let pod = &definitions["io.k8s.api.core.v1.Pod"];
        assert_eq!(pod["x-kubernetes-group-version-kind"], json!([{"group": "", "version": "v1", "kind": "Pod"}]));
        assert_eq!(pod["properties"]["spec"]["$ref"], "#/definitions/io.k8s.api.core.v1.PodSpec");
        assert_eq!(definitions["io.k8s.apimachinery.pkg.util.intstr.IntOrString"]["format"], "int-or-string");
        assert!(definitions["io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps"].is_object());
        for rest in document.to_string().split("\"#/definitions/").skip(1) {
            let name = rest.split('"').next().unwrap();
            assert!(definitions[name].is_object(), "{name}");
        }
    }
}
