//! Webhook configurations, ValidatingAdmissionPolicy and its binding. The crate `api` compiles their expressions.

use super::{age, items_mut, require};
use crate::registry::{self, BASE, INT, Kind, TEXT, column};
use crate::selector::validate_label_selector;
use crate::validate::{in_range, one_of};
use crate::views::{
    FailurePolicy, MatchResources, MutatingWebhook, MutatingWebhookConfiguration, NamedRuleWithOperations,
    ServiceReference, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use crate::{FieldErrors, Value, ValueExt, json, schema};
use k8s_openapi::api::admissionregistration::v1;

pub const GROUP: &str = "admissionregistration.k8s.io";

pub const VALIDATING_WEBHOOKS: Kind = Kind {
    id: registry::VALIDATING_WEBHOOKS,
    group: GROUP,
    kind: "ValidatingWebhookConfiguration",
    plural: "validatingwebhookconfigurations",
    singular: "validatingwebhookconfiguration",
    categories: &["api-extensions"],
    namespaced: false,
    schema: "io.k8s.api.admissionregistration.v1.ValidatingWebhookConfiguration",
    define: schema::define::<v1::ValidatingWebhookConfiguration>,
    columns: &[column("Webhooks", INT), column("Age", TEXT)],
    row: |object, now| vec![MutatingWebhookConfiguration::of(object).webhooks().len().into(), age(object, now)],
    default: |object| items_mut(object, "webhooks").for_each(default_webhook),
    validate: validate_webhooks,
    needs_revision: true,
    generation_of: &["webhooks"],
    ..BASE
};

pub const MUTATING_WEBHOOKS: Kind = Kind {
    id: registry::MUTATING_WEBHOOKS,
    kind: "MutatingWebhookConfiguration",
    plural: "mutatingwebhookconfigurations",
    singular: "mutatingwebhookconfiguration",
    schema: "io.k8s.api.admissionregistration.v1.MutatingWebhookConfiguration",
    define: schema::define::<v1::MutatingWebhookConfiguration>,
    default: |object| {
        for webhook in items_mut(object, "webhooks") {
            default_webhook(webhook);
            MutatingWebhook::edit(webhook).reinvocation_policy().set_default("Never");
        }
    },
    ..VALIDATING_WEBHOOKS
};

pub const POLICY: Kind = Kind {
    id: registry::ADMISSION_POLICY,
    kind: "ValidatingAdmissionPolicy",
    plural: "validatingadmissionpolicies",
    singular: "validatingadmissionpolicy",
    schema: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicy",
    define: schema::define::<v1::ValidatingAdmissionPolicy>,
    has_status: true,
    columns: &[column("Validations", INT), column("ParamKind", TEXT), column("Age", TEXT)],
    row: |policy, now| {
        vec![
            ValidatingAdmissionPolicy::of(policy).spec().validations().len().into(),
            parameter_kind(policy),
            age(policy, now),
        ]
    },
    default: |policy| {
        ValidatingAdmissionPolicy::edit(policy).spec().failure_policy().set_default(FailurePolicy::Fail);
        policy.pointer_mut("/spec/matchConstraints").into_iter().for_each(default_match);
    },
    validate: validate_policy,
    warn: |policy| {
        Vec::from_iter(
            (!ValidatingAdmissionPolicy::of(policy).spec().audit_annotations().is_empty())
                .then(|| "spec.auditAnnotations has no effect: the audit log records request metadata only".into()),
        )
    },
    generation_of: &["spec"],
    ..VALIDATING_WEBHOOKS
};

pub const BINDING: Kind = Kind {
    id: registry::ADMISSION_POLICY_BINDING,
    kind: "ValidatingAdmissionPolicyBinding",
    plural: "validatingadmissionpolicybindings",
    singular: "validatingadmissionpolicybinding",
    schema: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicyBinding",
    define: schema::define::<v1::ValidatingAdmissionPolicyBinding>,
    columns: &[column("PolicyName", TEXT), column("ParamRef", TEXT), column("Age", TEXT)],
    row: binding_row,
    default: |binding| binding.pointer_mut("/spec/matchResources").into_iter().for_each(default_match),
    validate: validate_binding,
    warn: |binding| {
        Vec::from_iter(
            (ValidatingAdmissionPolicyBinding::of(binding).spec().validation_actions().iter().eq(["Audit"]))
                .then(|| "spec.validationActions: Audit has no effect; use Warn or Deny".into()),
        )
    },
    generation_of: &["spec"],
    ..VALIDATING_WEBHOOKS
};

const RULE_LISTS: [&str; 3] = ["rules", "resourceRules", "excludeResourceRules"];

/// The table cell for a policy's `paramKind`.
pub(super) fn parameter_kind(policy: &Value) -> Value {
    match ValidatingAdmissionPolicy::of(policy).spec().param_kind().present() {
        Some(kind) => format!("{}/{}", kind.api_version(), kind.kind()).into(),
        None => "<unset>".into(),
    }
}

pub(super) fn default_client(config: &mut Value) {
    config.get_mut("service").into_iter().for_each(|service| ServiceReference::edit(service).port().set_default(443));
}

pub(super) fn default_match(criteria: &mut Value) {
    MatchResources::edit(criteria).match_policy().set_default("Equivalent");
    ["namespaceSelector", "objectSelector"].iter().for_each(|field| criteria.default_to(field, json!({})));
    RULE_LISTS.iter().for_each(|list| {
        items_mut(criteria, list).for_each(|rule| NamedRuleWithOperations::edit(rule).scope().set_default("*"))
    });
}

fn default_webhook(webhook: &mut Value) {
    default_match(webhook);
    MutatingWebhook::edit(webhook).failure_policy().set_default(FailurePolicy::Fail);
    MutatingWebhook::edit(webhook).timeout_seconds().set_default(10);
    webhook.get_mut("clientConfig").into_iter().for_each(default_client);
}

/// Validates `clientConfig`, and the list of review versions next to it.
pub(super) fn validate_client(webhook: &Value, path: &str, versions: &str, errors: &mut FieldErrors) {
    if !webhook.items(versions).iter().any(|version| version == "v1" || version == "v1beta1") {
        errors.required(format!("{path}.{versions}"), "must include v1 or v1beta1");
    }
    let (config, path) = (webhook.at("clientConfig"), &format!("{path}.clientConfig"));
    match (config.at("url").as_str(), config.get("service")) {
        (Some(url), None)
            if url.strip_prefix("https://").is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/'))
                && !url.contains(['@', '?', '#', ' ']) => {}
        (Some(_), None) => errors.invalid(
            format!("{path}.url"),
            config.at("url"),
            "must be an https URL without credentials, a query or a fragment",
        ),
        (None, Some(service)) => {
            require(config, path, &["service.name", "service.namespace"], errors);
            in_range(config, path, "service.port", (1, 65_535), errors);
            if service
                .at("path")
                .as_str()
                .is_some_and(|path| !path.is_empty() && (!path.starts_with('/') || path.contains(['?', '#', ' '])))
            {
                errors.invalid(
                    format!("{path}.service.path"),
                    service.at("path"),
                    "must be a path that starts with '/'",
                );
            }
        }
        _ => errors.required(path, "exactly one of url or service is required"),
    }
}

pub(super) fn validate_match(criteria: &Value, path: &str, errors: &mut FieldErrors) {
    const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
    one_of(criteria, path, "matchPolicy", &["Equivalent", "Exact"], errors);
    ["namespaceSelector", "objectSelector"]
        .iter()
        .for_each(|field| validate_label_selector(criteria.at(field), &format!("{path}.{field}"), errors));
    for (list, (i, rule)) in
        RULE_LISTS.iter().flat_map(|list| criteria.items(list).iter().enumerate().map(move |rule| (list, rule)))
    {
        let path = &format!("{path}.{list}[{i}]");
        require(rule, path, &["operations", "apiGroups", "apiVersions", "resources"], errors);
        one_of(rule, path, "scope", &["*", "Cluster", "Namespaced"], errors);
        let resources = || rule.items("resources").iter().filter_map(Value::as_str);
        if resources().any(|name| name == "*") && resources().any(|name| name != "*" && !name.contains('/')) {
            let why = "'*' already includes every resource; list only subresources beside it";
            errors.invalid(format!("{path}.resources"), rule.at("resources"), why);
        }
        for (j, operation) in rule
            .items("operations")
            .iter()
            .enumerate()
            .filter(|(_, operation)| !OPERATIONS.iter().any(|known| *operation == known))
        {
            errors.unsupported(format!("{path}.operations[{j}]"), operation, &OPERATIONS);
        }
    }
}

fn validate_webhooks(object: &Value, errors: &mut FieldErrors) {
    let mut names = std::collections::BTreeSet::new();
    for (i, webhook) in object.items("webhooks").iter().enumerate() {
        let (path, name) = (&format!("webhooks[{i}]"), webhook.text("name"));
        if !crate::validate::is_dns_subdomain(name) || name.split('.').count() < 3 {
            errors.invalid(
                format!("{path}.name"),
                webhook.at("name"),
                "should be a domain with at least three segments separated by dots",
            );
        } else if !names.insert(name) {
            errors.duplicate(format!("{path}.name"), webhook.at("name"));
        }
        require(webhook, path, &["sideEffects"], errors);
        one_of(webhook, path, "sideEffects", &["None", "NoneOnDryRun"], errors);
        one_of(webhook, path, "failurePolicy", &["Fail", "Ignore"], errors);
        one_of(webhook, path, "reinvocationPolicy", &["IfNeeded", "Never"], errors);
        in_range(webhook, path, "timeoutSeconds", (1, 30), errors);
        validate_client(webhook, path, "admissionReviewVersions", errors);
        validate_match(webhook, path, errors);
    }
}

fn validate_policy(policy: &Value, errors: &mut FieldErrors) {
    let spec = policy.at("spec");
    require(
        spec,
        "spec",
        &[
            "matchConstraints.resourceRules",
            if spec.items("auditAnnotations").is_empty() { "validations" } else { "auditAnnotations" },
        ],
        errors,
    );
    one_of(spec, "spec", "failurePolicy", &["Fail", "Ignore"], errors);
    validate_match(spec.at("matchConstraints"), "spec.matchConstraints", errors);
    spec.get("paramKind").inspect(|kind| require(kind, "spec.paramKind", &["apiVersion", "kind"], errors));
    for (i, validation) in spec.items("validations").iter().enumerate() {
        one_of(
            validation,
            &format!("spec.validations[{i}]"),
            "reason",
            &["Forbidden", "Invalid", "RequestEntityTooLarge", "Unauthorized"],
            errors,
        );
    }
}

fn validate_binding(binding: &Value, errors: &mut FieldErrors) {
    let (spec, actions) = (binding.at("spec"), binding.items("spec.validationActions"));
    require(spec, "spec", &["policyName", "validationActions"], errors);
    validate_match(spec.at("matchResources"), "spec.matchResources", errors);
    if actions.iter().any(|action| !["Audit", "Deny", "Warn"].iter().any(|known| action == known))
        || ["Deny", "Warn"].iter().all(|action| actions.contains(&json!(action)))
    {
        errors.invalid("spec.validationActions", &json!(actions), "must be Deny or Warn, Audit, or both of those");
    }
    validate_parameters(spec, errors);
}

/// The `paramRef` of a binding's `spec`.
pub(super) fn validate_parameters(spec: &Value, errors: &mut FieldErrors) {
    if let Some(reference) = spec.get("paramRef") {
        require(reference, "spec.paramRef", &["parameterNotFoundAction"], errors);
        one_of(reference, "spec.paramRef", "parameterNotFoundAction", &["Allow", "Deny"], errors);
        if reference.text("name").is_empty() == reference.at("selector").is_null() {
            errors.required("spec.paramRef", "exactly one of name or selector must be specified");
        }
    }
}

fn binding_row(binding: &Value, now: crate::Timestamp) -> Vec<Value> {
    let spec = ValidatingAdmissionPolicyBinding::of(binding).spec();
    let reference = &binding["spec"]["paramRef"];
    let parameters = match (reference["name"].as_str(), reference.get("selector")) {
        (Some(name), _) => format!("{}/{name}", reference["namespace"].as_str().unwrap_or("*")),
        (None, Some(selector)) => selector.to_string(),
        (None, None) => "<unset>".into(),
    };
    vec![spec.policy_name().into(), parameters.into(), age(binding, now)]
}
