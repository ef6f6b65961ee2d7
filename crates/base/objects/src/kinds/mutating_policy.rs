//! MutatingAdmissionPolicy and its binding. The crate `api` compiles their expressions.

use super::admission::{self, default_match, validate_match, validate_parameters};
use super::{age, require};
use crate::registry::{self, INT, Kind, TEXT, column};
use crate::validate::one_of;
use crate::{FieldErrors, Value, ValueExt, schema};
use k8s_openapi::api::admissionregistration::v1;

pub const POLICY: Kind = Kind {
    id: registry::MUTATING_POLICY,
    kind: "MutatingAdmissionPolicy",
    plural: "mutatingadmissionpolicies",
    singular: "mutatingadmissionpolicy",
    schema: "io.k8s.api.admissionregistration.v1.MutatingAdmissionPolicy",
    define: schema::define::<v1::MutatingAdmissionPolicy>,
    columns: &[column("Mutations", INT), column("ParamKind", TEXT), column("Age", TEXT)],
    row: |policy, now| {
        vec![policy.items("spec.mutations").len().into(), admission::parameter_kind(policy), age(policy, now)]
    },
    default: |policy| {
        policy.default_to("spec.failurePolicy", "Fail");
        policy.pointer_mut("/spec/matchConstraints").into_iter().for_each(default_match);
    },
    validate: validate_policy,
    generation_of: &["spec"],
    ..admission::VALIDATING_WEBHOOKS
};

pub const BINDING: Kind = Kind {
    id: registry::MUTATING_POLICY_BINDING,
    kind: "MutatingAdmissionPolicyBinding",
    plural: "mutatingadmissionpolicybindings",
    singular: "mutatingadmissionpolicybinding",
    schema: "io.k8s.api.admissionregistration.v1.MutatingAdmissionPolicyBinding",
    define: schema::define::<v1::MutatingAdmissionPolicyBinding>,
    validate: |binding, errors| {
        require(binding.at("spec"), "spec", &["policyName"], errors);
        validate_match(binding.at("spec.matchResources"), "spec.matchResources", errors);
        validate_parameters(binding.at("spec"), errors);
    },
    ..admission::BINDING
};

/// The field of a mutation that holds its expression.
pub fn expression_field(mutation: &Value) -> &'static str {
    if mutation.text("patchType") == "JSONPatch" { "jsonPatch.expression" } else { "applyConfiguration.expression" }
}

fn validate_policy(policy: &Value, errors: &mut FieldErrors) {
    let spec = policy.at("spec");
    require(spec, "spec", &["matchConstraints.resourceRules", "mutations"], errors);
    one_of(spec, "spec", "failurePolicy", &["Fail", "Ignore"], errors);
    one_of(spec, "spec", "reinvocationPolicy", &["IfNeeded", "Never"], errors);
    validate_match(spec.at("matchConstraints"), "spec.matchConstraints", errors);
    if let Some(kind) = spec.get("paramKind") {
        require(kind, "spec.paramKind", &["apiVersion", "kind"], errors);
    }
    for (i, mutation) in spec.items("mutations").iter().enumerate() {
        let path = &format!("spec.mutations[{i}]");
        require(mutation, path, &["patchType", expression_field(mutation)], errors);
        one_of(mutation, path, "patchType", &["ApplyConfiguration", "JSONPatch"], errors);
    }
}
