//! Validation of a Job's pod failure policy and success policy.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/controllers/job#pod-failure-policy.

use crate::indexes::Indexes;
use crate::{FieldErrors, Value, ValueExt, validate};

const RULES_MAX: usize = 20;

pub(super) fn validate(spec: &Value, base: &str, errors: &mut FieldErrors) {
    for policy in ["podFailurePolicy", "successPolicy"] {
        let (path, rules) = (format!("{base}.{policy}.rules"), spec.at(policy).items("rules"));
        if rules.len() > RULES_MAX {
            errors.too_many(&path, rules.len(), RULES_MAX);
        }
        if policy == "successPolicy" && rules.is_empty() && !spec.at(policy).is_null() {
            errors.required(&path, "at least one rule must be specified");
        }
        let rule = if policy == "successPolicy" { success_rule } else { failure_rule };
        rules.iter().enumerate().for_each(|(i, one)| rule(spec, one, &format!("{path}[{i}]"), errors));
    }
}

fn failure_rule(spec: &Value, rule: &Value, path: &str, errors: &mut FieldErrors) {
    match rule.text("action") {
        "" => errors.required(format!("{path}.action"), ""),
        "FailIndex" if spec.at("backoffLimitPerIndex").is_null() => {
            errors.invalid(format!("{path}.action"), rule.at("action"), "requires backoffLimitPerIndex to be set");
        }
        _ => validate::one_of(rule, path, "action", &["Count", "FailIndex", "FailJob", "Ignore"], errors),
    }
    let (codes, patterns) = (rule.at("onExitCodes"), rule.items("onPodConditions"));
    if codes.is_null() == patterns.is_empty() {
        errors.invalid(path, rule, "exactly one of onExitCodes and onPodConditions must be specified");
    }
    for (i, pattern) in patterns.iter().enumerate() {
        let at = format!("{path}.onPodConditions[{i}]");
        validate::qualified_name(pattern.text("type"), &format!("{at}.type"), errors);
        validate::one_of(pattern, &at, "status", &["True", "False", "Unknown"], errors);
    }
    if codes.is_null() {
        return;
    }
    let at = format!("{path}.onExitCodes");
    if !["In", "NotIn"].contains(&codes.text("operator")) {
        errors.unsupported(format!("{at}.operator"), codes.at("operator"), &["In", "NotIn"]);
    }
    let values: Vec<i64> = codes.items("values").iter().filter_map(Value::as_i64).collect();
    if values.is_empty()
        || !values.is_sorted_by(|a, b| a < b)
        || (codes.text("operator") == "In" && values.contains(&0))
    {
        errors.invalid(
            format!("{at}.values"),
            codes.at("values"),
            "must be one or more exit codes in increasing order, without 0 for the In operator",
        );
    }
    let mut containers =
        ["containers", "initContainers"].into_iter().flat_map(|list| spec.at("template.spec").items(list));
    let name = codes.at("containerName");
    if !name.is_null() && !containers.any(|container| container.at("name") == name) {
        errors.invalid(
            format!("{at}.containerName"),
            name,
            "must be one of the container or initContainer names in the pod template",
        );
    }
}

fn success_rule(spec: &Value, rule: &Value, path: &str, errors: &mut FieldErrors) {
    if rule.at("succeededCount").is_null() && rule.at("succeededIndexes").is_null() {
        errors.required(path, "at least one of succeededCount or succeededIndexes must be specified");
    }
    let mut most = spec.at("completions").as_i64().unwrap_or(1);
    if let Some(text) = rule.at("succeededIndexes").as_str() {
        match Indexes::parse(text).filter(|indexes| indexes.below(most) == *indexes) {
            Some(indexes) => most = indexes.count(),
            None => {
                let why = "must be increasing indexes and ranges below spec.completions, such as \"0,2-4\"";
                errors.invalid(format!("{path}.succeededIndexes"), rule.at("succeededIndexes"), why);
            }
        }
    }
    validate::in_range(rule, path, "succeededCount", (0, most), errors);
}
