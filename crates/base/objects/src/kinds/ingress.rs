//! Ingress: HTTP routing rules.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/ingress.

use super::ingress_class::{self, CLASS_ANNOTATION};
use super::{age, net, or_none};
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::strategy::{Objects, Strategy, Tier};
use crate::validate::{self, NameRule};
use crate::views::{Ingress, IngressBackend, Service, ServicePort, ServiceType};
use crate::{FieldErrors, Status, Timestamp, Value, ValueExt, json, schema};
use k8s_openapi::api::networking::v1;
use stdx::Rng;

/// The annotation for the seconds that the proxy waits for a backend to respond or to send more data.
pub const TIMEOUT_ANNOTATION: &str = "balsa.dev/timeout-seconds";
/// If `true`, a request for a Service without endpoints waits for one, up to the timeout.
pub const WAIT_ANNOTATION: &str = "balsa.dev/wait-for-endpoints";
const TIMEOUT_DEFAULT_S: u32 = 60;
const TIMEOUT_MAX_S: u32 = 86_400;

pub const KIND: Kind = Kind {
    id: registry::INGRESS,
    group: "networking.k8s.io",
    kind: "Ingress",
    plural: "ingresses",
    singular: "ingress",
    short_names: &["ing"],
    schema: "io.k8s.api.networking.v1.Ingress",
    define: schema::define::<v1::Ingress>,
    has_status: true,
    columns: &[
        column("Class", TEXT),
        column("Hosts", TEXT),
        column("Address", TEXT),
        column("Ports", TEXT),
        column("Age", TEXT),
    ],
    row,
    default: |ingress| Ingress::edit(ingress).status().load_balancer().set_default(json!({})),
    validate,
    validate_status: |new, _, errors| net::load_balancer_status(new, errors),
    generation_of: &["spec"],
    tier: Tier::Application,
    strategy: Strategy { admit, ..Strategy::DEFAULT },
    ..BASE
};

fn annotated_timeout(text: &str) -> Option<u32> {
    text.parse().ok().filter(|seconds| (1..=TIMEOUT_MAX_S).contains(seconds))
}

pub fn timeout_seconds(ingress: &Value) -> u32 {
    ingress.annotation(TIMEOUT_ANNOTATION).and_then(annotated_timeout).unwrap_or(TIMEOUT_DEFAULT_S)
}

/// Every backend of an Ingress, the default one included.
pub fn backends(ingress: Ingress<'_>) -> impl Iterator<Item = IngressBackend<'_>> {
    let paths = ingress.spec().rules().iter().flat_map(|rule| rule.http().paths());
    paths.map(|path| path.backend()).chain([ingress.spec().default_backend()]).filter(|backend| backend.is_set())
}

/// Why a backend leads nowhere. `service` is the Service that it names, if that exists.
pub fn backend_fault(backend: IngressBackend, service: Option<Service>) -> Option<String> {
    let name = backend.service().name();
    let port = backend.service().port();
    if name.is_empty() {
        return Some("resource backends are not supported".into());
    }
    let Some(service) = service else { return Some(format!("Service {name:?} does not exist")) };
    let is_it = |one: ServicePort| match port.name() {
        "" => one.port() == port.number(),
        named => one.name() == named,
    };
    let is_external = service.spec().type_() == ServiceType::ExternalName && port.name().is_empty();
    let has_port = is_external || service.spec().ports().iter().any(is_it);
    (!has_port).then(|| format!("Service {name:?} has no port {}", port.tree()))
}

/// A new Ingress without a class gets the default class.
fn admit(ingress: &mut Value, old: Option<&Value>, objects: &dyn Objects, _: &mut Rng) -> Result<(), Status> {
    if old.is_some() {
        return Ok(());
    }
    match (Ingress::of(ingress).spec().ingress_class_name(), ingress.annotation(CLASS_ANNOTATION)) {
        (None, None) => {
            if let Some(class) = ingress_class::default_class(objects) {
                Ingress::edit(ingress).spec().ingress_class_name().set(class);
            }
        }
        (Some(field), Some(annotation)) if field != annotation => {
            let mut errors = FieldErrors::default();
            let why = "must match `ingressClassName` when both are specified";
            errors.invalid(format!("annotations.{CLASS_ANNOTATION}"), &json!(annotation), why);
            return Err(Status::invalid(&KIND, Ingress::of(ingress).name(), errors));
        }
        _ => {}
    }
    Ok(())
}

fn validate(ingress: &Value, errors: &mut FieldErrors) {
    let spec = ingress.at("spec");
    if spec.items("rules").is_empty() && spec.at("defaultBackend").is_null() {
        errors.invalid("spec", &Value::Null, "either `defaultBackend` or `rules` must be specified");
    }
    if !spec.at("defaultBackend").is_null() {
        backend(spec.at("defaultBackend"), "spec.defaultBackend", errors);
    }
    for (i, rule) in spec.items("rules").iter().enumerate() {
        let path = format!("spec.rules[{i}]");
        if !rule.text("host").is_empty() {
            host(rule.at("host"), &format!("{path}.host"), errors);
        }
        if !rule.at("http").is_null() && rule.items("http.paths").is_empty() {
            errors.required(format!("{path}.http.paths"), "");
        }
        for (j, entry) in rule.items("http.paths").iter().enumerate() {
            http_path(entry, &format!("{path}.http.paths[{j}]"), errors);
        }
    }
    for (i, tls) in spec.items("tls").iter().enumerate() {
        for (j, name) in tls.items("hosts").iter().enumerate() {
            host(name, &format!("spec.tls[{i}].hosts[{j}]"), errors);
        }
        if !tls.text("secretName").is_empty() {
            validate::name(NameRule::Subdomain, tls.at("secretName"), &format!("spec.tls[{i}].secretName"), errors);
        }
    }
    if !spec.at("ingressClassName").is_null() {
        validate::name(NameRule::Subdomain, spec.at("ingressClassName"), "spec.ingressClassName", errors);
    }
    if let Some(text) = ingress.annotation(WAIT_ANNOTATION).filter(|text| text.parse::<bool>().is_err()) {
        errors.unsupported(format!("metadata.annotations[{WAIT_ANNOTATION}]"), &json!(text), &["false", "true"]);
    }
    if let Some(text) = ingress.annotation(TIMEOUT_ANNOTATION).filter(|text| annotated_timeout(text).is_none()) {
        let why = format!("must be a number of seconds between 1 and {TIMEOUT_MAX_S}");
        errors.invalid(format!("metadata.annotations[{TIMEOUT_ANNOTATION}]"), &json!(text), &why);
    }
}

fn host(value: &Value, path: &str, errors: &mut FieldErrors) {
    let text = value.as_str().unwrap_or("");
    if !text.contains('*') {
        net::host_name(value, path, errors);
    } else if !text.strip_prefix("*.").is_some_and(validate::is_dns_subdomain) {
        let why = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain \
                   (e.g. '*.example.com')";
        errors.invalid(path, value, why);
    }
}

fn http_path(entry: &Value, base: &str, errors: &mut FieldErrors) {
    let (text, ty) = (entry.text("path"), entry.text("pathType"));
    if ty.is_empty() {
        return errors.required(format!("{base}.pathType"), "pathType must be specified");
    }
    validate::one_of(entry, base, "pathType", &["Exact", "Prefix", "ImplementationSpecific"], errors);
    let is_strict = ["Exact", "Prefix"].contains(&ty);
    let mut invalid = |why: &str| errors.invalid(format!("{base}.path"), &json!(text), why);
    if !text.starts_with('/') && (is_strict || !text.is_empty()) {
        invalid("must be an absolute path");
    }
    if is_strict {
        for part in ["//", "/./", "/../", "%2f", "%2F"].into_iter().filter(|part| text.contains(part)) {
            invalid(&format!("must not contain '{part}'"));
        }
        for end in ["/..", "/."].into_iter().filter(|end| text.ends_with(end)) {
            invalid(&format!("cannot end with '{end}'"));
        }
    }
    backend(entry.at("backend"), &format!("{base}.backend"), errors);
}

fn backend(backend: &Value, base: &str, errors: &mut FieldErrors) {
    let (service, resource) = (backend.at("service"), backend.at("resource"));
    match (service.is_null(), resource.is_null()) {
        (true, true) => return errors.invalid(base, &json!(""), "resource or service backend is required"),
        (false, false) => return errors.invalid(base, &json!(""), "cannot set both resource and service backends"),
        (true, false) => {
            let missing = ["kind", "name"].into_iter().filter(|field| resource.text(field).is_empty());
            return missing.for_each(|field| errors.required(format!("{base}.resource.{field}"), ""));
        }
        (false, true) => {}
    }
    match service.text("name") {
        "" => errors.required(format!("{base}.service.name"), ""),
        _ => validate::dns_label(service.at("name"), &format!("{base}.service.name"), errors),
    }
    let (name, number) = (service.at("port.name"), service.at("port.number"));
    match (service.text("port.name").is_empty(), number.as_i64().unwrap_or(0) == 0) {
        (true, true) => errors.required(base, "port name or number is required"),
        (false, false) => errors.invalid(base, &json!(""), "cannot set both port name & port number"),
        (false, true) => net::port_number_or_name(name, &format!("{base}.service.port.name"), errors),
        (true, false) => net::port_number(number, &format!("{base}.service.port.number"), errors),
    }
}

fn row(ingress: &Value, now: Timestamp) -> Vec<Value> {
    let hosts = Ingress::of(ingress).spec().rules().iter().map(|rule| rule.host().to_string());
    let hosts: Vec<String> = hosts.filter(|host| !host.is_empty()).collect();
    vec![
        or_none(Ingress::of(ingress).spec().ingress_class_name().unwrap_or_default()),
        net::abbreviated(&hosts, "*"),
        net::load_balancer_addresses(ingress).join(",").into(),
        if Ingress::of(ingress).spec().tls().is_empty() { "80" } else { "80, 443" }.into(),
        age(ingress, now),
    ]
}
