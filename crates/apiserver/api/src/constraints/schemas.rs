//! Rules for CustomResourceDefinitions. `crd` has those that its own evaluation depends on.

use super::rule::{Check::*, Format::*, *};
use objects::Value;

pub(super) const RULES: &[Rule] = &[
    reject(SCHEMA, "items", Needs(|node| !node["items"].is_array(), "must be one schema, not a list")),
    reject(SCHEMA, LIST_TYPE, Needs(|node| node["type"] == "array", "needs the type array")),
    reject(SCHEMA, LIST_KEYS, Needs(|node| node["items"]["type"] == "object", "needs items of the type object")),
    reject(SCHEMA, MAP_TYPE, Needs(|node| node["type"] == "object", "needs the type object")),
    tolerate(SCHEMA, LIST_KEYS, UniqueBy("")),
    tolerate(SCHEMA, LIST_TYPE, Needs(has_identities, "needs items and keys that are not nullable")),
    tolerate(SCHEMA, LIST_TYPE, Needs(has_atomic_members, "a set needs atomic items")),
    tolerate(SCHEMA, PRESERVE, Needs(|node| node[PRESERVE] == true, "must be true or absent")),
    tolerate(SCHEMA, INT_OR_STRING, Needs(|node| node[PRESERVE] != true && node[EMBEDDED] != true, "needs a scalar")),
    tolerate(SCHEMA, EMBEDDED, Needs(is_resource, RESOURCE)),
    tolerate(SCHEMA, EMBEDDED, Needs(has_fields, "needs properties, or x-kubernetes-preserve-unknown-fields")),
    tolerate(SCHEMA, "type", Holds(only_validates, "allOf, anyOf, oneOf and not must contain only value validations")),
    tolerate(VALIDATION, ROOT, Needs(|of| is_resource(&of[ROOT]) && of[ROOT]["nullable"] != true, RESOURCE)),
    tolerate(VALIDATION, ROOT, Needs(has_plain_metadata, "metadata can restrict only name and generateName")),
    tolerate(VALIDATION, ROOT, Needs(declares_what_it_validates, "allOf, anyOf and oneOf name an undeclared field")),
    tolerate(VERSION, "schema", Needs(has_separable_status, "the root has a keyword that cannot apply to /status")),
    tolerate(VERSION, "deprecationWarning", Needs(|version| version["deprecated"] == true, "needs deprecated: true")),
    tolerate(VERSION, "selectableFields", UniqueBy("jsonPath")),
    tolerate(
        "apiextensions.CustomResourceSubresources",
        "status",
        Needs(|of| of["status"].is_object(), "has no effect unless it is {}"),
    ),
    tolerate(VERSION, "deprecationWarning", Is(NotEmpty)),
    tolerate(VERSION, "deprecationWarning", Is(MaxBytes(256))),
    tolerate("apiextensions.ValidationRule", "message", Needs(has_one_line, "must be one line of text")),
    tolerate("apiextensions.CustomResourceColumnDefinition", "format", Is(OneOf(COLUMN_FORMATS))),
    tolerate("apiextensions.WebhookConversion", "conversionReviewVersions", UniqueBy("")),
    tolerate("apiextensions.CustomResourceDefinitionStatus", "acceptedNames", Needs(has_names, "must be DNS labels")),
    tolerate(SCHEMA, "additionalProperties", Needs(has_type, "needs the type object")),
    tolerate(SCHEMA, "default", Needs(allows_its_default, "must be empty, because additionalProperties is false")),
    tolerate(VALIDATION, ROOT, Needs(has_no_default_name, "metadata must not have defaults")),
    tolerate(
        "apiextensions.ValidationRule",
        "optionalOldSelf",
        Needs(|of| text(&of["rule"]).contains("oldSelf"), "needs a rule with oldSelf"),
    ),
];

const SCHEMA: &str = "apiextensions.JSONSchemaProps";
const VALIDATION: &str = "apiextensions.CustomResourceValidation";
const VERSION: &str = "apiextensions.CustomResourceDefinitionVersion";
const ROOT: &str = "openAPIV3Schema";
const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
const LIST_TYPE: &str = "x-kubernetes-list-type";
const LIST_KEYS: &str = "x-kubernetes-list-map-keys";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const RESOURCE: &str = "must be an object without additionalProperties, in which apiVersion and kind are strings";
const COLUMN_FORMATS: &[&str] = &["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];

fn keywords(node: &Value) -> impl Iterator<Item = &str> {
    node.as_object().into_iter().flatten().map(|(keyword, _)| keyword.as_str())
}

fn has_identities(list: &Value) -> bool {
    let keys = items(&list[LIST_KEYS]).iter().map(|key| &list["items"]["properties"][text(key)]);
    list[LIST_TYPE] == "atomic" || keys.chain([&list["items"]]).all(|node| node["nullable"] != true)
}

fn has_atomic_members(list: &Value) -> bool {
    let item = &list["items"];
    let is_divided =
        (item["type"] == "object" && item[MAP_TYPE] != "atomic") || ["set", "map"].contains(&text(&item[LIST_TYPE]));
    list[LIST_TYPE] != "set" || !is_divided
}

fn is_resource(node: &Value) -> bool {
    let has_type = |(name, ty): (&str, &str)| node["properties"].get(name).is_none_or(|field| field["type"] == ty);
    (node["type"] == "object" || node[EMBEDDED] != true)
        && node["additionalProperties"].is_null()
        && [("apiVersion", "string"), ("kind", "string"), ("metadata", "object")].into_iter().all(has_type)
}

fn has_fields(node: &Value) -> bool {
    node[PRESERVE] == true || node["properties"].is_object()
}

fn alternatives(node: &Value) -> impl Iterator<Item = &Value> {
    ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|junction| items(&node[junction])).chain(node.get("not"))
}

fn only_validates(node: &Value) -> bool {
    let is_only = |one: &Value, ty: &str| {
        one["type"] == ty && keywords(one).all(|keyword| ["type", "example", "externalDocs"].contains(&keyword))
    };
    let is_int_or_string = matches!(items(&node["anyOf"]), [a, b] if is_only(a, "integer") && is_only(b, "string"));
    !alternatives(node).any(|one| has_structure(one, is_int_or_string))
}

/// Nested alternatives are checked at their own node.
fn has_structure(node: &Value, allows_type: bool) -> bool {
    let shapes = |keyword: &str| {
        ["description", "title"].contains(&keyword) || keyword.starts_with("x-") || (keyword == "type" && !allows_type)
    };
    let mut below = entries(&node["properties"]).map(|(_, property)| property).chain(node.get("items"));
    keywords(node).any(shapes) || below.any(|inner| has_structure(inner, false))
}

fn has_plain_metadata(validation: &Value) -> bool {
    keywords(&validation[ROOT]["properties"]["metadata"]).all(|keyword| ["type", "properties"].contains(&keyword))
}

fn declares_what_it_validates(validation: &Value) -> bool {
    let root = &validation[ROOT];
    alternatives(root).flat_map(|one| keywords(&one["properties"])).all(|name| root["properties"].get(name).is_some())
}

fn has_separable_status(version: &Value) -> bool {
    let spanning = [
        "allOf",
        "anyOf",
        "oneOf",
        "not",
        "enum",
        "default",
        "minProperties",
        "maxProperties",
        MAP_TYPE,
        EMBEDDED,
        INT_OR_STRING,
    ];
    version["subresources"]["status"].is_null()
        || !keywords(&version["schema"][ROOT]).any(|keyword| spanning.contains(&keyword))
}

fn has_one_line(rule: &Value) -> bool {
    text(&rule["message"]).trim().lines().count() == 1
}

fn has_names(status: &Value) -> bool {
    entries(&status["acceptedNames"]).all(|(field, value)| {
        let allows_capitals = field == "kind" || field == "listKind";
        let is_name =
            |name: &Value| Identifier.problem(name).is_none() && (allows_capitals || Label.problem(name).is_none());
        if value.is_array() { items(value).iter().all(is_name) } else { value == "" || is_name(value) }
    })
}

fn has_type(node: &Value) -> bool {
    node["type"].is_string() || node[PRESERVE] == true || node[INT_OR_STRING] == true
}

fn allows_its_default(node: &Value) -> bool {
    node["additionalProperties"] != false || entries(&node["default"]).next().is_none()
}

fn has_no_default_name(validation: &Value) -> bool {
    entries(&validation[ROOT]["properties"]["metadata"]["properties"]).all(|(_, field)| field["default"].is_null())
}
