//! MutatingAdmissionPolicy.
//!
//! Rules: kubernetes.io/docs/reference/access-authn-authz/mutating-admission-policy.

use super::expressions::{Compiled, RequestVariables, Scope};
use super::{Attempt, Operation, has_any, policies, webhooks};
use crate::managed::{self, Shape};
use crate::{Stop, conversion};
use expression::Budget;
use objects::kinds::mutating_policy::expression_field;
use objects::views::{
    FailurePolicy, Mutation, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding, ValidatingAdmissionPolicySpec,
};
use objects::{Key, Record, Served, Status, Value, ValueExt, registry};
use state::View;
use std::sync::Arc;

/// Each mutation converts the whole object. It is charged one unit for this many bytes of it.
const BYTES_PER_COST: usize = 10;

pub(super) fn are_configured(view: &View) -> bool {
    has_any(view, registry::MUTATING_POLICY_BINDING)
}

/// A policy with one of its bindings.
struct Bound {
    binding: Arc<Record>,
    compiled: Arc<Compiled>,
}

enum Failure {
    /// The policy's `failurePolicy` decides.
    Policy(String),
    Stop(Stop),
}

impl From<Stop> for Failure {
    fn from(stop: Stop) -> Failure {
        Failure::Stop(stop)
    }
}

fn patch(
    attempt: &Attempt,
    served: &Served,
    mutation: Mutation,
    result: &Value,
    object: &mut Value,
) -> Result<(), String> {
    if mutation.patch_type() != "JSONPatch" {
        if !result.is_object() {
            return Err("the result must be an Object".into());
        }
        let definition = conversion::definition(served.kind, attempt.view).map_err(|status| status.message)?;
        let version = definition.as_ref().and_then(|definition| definition.version(served.version));
        let shape = version.map_or_else(|| Shape::built_in(served.schema), |version| Shape::Custom(version.schema()));
        *object = managed::merged(shape, object, result)?;
        return Ok(());
    }
    apply_operations(object, result)
}

/// All operations share the limits of one patch. A test that fails leaves the object unchanged, and is not an error.
fn apply_operations(object: &mut Value, operations: &Value) -> Result<(), String> {
    if !operations.is_array() {
        return Err("the result must be a list of JSONPatch".into());
    }
    let mut patched = object.clone();
    match objects::patch::json_patch(&mut patched, operations) {
        Ok(()) => *object = patched,
        Err(objects::patch::Error::TestFailed(_)) => {}
        Err(error) => return Err(error.to_string()),
    }
    Ok(())
}

/// The object after one mutation, whose expression returned `result`.
fn mutated(
    attempt: &Attempt,
    served: &Served,
    mutation: &Value,
    result: &Value,
    object: &Value,
) -> Result<Value, Failure> {
    let mut changed = object.clone();
    let change = |object: &mut Value| patch(attempt, served, Mutation::of(mutation), result, object);
    let unknown = webhooks::apply_change(attempt, served, &mut changed, change)?.map_err(Failure::Policy)?;
    match unknown.first() {
        Some(path) => Err(Failure::Policy(format!("the mutation sets the unknown field {path:?}"))),
        None => Ok(changed),
    }
}

impl Bound {
    fn policy(&self) -> ValidatingAdmissionPolicySpec<'_> {
        ValidatingAdmissionPolicy::of(&self.compiled.object).spec()
    }

    fn ignores_failures(&self) -> bool {
        self.policy().failure_policy() == FailurePolicy::Ignore
    }

    /// Each mutation sees the result of the one before. A failure that is ignored skips only its own mutation.
    fn mutate_with(
        &self,
        attempt: &Attempt,
        served: &Served,
        parameters: &Value,
        object: &mut Value,
        budget: &mut Budget,
    ) -> Result<(), Failure> {
        for (i, mutation) in self.policy().mutations().iter().enumerate() {
            let left = budget.0.checked_sub((object.to_string().len() / BYTES_PER_COST) as u64);
            budget.0 = left.ok_or_else(|| Failure::Policy("the cost budget of the request is used up".into()))?;
            let mut scope =
                Scope::new(attempt, &self.compiled, RequestVariables::of(&attempt.described(object, served)?));
            scope.budget.0 = budget.0;
            scope.enter(self.policy(), parameters);
            let applies = if i == 0 { scope.meets_conditions(self.policy()) } else { Ok(true) };
            let result =
                (applies == Ok(true)).then(|| scope.evaluate(mutation.tree().text(expression_field(&mutation.tree()))));
            budget.0 = scope.budget.0;
            let Some(result) = result else { return applies.map(drop).map_err(Failure::Policy) };
            let result = result
                .map_err(|error| error.to_string())
                .and_then(|result| expression::to_json(&result).ok_or_else(|| "the result is not JSON".into()));
            let changed = result
                .map_err(Failure::Policy)
                .and_then(|result| mutated(attempt, served, &mutation.tree(), &result, object));
            match changed {
                Ok(changed) => *object = changed,
                Err(Failure::Policy(_)) if self.ignores_failures() => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    fn mutate(&self, attempt: &Attempt, object: &mut Value, budget: &mut Budget) -> Result<(), Stop> {
        let (binding, constraints) = (self.binding.parsed(), self.policy().match_constraints());
        let is_bound = !constraints.resource_rules().is_empty()
            && attempt
                .matched(
                    ValidatingAdmissionPolicyBinding::of(&binding).spec().match_resources(),
                    "resourceRules",
                    object,
                )
                .is_some();
        let (true, Some(served)) = (is_bound, attempt.matched(constraints, "resourceRules", object)) else {
            return Ok(());
        };
        let parameters = policies::parameters(
            attempt,
            self.policy(),
            ValidatingAdmissionPolicyBinding::of(&binding).spec().param_ref(),
        )
        .map_err(Failure::Policy);
        let outcome = parameters.and_then(|all| {
            all.iter().try_for_each(|parameters| self.mutate_with(attempt, &served, parameters, object, budget))
        });
        match outcome {
            Ok(()) => {}
            Err(Failure::Stop(stop)) => return Err(stop),
            Err(Failure::Policy(_)) if self.ignores_failures() => {}
            Err(Failure::Policy(why)) => {
                let (policy, binding) =
                    (ValidatingAdmissionPolicyBinding::of(&binding).spec().policy_name(), &self.binding.key.name);
                let why = format!("policy '{policy}' with binding '{binding}' denied request: {why}");
                let mut status = Status::forbidden(served.kind, attempt.request.object_name(), &why);
                // kubectl prints only the causes of an invalid object.
                status.causes.told("", why);
                return Err(Status { code: 422, reason: "Invalid", ..status }.into());
            }
        }
        Ok(())
    }
}

/// Applies the policies. Returns the step that repeats those with `reinvocationPolicy: IfNeeded`, for after the webhooks.
pub(super) fn mutate<'a>(
    attempt: &'a Attempt<'a>,
    object: &mut Value,
) -> Result<impl FnOnce(&mut Value) -> Result<(), Stop> + use<'a>, Stop> {
    let (mut budget, mut repeatable) = (Budget::default(), Vec::new());
    let applies = are_configured(attempt.view) && [Operation::Create, Operation::Update].contains(&attempt.operation);
    for binding in attempt.view.list(registry::MUTATING_POLICY_BINDING, "", None).take_while(|_| applies) {
        let key = Key::new(
            registry::MUTATING_POLICY,
            "",
            ValidatingAdmissionPolicyBinding::of(&binding.parsed()).spec().policy_name(),
        );
        let Some(policy) = attempt.view.get(&key) else { continue };
        let bound = Bound { binding: binding.clone(), compiled: Compiled::of(policy) };
        bound.mutate(attempt, object, &mut budget)?;
        if bound.policy().reinvocation_policy() == "IfNeeded" {
            repeatable.push((bound, object.clone()));
        }
    }
    Ok(move |object: &mut Value| {
        for (bound, result) in repeatable {
            if result != *object {
                bound.mutate(attempt, object, &mut budget)?;
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn the_copies_of_a_mutation_share_one_budget() {
        let copies = (0..400).map(|i| json!({"op": "copy", "from": "/a", "path": format!("/k{i}")})).collect();
        let error = apply_operations(&mut json!({"a": "x".repeat(100_000)}), &copies).unwrap_err();
        assert!(error.contains("the patch copies more than"), "{error}");
    }
}
