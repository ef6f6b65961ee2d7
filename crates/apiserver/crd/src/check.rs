//! Validates the parts of a CustomResourceDefinition that depend on its schemas.

use crate::Schema;
use objects::{FieldErrors, Value, ValueExt};

const SELECTABLE_MAX: usize = 8;
/// CEL rules and patterns in one version. Compiling each takes up to a millisecond.
const COMPILED_MAX: usize = 5_000;

fn n_compiled(node: &Value) -> usize {
    match node {
        Value::Object(fields) => fields
            .iter()
            .map(|(name, inner)| {
                usize::from(inner.is_string() && ["rule", "pattern"].contains(&name.as_str())) + n_compiled(inner)
            })
            .sum(),
        Value::Array(items) => items.iter().map(n_compiled).sum(),
        _ => 0,
    }
}

/// Schemas that `old` has too are not checked again.
pub fn check_definition(crd: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
    for (i, version) in crd
        .items("spec.versions")
        .iter()
        .enumerate()
        .filter(|(_, version)| !old.is_some_and(|old| old.items("spec.versions").contains(version)))
    {
        let (document, path) =
            (version.at("schema.openAPIV3Schema"), format!("spec.versions[{i}].schema.openAPIV3Schema"));
        if document.is_null() {
            errors.required(path, "schemas are required");
            continue;
        }
        if n_compiled(document) > COMPILED_MAX {
            errors.forbidden(path, &format!("must have at most {COMPILED_MAX} rules and patterns"));
            continue;
        }
        let (schema, fields) = (Schema::of_resource(document, &path, errors), version.items("selectableFields"));
        if fields.len() > SELECTABLE_MAX {
            errors.too_many(format!("spec.versions[{i}].selectableFields"), fields.len(), SELECTABLE_MAX);
        }
        for (j, field) in fields.iter().enumerate() {
            let steps = field.text("jsonPath").strip_prefix('.').filter(|path| !path.starts_with("metadata."));
            let found = steps.and_then(|steps| steps.split('.').try_fold(&schema, |schema, name| schema.field(name)));
            if !found.is_some_and(|found| ["boolean", "integer", "string"].contains(&found.ty)) {
                errors.invalid(
                    format!("spec.versions[{i}].selectableFields[{j}].jsonPath"),
                    field.at("jsonPath"),
                    "must point to a field of type string, boolean or integer outside metadata",
                );
            }
        }
    }
}
