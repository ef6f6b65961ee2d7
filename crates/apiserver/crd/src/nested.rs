//! Checks the types of the keywords below `items` and `additionalProperties`.
//!
//! The published schema of a definition leaves these two open. One mistyped keyword there would keep every client that is
//! written in Go from listing definitions.

use crate::shape::below;
use objects::Value;
use objects::json::told;
use objects::schema::schemas;

const SCHEMA: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";

/// The path of each mistyped keyword of a definition, and the expected type.
pub fn mistyped_keywords(definition: &Value) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (i, version) in definition["spec"]["versions"].as_array().into_iter().flatten().enumerate() {
        let mut path = format!("spec.versions[{i}].schema.openAPIV3Schema");
        walk(&version["schema"]["openAPIV3Schema"], &mut path, &mut found);
    }
    found
}

fn walk(node: &Value, path: &mut String, found: &mut Vec<(String, String)>) {
    for (keyword, value) in node.as_object().into_iter().flatten() {
        below(path, format_args!(".{keyword}"), |path| match (keyword.as_str(), value) {
            ("items" | "additionalProperties", Value::Object(_)) => {
                for (field, expected) in schemas().check(SCHEMA, value).mistyped {
                    found.extend(told(path, found.len()).map(|path| (format!("{path}.{field}"), expected)));
                }
                walk(value, path, found);
            }
            ("additionalProperties", Value::Array(_) | Value::String(_) | Value::Number(_)) => {
                found.extend(told(path, found.len()).map(|path| (path, "object or bool".into())));
            }
            ("properties", Value::Object(properties)) => {
                for (name, property) in properties {
                    below(path, format_args!(".{name}"), |path| walk(property, path, found));
                }
            }
            ("allOf" | "anyOf" | "oneOf", Value::Array(alternatives)) => {
                for (i, alternative) in alternatives.iter().enumerate() {
                    below(path, format_args!("[{i}]"), |path| walk(alternative, path, found));
                }
            }
            ("not", _) => walk(value, path, found),
            _ => {}
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn keywords_are_checked_at_any_depth() {
        let map = json!({"additionalProperties": {"required": true, "default": {"items": {"type": 1}}}});
        let root = json!({"properties": {"a": {"items": {"anyOf": [map]}}, "b": {"additionalProperties": true}}});
        let found = mistyped_keywords(&json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": root}}]}}));
        let path = "spec.versions[0].schema.openAPIV3Schema.properties.a.items.anyOf[0].additionalProperties.required";
        assert_eq!(found, [(path.into(), "array".into())]);
    }
}
