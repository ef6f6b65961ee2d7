//! The CEL expressions of webhook configurations and policies.

use super::Attempt;
use authz::{Attributes, Identity, Verdict};
use expression::{Budget, Error, Expression, Type, Val};
use objects::views::{EnvVar, ValidatingAdmissionPolicy, ValidatingAdmissionPolicySpec, Validation};
use objects::{FieldErrors, Kind, Record, Value, ValueExt, registry};
use std::collections::BTreeMap;
use std::sync::Arc;

const EXPRESSIONS_MAX: usize = 1_000;
/// A variable's error includes that of each variable that it uses.
const CAUSE_CHARS_MAX: usize = 1_000;
/// The first four are those of a webhook's match conditions. `params` needs a `paramKind`.
const VARIABLES: [&str; 7] = ["object", "oldObject", "request", "authorizer", "namespaceObject", "variables", "params"];

const N_REQUEST_VARIABLES: usize = 4;

/// A stored configuration with its expressions, by their source.
pub(super) struct Compiled {
    pub(super) object: Value,
    expressions: BTreeMap<String, Result<Expression, String>>,
}

/// (path, source) of every expression.
fn sources(object: &Value) -> Vec<(String, &str)> {
    let webhooks = object.items("webhooks").iter().enumerate().map(|(i, webhook)| (format!("webhooks[{i}]"), webhook));
    let mut found = Vec::new();
    for (base, holder) in webhooks.chain([("spec".into(), object.at("spec"))]) {
        for list in ["matchConditions", "variables", "validations"] {
            for (i, item) in holder.items(list).iter().enumerate() {
                found.push((format!("{base}.{list}[{i}].expression"), Validation::of(item).expression()));
                found.extend(
                    Validation::of(item)
                        .message_expression()
                        .map(|source| (format!("{base}.{list}[{i}].messageExpression"), source)),
                );
            }
        }
    }
    for (i, mutation) in object.items("spec.mutations").iter().enumerate() {
        let field = objects::kinds::mutating_policy::expression_field(mutation);
        found.push((format!("spec.mutations[{i}].{field}"), mutation.text(field)));
    }
    found
}

fn compile(object: ValidatingAdmissionPolicy, source: &str) -> Result<Expression, String> {
    let n_declared = if !object.spec().is_set() { 4 } else { 6 + usize::from(object.spec().param_kind().is_object()) };
    let types: &[&str] = if !object.spec().mutations().is_set() { &[] } else { &["Object", "JSONPatch"] };
    Expression::compile(source, &[&VARIABLES[..n_declared], types].concat())
}

/// The `variables` of a policy.
struct VariableNames<'a>(&'a [Value]);

impl expression::Fields for VariableNames<'_> {
    fn type_of(&self, name: &str) -> Option<Type<'_>> {
        self.0.iter().any(|variable| EnvVar::of(variable).name() == name).then_some(Type::Dyn)
    }
}

pub(crate) fn check_expressions(kind: &Kind, object: &Value, errors: &mut FieldErrors) {
    if ![
        registry::MUTATING_WEBHOOKS,
        registry::VALIDATING_WEBHOOKS,
        registry::ADMISSION_POLICY,
        registry::MUTATING_POLICY,
    ]
    .contains(&kind.id)
    {
        return;
    }
    let sources = sources(object);
    if sources.len() > EXPRESSIONS_MAX {
        return errors.too_many(&sources[EXPRESSIONS_MAX].0, sources.len(), EXPRESSIONS_MAX);
    }
    for (path, source) in sources {
        let expected = match path.rsplit(['.', '[']).nth(2) {
            _ if path.ends_with(".messageExpression") => Type::String,
            Some("matchConditions" | "validations") => Type::Bool,
            _ => Type::Dyn,
        };
        let names = VariableNames(object.items("spec.variables"));
        compile(ValidatingAdmissionPolicy::of(object), source)
            .and_then(|compiled| compiled.check_types(&[("variables", Type::Object(&names))], &expected))
            .err()
            .inspect(|why| errors.invalid(path, &source.into(), &format!("compilation failed: {why}")));
    }
}

impl Compiled {
    pub(super) fn of(record: &Record) -> Arc<Compiled> {
        record.derived(|| {
            let object = record.value();
            Compiled {
                expressions: sources(&object)
                    .into_iter()
                    .map(|(_, source)| (source.into(), compile(ValidatingAdmissionPolicy::of(&object), source)))
                    .collect(),
                object,
            }
        })
    }
}

/// What expressions see of an attempt.
pub(super) struct Scope<'a> {
    attempt: &'a Attempt<'a>,
    compiled: &'a Compiled,
    pub(super) variables: Vec<(&'static str, Val)>,
    /// The errors of the policy's variables, by name.
    failures: BTreeMap<String, Error>,
    pub(super) budget: Budget,
}

fn is_allowed(attempt: &Attempt, check: &Value) -> bool {
    let account = check
        .text("serviceAccount")
        .split_once(':')
        .map(|(namespace, name)| Identity::service_account(namespace, name));
    let resource = [check.text("resource"), check.text("subresource")].join("/").trim_end_matches('/').into();
    let attributes = Attributes {
        verb: check.text("check"),
        group: check.text("group"),
        resource,
        namespace: check.text("namespace"),
        name: check.text("name"),
        path: check.text("path"),
    };
    matches!(
        authz::authorize(attempt.view, account.as_ref().unwrap_or(&attempt.request.identity), &attributes),
        Verdict::Yes(_)
    )
}

/// The variables that describe a request. A copy shares their contents.
#[derive(Clone)]
pub(super) struct RequestVariables([(&'static str, Val); N_REQUEST_VARIABLES]);

impl RequestVariables {
    pub(super) fn of(described: &Value) -> RequestVariables {
        let parts = [
            ("group", "resource.group"),
            ("resource", "resource.resource"),
            ("subresource", "subResource"),
            ("namespace", "namespace"),
            ("name", "name"),
        ];
        let own_resource = expression::authorizer(parts.map(|(part, path)| (part, described.text(path))));
        let rest = described
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(name, _)| !["object", "oldObject"].contains(&name.as_str()));
        RequestVariables([
            ("object", expression::from_json(described.at("object"))),
            ("oldObject", expression::from_json(described.at("oldObject"))),
            ("request", expression::map(rest.map(|(name, value)| (name.as_str(), expression::from_json(value))))),
            ("authorizer", expression::with_entry(expression::authorizer([]), "requestResource", own_resource)),
        ])
    }
}

impl<'a> Scope<'a> {
    pub(super) fn new(attempt: &'a Attempt<'a>, compiled: &'a Compiled, request: RequestVariables) -> Scope<'a> {
        Scope { attempt, compiled, variables: request.0.into(), failures: BTreeMap::new(), budget: Budget::default() }
    }

    /// Adds what a policy sees besides the request: the namespace, its parameters and its variables.
    pub(super) fn enter(&mut self, policy: ValidatingAdmissionPolicySpec, parameters: &Value) {
        let namespace =
            self.attempt.namespace().map_or(Val::Null, |namespace| expression::from_json(&namespace.parsed()));
        self.variables.truncate(N_REQUEST_VARIABLES);
        self.variables.extend([("namespaceObject", namespace), ("params", expression::from_json(parameters))]);
        self.failures.clear();
        let mut defined = expression::map([]);
        for variable in policy.variables() {
            self.variables.push(("variables", defined.clone()));
            let value = self.evaluate(variable.expression());
            self.variables.pop();
            // A variable that fails is an error only for the expressions that use it.
            match value {
                Ok(value) => defined = expression::with_entry(defined, variable.name(), value),
                Err(error) => drop(self.failures.insert(variable.name().into(), error)),
            }
        }
        self.variables.push(("variables", defined));
    }

    pub(super) fn evaluate(&mut self, source: &str) -> Result<Val, Error> {
        let unknown = Err("the expression is missing".to_string());
        let compiled = self
            .compiled
            .expressions
            .get(source)
            .unwrap_or(&unknown)
            .as_ref()
            .map_err(|why| Error::Failed(why.clone()))?;
        let absent = |variable: &str, field: &str| match variable {
            "variables" => {
                let cause = self.failures.get(field)?;
                Some(Err(Error::Failed(format!("variable {field:?} failed: {:.CAUSE_CHARS_MAX$}", cause.to_string()))))
            }
            // Kubernetes fails here. Stored policies of earlier releases compare these fields without testing for them.
            "request" => super::review::OMITTED_IF_EMPTY.contains(&field).then(|| Ok("".into())),
            _ => None,
        };
        compiled.evaluate_in_policy(
            &self.variables,
            &|check| is_allowed(self.attempt, check),
            &absent,
            &mut self.budget,
        )
    }

    pub(super) fn holds(&mut self, item: Validation) -> Result<bool, String> {
        match self.evaluate(item.expression()) {
            Ok(Val::Bool(holds)) => Ok(holds),
            other => Err(format!(
                "expression '{}' resulted in error: {}",
                item.expression(),
                other.err().map_or("the result is not a bool".into(), |error| error.to_string())
            )),
        }
    }

    /// A condition that is false decides, even if another one fails.
    pub(super) fn meets_conditions(&mut self, holder: ValidatingAdmissionPolicySpec) -> Result<bool, String> {
        let results: Vec<_> = holder.match_conditions().iter().map(|condition| self.holds(condition.cast())).collect();
        if results.contains(&Ok(false)) {
            Ok(false)
        } else {
            results.into_iter().find(Result::is_err).unwrap_or(Ok(true))
        }
    }
}
