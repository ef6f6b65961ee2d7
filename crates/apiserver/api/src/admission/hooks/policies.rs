//! ValidatingAdmissionPolicy.
//!
//! Rules: kubernetes.io/docs/reference/access-authn-authz/validating-admission-policy.

use super::Attempt;
use super::expressions::{Compiled, Scope};
use crate::Stop;
use expression::Val;
use objects::{Key, Status, Value, ValueExt, registry};

const REASONS: [(&str, u16); 4] =
    [("Invalid", 422), ("Forbidden", 403), ("RequestEntityTooLarge", 413), ("Unauthorized", 401)];

/// The policy is evaluated once for each of these.
pub(super) fn parameters(attempt: &Attempt, policy: &Value, reference: &Value) -> Result<Vec<Value>, String> {
    let named = policy.at("paramKind");
    if named.is_null() || reference.is_null() {
        return Ok(vec![Value::Null]);
    }
    let kind = custom::kind_named(attempt.view, named.text("apiVersion"), named.text("kind"))
        .ok_or_else(|| format!("failed to configure policy: the paramKind {} is not served", named.text("kind")))?;
    let namespace = match reference.text("namespace") {
        _ if !kind.namespaced => "",
        "" if attempt.request.namespace.is_empty() => {
            return Err("failed to configure binding: paramRef needs a namespace for a cluster-scoped object".into());
        }
        "" => &attempt.request.namespace,
        given => given,
    };
    let found: Vec<Value> = match reference.text("name") {
        "" => attempt
            .view
            .list(kind.id, namespace, None)
            .filter(|record| super::selects(reference.at("selector"), &record.header.labels))
            .map(|record| record.value())
            .collect(),
        name => Vec::from_iter(attempt.view.get(&Key::new(kind.id, namespace, name)).map(|record| record.value())),
    };
    match found.is_empty() && reference.text("parameterNotFoundAction") == "Deny" {
        true => {
            Err("failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction"
                .into())
        }
        false => Ok(found),
    }
}

/// (reason, message) of each validation that is false, or the error of one that cannot be evaluated.
fn violations<'a>(scope: &mut Scope, policy: &'a Value) -> Vec<Result<(&'a str, String), String>> {
    match scope.meets_conditions(policy) {
        Ok(true) => {}
        other => return Vec::from_iter(other.err().map(Err)),
    }
    let violation = |validation: &'a Value| match scope.holds(validation) {
        Ok(true) => None,
        Err(why) => Some(Err(why)),
        Ok(false) => {
            let message = match (scope.evaluate(validation.text("messageExpression")), validation.text("message")) {
                (Ok(Val::String(text)), _) if !text.trim().is_empty() && text.len() <= 5 << 10 => text.to_string(),
                (_, "") => format!("failed expression: {}", validation.text("expression").trim()),
                (_, message) => message.into(),
            };
            Some(Ok((validation.text("reason"), message)))
        }
    };
    policy.items("validations").iter().filter_map(violation).collect()
}

pub(super) fn validate(attempt: &Attempt, object: &Value, warnings: &mut Vec<String>) -> Result<(), Stop> {
    for record in attempt.view.list(registry::ADMISSION_POLICY_BINDING, "", None) {
        let binding = record.parsed();
        let Some(compiled) = attempt
            .view
            .get(&Key::new(registry::ADMISSION_POLICY, "", binding.text("spec.policyName")))
            .map(|policy| Compiled::of(policy))
        else {
            continue;
        };
        let policy = compiled.object.at("spec");
        let matched = attempt.matched(policy.at("matchConstraints"), "resourceRules", object);
        let Some(served) =
            matched.filter(|_| attempt.matched(binding.at("spec.matchResources"), "resourceRules", object).is_some())
        else {
            continue;
        };
        let mut scope = Scope::new(attempt, &compiled, &attempt.described(object, &served)?);
        let evaluate = |params: Value| {
            scope.enter(policy, &params);
            violations(&mut scope, policy)
        };
        let results = parameters(attempt, policy, binding.at("spec.paramRef"))
            .map_or_else(|why| vec![Err(why)], |all| all.into_iter().flat_map(evaluate).collect());
        let counted = results.into_iter().filter(|result| result.is_ok() || policy.text("failurePolicy") != "Ignore");
        let (names, actions) = (
            format!(
                "ValidatingAdmissionPolicy '{}' with binding '{}'",
                binding.text("spec.policyName"),
                record.key.name
            ),
            binding.items("spec.validationActions"),
        );
        for (reason, message) in counted.map(|result| result.unwrap_or_else(|why| ("", why))) {
            if actions.contains(&"Deny".into()) {
                let (reason, code) = REASONS.into_iter().find(|(known, _)| *known == reason).unwrap_or(REASONS[0]);
                let why = format!("{names} denied request: {message}");
                let mut status =
                    Status { code, reason, ..Status::forbidden(served.kind, attempt.request.object_name(), &why) };
                status.causes.told("", why);
                return Err(status.into());
            }
            warnings
                .extend(actions.contains(&"Warn".into()).then(|| format!("Validation failed for {names}: {message}")));
        }
    }
    Ok(())
}
