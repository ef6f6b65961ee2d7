//! APIService: an API group and version that a server in the cluster provides.

use super::{age, require};
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::strategy::Strategy;
use crate::validate::{NameRule, in_range};
use crate::views::{APIService, ConditionStatus, NewCondition, Object};
use crate::{FieldErrors, Timestamp, Value, ValueExt, schema};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1;

/// The name in the certificate with which masters pass requests on.
pub const PROXY_USER: &str = "system:balsa:aggregator";

pub const KIND: Kind = Kind {
    id: registry::API_SERVICE,
    group: "apiregistration.k8s.io",
    kind: "APIService",
    plural: "apiservices",
    singular: "apiservice",
    categories: &["api-extensions"],
    namespaced: false,
    schema: "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.APIService",
    define: schema::define::<v1::APIService>,
    name_rule: NameRule::PathSegment,
    has_status: true,
    columns: &[column("Service", TEXT), column("Available", TEXT), column("Age", TEXT)],
    row,
    default: |object| super::admission::default_client(&mut object["spec"]),
    validate,
    strategy: Strategy { prepare_create, ..Strategy::DEFAULT },
    ..BASE
};

fn prepare_create(object: &mut Value) {
    if !APIService::of(object).spec().service().is_set() {
        let available = NewCondition::new("Available", true, "Local", "Local APIServices are always available");
        let created = APIService::of(object).metadata().creation_timestamp().unwrap_or_default();
        Object::edit(object).status().conditions().update(available, created);
    }
}

fn validate(object: &Value, errors: &mut FieldErrors) {
    let spec = object.at("spec");
    require(spec, "spec", &["version", "groupPriorityMinimum", "versionPriority"], errors);
    in_range(spec, "spec", "groupPriorityMinimum", (1, 20_000), errors);
    in_range(spec, "spec", "versionPriority", (1, 1_000), errors);
    if object.text("metadata.name") != format!("{}.{}", spec.text("version"), spec.text("group")) {
        errors.invalid("metadata.name", object.at("metadata.name"), "must be `spec.version+\".\"+spec.group`");
    }
    if spec.at("service").is_object() {
        require(spec, "spec", &["service.name", "service.namespace"], errors);
        in_range(spec, "spec", "service.port", (1, 65_535), errors);
        if registry::kinds().iter().any(|kind| kind.group == spec.text("group")) {
            errors.forbidden("spec.group", "a built-in group cannot be served by another server");
        }
    }
    if spec.at("insecureSkipTLSVerify") == true && !spec.text("caBundle").is_empty() {
        errors.invalid("spec.insecureSkipTLSVerify", &true.into(), "may not be true if caBundle is present");
    }
}

fn row(object: &Value, now: Timestamp) -> Vec<Value> {
    let service = APIService::of(object)
        .spec()
        .service()
        .present()
        .map_or("Local".into(), |service| format!("{}/{}", service.namespace(), service.name()));
    let available = match APIService::of(object).status().conditions().first() {
        Some(condition) if condition.status() == ConditionStatus::True => "True".into(),
        Some(condition) => format!("False ({})", condition.reason()),
        None => "Unknown".into(),
    };
    vec![service.into(), available.into(), age(object, now)]
}
