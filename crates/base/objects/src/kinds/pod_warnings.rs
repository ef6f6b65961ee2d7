//! Warnings about pods and pod templates that are valid, but probably do not do what their author expects.

use super::security::APP_ARMOR;
use super::unrunnable;
use crate::views::Pod;
use crate::{Quantity, Value, ValueExt, validate};
use std::collections::BTreeSet;

/// Deprecated node labels, with their replacements.
const DEPRECATED_LABELS: [(&str, &str); 5] = [
    ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
    ("beta.kubernetes.io/os", "kubernetes.io/os"),
    ("beta.kubernetes.io/instance-type", "node.kubernetes.io/instance-type"),
    ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
    ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
];

pub fn of_pod(pod: &Value) -> Vec<String> {
    let mut warnings = of_template(pod, "");
    warnings.extend(of_name(pod));
    warnings
}

/// The name of a pod, or of an object after which pods are named, should be a valid host name.
pub fn of_name(object: &Value) -> Option<String> {
    let name = object.text("metadata.name");
    (!name.is_empty() && !validate::is_dns_label(name)).then(|| {
        "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label \
         is recommended"
            .into()
    })
}

/// `base` is the path of the template, with a trailing dot; it is empty for a pod.
pub fn of_template(template: &Value, base: &str) -> Vec<String> {
    let (spec, mut warnings) = (template.at("spec"), Vec::new());
    annotations(template, &mut warnings);
    node_labels(spec, &mut warnings);
    warnings
        .extend(unrunnable::fields(Pod::of(template)).iter().map(|why| format!("{why} (the pod will stay Pending)")));
    for (path, context) in unrunnable::contexts(Pod::of(template)) {
        let context = context.tree();
        if context.at("windowsOptions").as_object().is_some_and(|options| !options.is_empty()) {
            warnings.push(format!("{path}.windowsOptions: has no effect; workers run Linux"));
        }
    }
    for (list, key) in [("imagePullSecrets", "name"), ("hostAliases", "ip")] {
        for (i, value) in repeated(spec.items(list), key) {
            warnings.push(format!("spec.{list}[{i}].{key}: duplicate {key} {value:?}"));
        }
    }
    for (i, _) in spec.items("imagePullSecrets").iter().enumerate().filter(|(_, one)| one.text("name").is_empty()) {
        warnings.push(format!("spec.imagePullSecrets[{i}].name: invalid empty name \"\""));
    }
    let mut ports = BTreeSet::new();
    for list in ["initContainers", "containers"] {
        for (i, one) in spec.items(list).iter().enumerate() {
            container(one, &format!("spec.{list}[{i}]"), &mut ports, &mut warnings);
        }
    }
    warnings.into_iter().map(|warning| format!("{base}{warning}")).collect()
}

/// The items whose `key` an earlier item has too.
fn repeated<'a>(items: &'a [Value], key: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
    let mut seen = BTreeSet::new();
    items.iter().map(|item| item.text(key)).enumerate().filter(move |(_, value)| !seen.insert(*value))
}

fn annotations(template: &Value, warnings: &mut Vec<String>) {
    for (key, _) in template.at("metadata.annotations").as_object().into_iter().flatten() {
        let why = match key.as_str() {
            "kubernetes.io/ingress-bandwidth" | "kubernetes.io/egress-bandwidth" => {
                "has no effect; traffic is not shaped"
            }
            "kubernetes.io/config.mirror" => "has no effect; static pods are not supported",
            "scheduler.alpha.kubernetes.io/critical-pod" => {
                "non-functional in v1.16+; use the \"priorityClassName\" field instead"
            }
            key if key.contains("seccomp.security.alpha.kubernetes.io/") => {
                "non-functional in v1.27+; use the \"seccompProfile\" field instead"
            }
            key if key.starts_with(APP_ARMOR) => "deprecated since v1.30; use the \"appArmorProfile\" field instead",
            _ => continue,
        };
        warnings.push(format!("metadata.annotations[{key}]: {why}"));
    }
}

fn node_labels(spec: &Value, warnings: &mut Vec<String>) {
    let mut label = |path: String, label: &str| {
        if let Some((_, new)) = DEPRECATED_LABELS.iter().find(|(old, _)| *old == label) {
            warnings.push(format!("{path}: {label} is deprecated, and workers do not set it; use {new:?} instead"));
        }
    };
    for (key, _) in spec.at("nodeSelector").as_object().into_iter().flatten() {
        label(format!("spec.nodeSelector[{key}]"), key);
    }
    let affinity = spec.at("affinity.nodeAffinity");
    let required = affinity.items("requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms").iter();
    let preferred = affinity.items("preferredDuringSchedulingIgnoredDuringExecution").iter();
    for term in required.chain(preferred.map(|term| term.at("preference"))) {
        for expression in term.items("matchExpressions") {
            label("spec.affinity.nodeAffinity".into(), expression.text("key"));
        }
    }
    let constraints = || spec.items("topologySpreadConstraints").iter().enumerate();
    for (i, constraint) in constraints() {
        label(format!("spec.topologySpreadConstraints[{i}].topologyKey"), constraint.text("topologyKey"));
    }
    let mut selector = |path: String, term: &Value| {
        if term.at("labelSelector").is_null() {
            warnings.push(format!("{path}.labelSelector: a null labelSelector results in matching no pod"));
        }
    };
    constraints().for_each(|(i, constraint)| selector(format!("spec.topologySpreadConstraints[{i}]"), constraint));
    for family in ["podAffinity", "podAntiAffinity"] {
        for strength in ["required", "preferred"] {
            let path = format!("affinity.{family}.{strength}DuringSchedulingIgnoredDuringExecution");
            for (i, term) in spec.items(&path).iter().enumerate() {
                selector(format!("spec.{path}[{i}]"), term.get("podAffinityTerm").unwrap_or(term));
            }
        }
    }
}

fn container(container: &Value, path: &str, ports: &mut BTreeSet<String>, warnings: &mut Vec<String>) {
    for (i, name) in repeated(container.items("env"), "name") {
        // `PATH=$(PATH):/more` extends the earlier definition.
        if !container.items("env")[i].text("value").contains(&format!("$({name})")) {
            warnings.push(format!(
                "{path}.env[{i}]: hides previous definition of {name:?}, which may be dropped when using apply"
            ));
        }
    }
    for list in ["limits", "requests"] {
        for (resource, amount) in container.at("resources").at(list).as_object().into_iter().flatten() {
            let is_fraction = amount.as_str().and_then(Quantity::parse).is_some_and(|amount| !amount.is_whole());
            let at = format!("{path}.resources.{list}[{resource}]");
            if ["memory", "ephemeral-storage"].contains(&resource.as_str()) && is_fraction {
                warnings.push(format!("{at}: fractional byte value {amount} is invalid, must be an integer"));
            }
            if list == "limits" && resource.starts_with("hugepages-") {
                warnings.push(format!("{at}: is not enforced, and workers report no huge pages"));
            }
        }
    }
    for (i, port) in container.items("ports").iter().enumerate() {
        let protocol = port.at("protocol").as_str().unwrap_or("TCP");
        if !ports.insert(format!(
            "{protocol} {} {} {}",
            port.at("containerPort"),
            port.at("hostIP"),
            port.at("hostPort")
        )) {
            warnings.push(format!("{path}.ports[{i}]: duplicate port definition"));
        }
    }
}
