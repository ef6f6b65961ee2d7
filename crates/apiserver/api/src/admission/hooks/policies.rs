//! ValidatingAdmissionPolicy.
//!
//! Rules: kubernetes.io/docs/reference/access-authn-authz/validating-admission-policy.

use super::Attempt;
use super::expressions::{Compiled, RequestVariables, Scope};
use crate::Stop;
use expression::Val;
use objects::views::{
    FailurePolicy, ParamRef, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
    ValidatingAdmissionPolicySpec, Validation,
};
use objects::{Key, Status, Value, registry};
use std::collections::btree_map::{BTreeMap, Entry};

const REASONS: [(&str, u16); 4] =
    [("Invalid", 422), ("Forbidden", 403), ("RequestEntityTooLarge", 413), ("Unauthorized", 401)];

/// The policy is evaluated once for each of these.
pub(super) fn parameters(
    attempt: &Attempt,
    policy: ValidatingAdmissionPolicySpec,
    reference: ParamRef,
) -> Result<Vec<Value>, String> {
    let named = policy.param_kind();
    if !named.is_set() || !reference.is_set() {
        return Ok(vec![Value::Null]);
    }
    let kind = crd::kind_named(attempt.view, named.api_version(), named.kind())
        .ok_or_else(|| format!("failed to configure policy: the paramKind {} is not served", named.kind()))?;
    let namespace = match reference.namespace() {
        _ if !kind.namespaced => "",
        "" if attempt.namespace_name().is_empty() => {
            return Err("failed to configure binding: paramRef needs a namespace for a cluster-scoped object".into());
        }
        "" => attempt.namespace_name(),
        given => given,
    };
    let found: Vec<Value> = match reference.name() {
        "" => attempt
            .view
            .list(kind.id, namespace, None)
            .filter(|record| super::selects(&reference.selector().tree(), &record.header.labels))
            .map(|record| record.value())
            .collect(),
        name => Vec::from_iter(attempt.view.get(&Key::new(kind.id, namespace, name)).map(|record| record.value())),
    };
    match found.is_empty() && reference.parameter_not_found_action() == "Deny" {
        true => {
            Err("failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction"
                .into())
        }
        false => Ok(found),
    }
}

fn is_message(text: &str) -> bool {
    !text.is_empty() && text.len() <= 5 << 10 && !text.contains('\n')
}

/// (reason, message) of each validation that is false, or the error of one that cannot be evaluated.
fn violations<'a>(
    scope: &mut Scope,
    policy: ValidatingAdmissionPolicySpec<'a>,
) -> Vec<Result<(&'a str, String), String>> {
    match scope.meets_conditions(policy) {
        Ok(true) => {}
        other => return Vec::from_iter(other.err().map(Err)),
    }
    let violation = |validation: Validation<'a>| match scope.holds(validation) {
        Ok(true) => None,
        Err(why) => Some(Err(why)),
        Ok(false) => {
            let message =
                match (scope.evaluate(validation.message_expression().unwrap_or_default()), validation.message()) {
                    (Ok(Val::String(text)), _) if is_message(text.trim()) => text.trim().into(),
                    (_, "") => format!("failed expression: {}", validation.expression().trim()),
                    (_, message) => message.trim().into(),
                };
            Some(Ok((validation.reason(), message)))
        }
    };
    policy.validations().iter().filter_map(violation).collect()
}

pub(super) fn validate(attempt: &Attempt, object: &Value, warnings: &mut Vec<String>) -> Result<(), Stop> {
    // Describing a request copies its objects, so the policies for one version share the result.
    let mut seen = BTreeMap::new();
    for record in attempt.view.list(registry::ADMISSION_POLICY_BINDING, "", None) {
        let binding = record.parsed();
        let binding = ValidatingAdmissionPolicyBinding::of(&binding);
        let Some(compiled) = attempt
            .view
            .get(&Key::new(registry::ADMISSION_POLICY, "", binding.spec().policy_name()))
            .map(|policy| Compiled::of(policy))
        else {
            continue;
        };
        let policy = ValidatingAdmissionPolicy::of(&compiled.object).spec();
        let Some(served) = attempt.matched(policy.match_constraints(), "resourceRules", object) else { continue };
        if attempt.matched(binding.spec().match_resources(), "resourceRules", object).is_none() {
            continue;
        }
        let request = match seen.entry((served.group, served.version, served.kind.plural)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(RequestVariables::of(&attempt.described(object, &served)?)),
        };
        let mut scope = Scope::new(attempt, &compiled, request.clone());
        let evaluate = |params: Value| {
            scope.enter(policy, &params);
            violations(&mut scope, policy)
        };
        let results = parameters(attempt, policy, binding.spec().param_ref())
            .map_or_else(|why| vec![Err(why)], |all| all.into_iter().flat_map(evaluate).collect());
        let counted =
            results.into_iter().filter(|result| result.is_ok() || policy.failure_policy() != FailurePolicy::Ignore);
        let (names, actions) = (
            format!("ValidatingAdmissionPolicy '{}' with binding '{}'", binding.spec().policy_name(), record.key.name),
            binding.spec().validation_actions(),
        );
        for (reason, message) in counted.map(|result| result.unwrap_or_else(|why| ("", why))) {
            if actions.contains("Deny") {
                let (reason, code) = REASONS.into_iter().find(|(known, _)| *known == reason).unwrap_or(REASONS[0]);
                let why = format!("{names} denied request: {message}");
                let mut status =
                    Status { code, reason, ..Status::forbidden(served.kind, attempt.request.object_name(), &why) };
                status.causes.told("", why);
                return Err(status.into());
            }
            warnings.extend(actions.contains("Warn").then(|| format!("Validation failed for {names}: {message}")));
        }
    }
    Ok(())
}
