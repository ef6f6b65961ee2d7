//! A container's own `restartPolicy` and its `restartPolicyRules`: their validation and their meaning.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle, "Individual container restart policy and rules".

use crate::FieldErrors;
use crate::views::{Container, ContainerRestartRule, PodSpec};

const POLICIES: [&str; 3] = ["Always", "Never", "OnFailure"];
const RESTART: &str = "Restart";
const RESTART_ALL: &str = "RestartAllContainers";
const RULES_MAX: usize = 20;
const CODES_MAX: usize = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Restart,
    RestartAll,
}

fn action(rule: ContainerRestartRule) -> Action {
    if rule.action() == RESTART_ALL { Action::RestartAll } else { Action::Restart }
}

/// The action of the first rule that matches an exit code.
pub fn action_for(container: Container, code: i64) -> Option<Action> {
    let matches = |rule: &ContainerRestartRule| {
        let is_listed = rule.exit_codes().values().iter().any(|value| value == Some(code));
        is_listed == (rule.exit_codes().operator() == "In")
    };
    container.restart_policy_rules().iter().find(matches).map(action)
}

pub fn can_restart_all(spec: PodSpec) -> bool {
    spec.all_containers().flat_map(Container::restart_policy_rules).any(|rule| action(rule) == Action::RestartAll)
}

/// Whether any container, other than a plain sidecar, deviates from the pod's restart policy.
pub fn are_used(spec: PodSpec) -> bool {
    let has_policy = |container: Container| !container.restart_policy().as_str().is_empty();
    spec.containers().iter().any(has_policy)
        || spec.init_containers().iter().any(|init| has_policy(init) && !init.is_sidecar())
        || spec.all_containers().any(|container| !container.restart_policy_rules().is_empty())
}

pub(super) fn validate(container: Container, path: &str, errors: &mut FieldErrors) {
    let policy = container.member("restartPolicy");
    let rules = container.restart_policy_rules();
    match policy.as_str() {
        Some(name) if POLICIES.contains(&name) => {}
        Some(_) => errors.unsupported(format!("{path}.restartPolicy"), &policy.to_value(), &POLICIES),
        None if rules.is_empty() => {}
        None => {
            errors.required(format!("{path}.restartPolicy"), "must specify restartPolicy when restart rules are used")
        }
    }
    if rules.len() > RULES_MAX {
        errors.too_many(format!("{path}.restartPolicyRules"), rules.len(), RULES_MAX);
    }
    for (i, rule) in rules.iter().enumerate() {
        validate_rule(rule, &format!("{path}.restartPolicyRules[{i}]"), errors);
    }
}

fn validate_rule(rule: ContainerRestartRule, path: &str, errors: &mut FieldErrors) {
    if ![RESTART, RESTART_ALL].contains(&rule.action()) {
        errors.unsupported(format!("{path}.action"), &rule.action().into(), &[RESTART, RESTART_ALL]);
    }
    let codes = rule.exit_codes();
    if !codes.is_set() {
        return errors.required(format!("{path}.exitCodes"), "must be specified");
    }
    if !["In", "NotIn"].contains(&codes.operator()) {
        errors.unsupported(format!("{path}.exitCodes.operator"), &codes.operator().into(), &["In", "NotIn"]);
    }
    if codes.values().len() > CODES_MAX {
        errors.too_many(format!("{path}.exitCodes.values"), codes.values().len(), CODES_MAX);
    }
}
