//! IngressClass, and the rule that decides which Ingresses the built-in proxy serves.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/ingress#ingress-class.

use super::age;
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::strategy::Objects;
use crate::views::{Ingress, IngressClass};
use crate::{FieldErrors, Key, Timestamp, Value, ValueExt, schema, validate};
use k8s_openapi::api::networking::v1;

/// The `spec.controller` of the classes that the workers serve.
pub const CONTROLLER: &str = "balsa.dev/ingress";
/// The name of the class that every cluster has.
pub const BUILT_IN: &str = "balsa";
/// The deprecated way for an Ingress to name its class.
pub const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const DEFAULT_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";
const CONTROLLER_BYTES_MAX: usize = 250;

pub const KIND: Kind = Kind {
    id: registry::INGRESS_CLASS,
    group: "networking.k8s.io",
    kind: "IngressClass",
    plural: "ingressclasses",
    singular: "ingressclass",
    namespaced: false,
    schema: "io.k8s.api.networking.v1.IngressClass",
    define: schema::define::<v1::IngressClass>,
    columns: &[column("Controller", TEXT), column("Parameters", TEXT), column("Age", TEXT)],
    row,
    default,
    validate,
    validate_update: |new, old, errors| validate::immutable(new, old, "spec.controller", errors),
    warn,
    generation_of: &["spec"],
    ..BASE
};

/// The name of the newest class that is marked as the default.
pub fn default_class(objects: &dyn Objects) -> Option<String> {
    let classes = objects.all(registry::INGRESS_CLASS);
    let defaults = classes.filter(|class| class.value().annotation(DEFAULT_ANNOTATION) == Some("true"));
    defaults.max_by_key(|class| class.header.created).map(|class| class.key.name.to_string())
}

/// The class that an Ingress names.
pub fn class_of(ingress: &Value) -> Option<&str> {
    Ingress::of(ingress).spec().ingress_class_name().or_else(|| ingress.annotation(CLASS_ANNOTATION))
}

/// Whether the workers serve an Ingress. One without a class is served unless another controller's class is the default.
pub fn is_served(ingress: &Value, objects: &dyn Objects) -> bool {
    let Some(name) = class_of(ingress).map(String::from).or_else(|| default_class(objects)) else { return true };
    let class = objects.get(&Key::new(registry::INGRESS_CLASS, "", &name));
    class.is_some_and(|class| class.view::<IngressClass>().spec().controller() == CONTROLLER)
}

fn default(class: &mut Value) {
    if IngressClass::of(class).spec().parameters().is_object() {
        IngressClass::edit(class).spec().parameters().scope().set_default("Cluster");
    }
}

fn warn(class: &Value) -> Vec<String> {
    let class = IngressClass::of(class);
    let is_ignored = class.spec().controller() == CONTROLLER && class.spec().parameters().is_object();
    Vec::from_iter(is_ignored.then(|| format!("spec.parameters: the controller {CONTROLLER} has no parameters")))
}

fn validate(class: &Value, errors: &mut FieldErrors) {
    let controller = class.text("spec.controller");
    match controller.split_once('/') {
        _ if controller.is_empty() => errors.required("spec.controller", ""),
        _ if controller.len() > CONTROLLER_BYTES_MAX => errors.too_long("spec.controller", CONTROLLER_BYTES_MAX),
        Some((domain, path)) if validate::is_dns_subdomain(domain) && !path.is_empty() => {}
        _ => {
            let why = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            errors.invalid("spec.controller", class.at("spec.controller"), why);
        }
    }
    let parameters = class.at("spec.parameters");
    if parameters.is_null() {
        return;
    }
    for field in ["kind", "name"].into_iter().filter(|field| parameters.text(field).is_empty()) {
        errors.required(format!("spec.parameters.{field}"), "");
    }
    validate::one_of(parameters, "spec.parameters", "scope", &["Cluster", "Namespace"], errors);
    let path = "spec.parameters.namespace";
    match (parameters.text("scope"), parameters.at("namespace").is_null()) {
        ("Namespace", true) => errors.required(path, "`parameters.scope` is set to 'Namespace'"),
        ("Namespace", false) => validate::dns_label(parameters.at("namespace"), path, errors),
        ("Cluster", false) => errors.forbidden(path, "`parameters.scope` is set to 'Cluster'"),
        _ => {}
    }
}

fn row(class: &Value, now: Timestamp) -> Vec<Value> {
    let parameters = IngressClass::of(class).spec().parameters();
    let shown = match (parameters.kind(), parameters.api_group()) {
        ("", _) => "<none>".into(),
        (kind, "") => format!("{kind}/{}", parameters.name()),
        (kind, group) => format!("{kind}.{group}/{}", parameters.name()),
    };
    vec![IngressClass::of(class).spec().controller().into(), shown.into(), age(class, now)]
}
