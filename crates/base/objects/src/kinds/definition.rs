//! CustomResourceDefinition. The crate `crd` checks its schemas and turns it into kinds.

use super::admission::{default_client, validate_client};
use super::require;
use crate::fields::{self, Field, Type};
use crate::registry::{self, BASE, Kind, column};
use crate::strategy::Strategy;
use crate::validate::{self, NameRule, one_of};
use crate::views::CustomResourceDefinition;
use crate::{FieldErrors, Key, KindId, Value, ValueExt, json, schema};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1;
use std::cmp::Reverse;

/// Holds a definition until its objects are deleted.
pub const FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";
const VERSIONS_MAX: usize = 32;
const COLUMNS_MAX: usize = 64;

pub const KIND: Kind = Kind {
    id: registry::DEFINITION,
    group: "apiextensions.k8s.io",
    kind: "CustomResourceDefinition",
    plural: "customresourcedefinitions",
    singular: "customresourcedefinition",
    short_names: &["crd", "crds"],
    categories: &["api-extensions"],
    namespaced: false,
    schema: "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinition",
    define: schema::define::<v1::CustomResourceDefinition>,
    has_status: true,
    columns: &[column("Created At", "date")],
    row: |crd, _| vec![CustomResourceDefinition::of(crd).metadata().member("creationTimestamp").to_value()],
    default,
    validate,
    validate_update: |new, old, errors| {
        let is_established = super::node::condition(old, "Established") == "True";
        ["spec.scope", "spec.names.kind"]
            .iter()
            .filter(|_| is_established)
            .for_each(|path| validate::immutable(new, old, path, errors));
        // Manifests are installed with a placeholder, which must not replace a bundle that works.
        if is_established && has_usable_bundle(old) && !has_usable_bundle(new) {
            errors.told(CA_BUNDLE, "Invalid value: must be PEM certificates, encoded in base64".into());
        }
    },
    validate_status: |new, _, errors| validate_stored_versions(new, errors),
    needs_revision: true,
    generation_of: &["spec"],
    strategy: Strategy {
        claims: Some(|crd| {
            vec![Key::new(registry::KIND_ID_CLAIM, "", &id_of(CustomResourceDefinition::of(crd).uid()).0.to_string())]
        }),
        prepare_delete: |crd| {
            if !CustomResourceDefinition::of(crd).metadata().finalizers().contains(FINALIZER) {
                CustomResourceDefinition::edit(crd).metadata().finalizers().push(FINALIZER);
            }
        },
        ..Strategy::DEFAULT
    },
    ..BASE
};

/// The ID under which a definition's objects are stored. It follows from the random UID, and a claim makes it unique.
/// This function is part of the storage format.
pub fn id_of(uid: &str) -> KindId {
    let random = uid.get(..8).and_then(|digits| u32::from_str_radix(digits, 16).ok()).unwrap_or(0);
    KindId(KindId::CUSTOM.start + (random % KindId::CUSTOM.len() as u32) as u16)
}

/// Sorts stable versions before beta and alpha ones, higher numbers first, and other names last.
pub fn version_order(name: &str) -> impl Ord + use<> {
    let numbers = name.strip_prefix('v').and_then(|rest| {
        let parts = [(1, rest.split_once("beta")), (2, rest.split_once("alpha"))]
            .into_iter()
            .find_map(|(level, parts)| Some((level, parts?)));
        let (level, (major, minor)) = parts.unwrap_or((0, (rest, "0")));
        Some((level, Reverse((major.parse::<u32>().ok()?, minor.parse::<u32>().ok()?))))
    });
    (numbers.unwrap_or((3, Reverse((0, 0)))), name.to_string())
}

fn storage_versions(crd: CustomResourceDefinition<'_>) -> impl Iterator<Item = &str> {
    crd.spec().versions().iter().filter(|version| version.storage() == Some(true)).map(|version| version.name())
}

/// Removes keywords such as `nullable: false` or `pattern: ""`, which mean the same as no keyword.
fn drop_zero_keywords(ty: &Type, node: &mut Value) {
    let Some(members) = node.as_object_mut() else { return };
    members.retain(|name, member| !(fields::is_zero(member) && ty.field(name).is_some_and(Field::omits_zero)));
    for (name, member) in members {
        let Some((field, inner)) = ty.field(name).and_then(|field| Some((field, field.element()?))) else { continue };
        match member {
            Value::Array(items) => items.iter_mut().for_each(|item| drop_zero_keywords(inner, item)),
            Value::Object(entries) if field.is_map() => {
                entries.values_mut().for_each(|entry| drop_zero_keywords(inner, entry))
            }
            _ => drop_zero_keywords(inner, member),
        }
    }
}

fn default(crd: &mut Value) {
    if let Some(ty) = fields::by_schema(KIND.schema) {
        drop_zero_keywords(ty, crd);
    }
    let kind = CustomResourceDefinition::of(crd).spec().names().kind().to_string();
    if !kind.is_empty() {
        CustomResourceDefinition::edit(crd).spec().names().singular().set_default(kind.to_lowercase());
        CustomResourceDefinition::edit(crd).spec().names().list_kind().set_default(kind + "List");
    }
    CustomResourceDefinition::edit(crd).spec().conversion().strategy().set_default("None");
    if let Some(Value::Object(conversion)) = crd.pointer_mut("/spec/conversion") {
        conversion.retain(|field, value| field != "webhook" || !fields::is_zero(value));
    }
    crd.pointer_mut("/spec/conversion/webhook/clientConfig").into_iter().for_each(default_client);
    let mut stored = CustomResourceDefinition::of(crd).status().stored_versions().to_vec();
    stored.extend(
        storage_versions(CustomResourceDefinition::of(crd))
            .next()
            .map(Value::from)
            .filter(|name| !stored.contains(name)),
    );
    CustomResourceDefinition::edit(crd).status().stored_versions().set(stored);
    CustomResourceDefinition::edit(crd).status().accepted_names().set_default(json!({"kind": "", "plural": ""}));
}

const CA_BUNDLE: &str = "spec.conversion.webhook.clientConfig.caBundle";

/// Without a bundle, the system's CAs are used.
fn has_usable_bundle(crd: &Value) -> bool {
    use base64::prelude::{BASE64_STANDARD, Engine};
    let bundle = BASE64_STANDARD.decode(crd.text(CA_BUNDLE));
    bundle.is_ok_and(|pem| pem.is_empty() || String::from_utf8_lossy(&pem).contains("-----BEGIN CERTIFICATE-----"))
}

fn validate_stored_versions(crd: &Value, errors: &mut FieldErrors) {
    let stored = crd.items("status.storedVersions");
    for (i, name) in stored
        .iter()
        .enumerate()
        .filter(|(_, name)| !crd.items("spec.versions").iter().any(|version| version.at("name") == *name))
    {
        errors.invalid(format!("status.storedVersions[{i}]"), name, "must appear in spec.versions; rewrite the objects of that version, then remove it from status.storedVersions");
    }
    if !storage_versions(CustomResourceDefinition::of(crd)).take(1).all(|name| stored.contains(&name.into())) {
        errors.invalid("status.storedVersions", &json!(stored), "must have the storage version");
    }
}

fn validate_name(name: &Value, path: &str, errors: &mut FieldErrors) {
    if name
        .as_str()
        .is_some_and(|name| !validate::is_dns_label(name) || !name.starts_with(|c: char| c.is_ascii_lowercase()))
    {
        errors.invalid(
            path,
            name,
            "must be a DNS-1035 label: lower case letters, digits and '-', starting with a letter",
        );
    }
}

fn validate_version(version: &Value, path: &str, errors: &mut FieldErrors) {
    require(version, path, &["name"], errors);
    validate_name(version.at("name"), &format!("{path}.name"), errors);
    let columns = version.items("additionalPrinterColumns");
    if columns.len() > COLUMNS_MAX {
        errors.too_many(format!("{path}.additionalPrinterColumns"), columns.len(), COLUMNS_MAX);
    }
    for (i, column) in columns.iter().enumerate() {
        let path = &format!("{path}.additionalPrinterColumns[{i}]");
        require(column, path, &["name", "type"], errors);
        one_of(column, path, "type", &["boolean", "date", "integer", "number", "string"], errors);
        if !column.text("jsonPath").starts_with('.') || column.text("jsonPath").len() > 1_000 {
            errors.invalid(
                format!("{path}.jsonPath"),
                column.at("jsonPath"),
                "must be a simple JSON path of at most 1000 bytes, starting with '.'",
            );
        }
    }
    let scale = version.at("subresources.scale");
    let paths: [(&str, &[&str]); 3] = [
        ("specReplicasPath", &[".spec."]),
        ("statusReplicasPath", &[".status."]),
        ("labelSelectorPath", &[".spec.", ".status."]),
    ];
    for (field, prefixes) in paths
        .into_iter()
        .filter(|(field, _)| scale.is_object() && (*field != "labelSelectorPath" || !scale.text(field).is_empty()))
    {
        if !prefixes.iter().any(|prefix| scale.text(field).starts_with(prefix)) || scale.text(field).len() > 100 {
            errors.invalid(
                format!("{path}.subresources.scale.{field}"),
                scale.at(field),
                &format!("must be a JSON path of at most 100 bytes under {}", prefixes.join(" or ")),
            );
        }
    }
}

fn validate(crd: &Value, errors: &mut FieldErrors) {
    let (spec, names, group, versions) =
        (crd.at("spec"), crd.at("spec.names"), crd.text("spec.group"), crd.items("spec.versions"));
    require(spec, "spec", &["group", "scope", "names.plural", "names.kind"], errors);
    one_of(spec, "spec", "scope", &["Cluster", "Namespaced"], errors);
    validate::name(NameRule::Subdomain, spec.at("group"), "spec.group", errors);
    let clashes = |served: registry::Served| {
        served.group == group
            && (served.kind.plural == names.text("plural")
                || served.kind.kind == names.text("kind")
                || versions.iter().any(|version| version.text("name") == served.version))
    };
    if !group.contains('.') || registry::served().any(clashes) || group == "internal.balsa.dev" {
        errors.invalid(
            "spec.group",
            spec.at("group"),
            "must be a domain with at least one dot, and share no version or name with a built-in group",
        );
    }
    if crd.text("metadata.name") != format!("{}.{group}", names.text("plural")) {
        errors.invalid("metadata.name", crd.at("metadata.name"), "must be spec.names.plural+\".\"+spec.group");
    }
    if [".k8s.io", ".kubernetes.io"].iter().any(|suffix| format!(".{group}").ends_with(suffix))
        && crd.annotation("api-approved.kubernetes.io").is_none()
    {
        errors.required(
            "metadata.annotations[api-approved.kubernetes.io]",
            "protected groups must have this approval annotation",
        );
    }
    ["plural", "singular"]
        .iter()
        .for_each(|field| validate_name(names.at(field), &format!("spec.names.{field}"), errors));
    ["kind", "listKind"].iter().for_each(|field| {
        validate_name(&names.text(field).to_lowercase().into(), &format!("spec.names.{field}"), errors)
    });
    for list in ["shortNames", "categories"] {
        names
            .items(list)
            .iter()
            .enumerate()
            .for_each(|(i, name)| validate_name(name, &format!("spec.names.{list}[{i}]"), errors));
    }
    if spec.at("preserveUnknownFields") == true {
        errors.invalid(
            "spec.preserveUnknownFields",
            &json!(true),
            "cannot be true; set x-kubernetes-preserve-unknown-fields in the schema",
        );
    }
    let version_names: std::collections::BTreeSet<&str> = versions.iter().map(|version| version.text("name")).collect();
    if storage_versions(CustomResourceDefinition::of(crd)).count() != 1
        || version_names.len() != versions.len()
        || versions.len() > VERSIONS_MAX
    {
        errors.invalid(
            "spec.versions",
            &json!(version_names),
            &format!(
                "must have at most {VERSIONS_MAX} unique names, and exactly one version marked as storage version"
            ),
        );
    }
    versions
        .iter()
        .enumerate()
        .for_each(|(i, version)| validate_version(version, &format!("spec.versions[{i}]"), errors));
    validate_stored_versions(crd, errors);
    one_of(spec, "spec", "conversion.strategy", &["None", "Webhook"], errors);
    let webhook = spec.at("conversion.webhook");
    if spec.text("conversion.strategy") == "Webhook" {
        validate_client(webhook, "spec.conversion.webhook", "conversionReviewVersions", errors);
    } else if !webhook.is_null() {
        errors.forbidden("spec.conversion.webhook", "must not be set unless strategy is Webhook");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_ordered_as_in_kubernetes_and_ids_are_fixed() {
        assert!(
            ["v10", "v2", "v1", "v11beta2", "v3beta1", "v12alpha1", "foo1", "foo10"]
                .is_sorted_by_key(|name| version_order(name))
        );
        assert_eq!([id_of("00000000-"), id_of("ffffffff-")], [KindId(0x1000), KindId(0x4fff)]);
    }
}
