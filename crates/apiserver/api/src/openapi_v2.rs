//! The OpenAPI v2 document of the built-in kinds, which Terraform, Helm and Argo CD read.

use crate::openapi::{let_metadata_be_absent, mark_merge_facts};
use objects::{Map, Value, ValueExt, json, registry, schema};

/// Builds the document. It is large and constant, so callers keep it.
pub fn document() -> Value {
    let mut definitions = schema::definitions();
    for (name, definition) in &mut definitions {
        mark_merge_facts(name, definition);
        let_metadata_be_absent(definition);
        *definition = scalar(name, definition).unwrap_or_else(|| converted(definition));
    }
    let mut paths = Map::new();
    for served in registry::served() {
        let Some(definition) = definitions.get_mut(served.schema) else { continue };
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

fn converted(schema: &Value) -> Value {
    let mut result = Map::new();
    for (key, value) in schema.as_object().into_iter().flatten() {
        let value = match key.as_str() {
            "description" | "format" | "required" | "type" => value.clone(),
            "items" | "additionalProperties" if value.is_object() => converted(value),
            "properties" => {
                value.as_object().into_iter().flatten().map(|(name, inner)| (name.clone(), converted(inner))).collect()
            }
            "x-kubernetes-preserve-unknown-fields" => continue,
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
    fn kinds_are_marked_and_every_reference_resolves() {
        let document = document();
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
