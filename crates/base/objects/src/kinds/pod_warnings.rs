//! Warnings about pods and pod templates that are valid, but probably do not do what their author expects.

use super::security::APP_ARMOR;
use super::unrunnable;
use crate::views::{Container, LabelSelector, Object, Pod, PodSpec};
use crate::{Quantity, Value, validate};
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
    let name = Object::of(object).name();
    (!name.is_empty() && !validate::is_dns_label(name)).then(|| {
        "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label \
         is recommended"
            .into()
    })
}

/// `base` is the path of the template, with a trailing dot; it is empty for a pod.
pub fn of_template(template: &Value, base: &str) -> Vec<String> {
    let (spec, mut warnings) = (Pod::of(template).spec(), Vec::new());
    annotations(Pod::of(template), &mut warnings);
    node_labels(spec, &mut warnings);
    warnings
        .extend(unrunnable::fields(Pod::of(template)).iter().map(|why| format!("{why} (the pod will stay Pending)")));
    for (path, context) in unrunnable::contexts(Pod::of(template)) {
        if context.member("windowsOptions").members().next().is_some() {
            warnings.push(format!("{path}.windowsOptions: has no effect; workers run Linux"));
        }
    }
    let secrets = || spec.image_pull_secrets().iter().map(|secret| secret.name());
    for (i, name) in repeated(secrets()) {
        warnings.push(format!("spec.imagePullSecrets[{i}].name: duplicate name {name:?}"));
    }
    for (i, ip) in repeated(spec.host_aliases().iter().map(|alias| alias.ip())) {
        warnings.push(format!("spec.hostAliases[{i}].ip: duplicate ip {ip:?}"));
    }
    for (i, _) in secrets().enumerate().filter(|(_, name)| name.is_empty()) {
        warnings.push(format!("spec.imagePullSecrets[{i}].name: invalid empty name \"\""));
    }
    let mut ports = BTreeSet::new();
    for (list, containers) in [("initContainers", spec.init_containers()), ("containers", spec.containers())] {
        for (i, one) in containers.iter().enumerate() {
            container(one, &format!("spec.{list}[{i}]"), &mut ports, &mut warnings);
        }
    }
    warnings.into_iter().map(|warning| format!("{base}{warning}")).collect()
}

/// The values that have occurred before, with their positions.
fn repeated<'a>(values: impl Iterator<Item = &'a str>) -> Vec<(usize, &'a str)> {
    let (mut seen, mut repeated) = (BTreeSet::new(), Vec::new());
    for (i, value) in values.enumerate() {
        if !seen.insert(value) {
            repeated.push((i, value));
        }
    }
    repeated
}

fn annotations(template: Pod, warnings: &mut Vec<String>) {
    for key in template.metadata().annotations().keys() {
        let why = match key {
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

fn node_labels(spec: PodSpec, warnings: &mut Vec<String>) {
    let mut label = |path: String, label: &str| {
        if let Some((_, new)) = DEPRECATED_LABELS.iter().find(|(old, _)| *old == label) {
            warnings.push(format!("{path}: {label} is deprecated, and workers do not set it; use {new:?} instead"));
        }
    };
    for key in spec.node_selector().keys() {
        label(format!("spec.nodeSelector[{key}]"), key);
    }
    let affinity = spec.affinity().node_affinity();
    let preferred = affinity.preferred().iter().map(|term| term.preference());
    for term in affinity.required().node_selector_terms().iter().chain(preferred) {
        for expression in term.match_expressions() {
            label("spec.affinity.nodeAffinity".into(), expression.key());
        }
    }
    let constraints = || spec.topology_spread_constraints().iter().enumerate();
    for (i, constraint) in constraints() {
        label(format!("spec.topologySpreadConstraints[{i}].topologyKey"), constraint.topology_key());
    }
    let mut selector = |path: String, selector: LabelSelector| {
        if !selector.is_set() {
            warnings.push(format!("{path}.labelSelector: a null labelSelector results in matching no pod"));
        }
    };
    for (i, constraint) in constraints() {
        selector(format!("spec.topologySpreadConstraints[{i}]"), constraint.label_selector());
    }
    for (family, terms) in [
        ("podAffinity", spec.affinity().pod_affinity()),
        ("podAntiAffinity", spec.affinity().pod_anti_affinity().cast()),
    ] {
        let path = |strength: &str, i: usize| {
            format!("spec.affinity.{family}.{strength}DuringSchedulingIgnoredDuringExecution[{i}]")
        };
        for (i, term) in terms.required().iter().enumerate() {
            selector(path("required", i), term.label_selector());
        }
        for (i, term) in terms.preferred().iter().enumerate() {
            selector(path("preferred", i), term.pod_affinity_term().label_selector());
        }
    }
}

fn container(container: Container, path: &str, ports: &mut BTreeSet<String>, warnings: &mut Vec<String>) {
    for (i, name) in repeated(container.env().iter().map(|variable| variable.name())) {
        // `PATH=$(PATH):/more` extends the earlier definition.
        if !container.env().get(i).unwrap_or_default().value().contains(&format!("$({name})")) {
            warnings.push(format!(
                "{path}.env[{i}]: hides previous definition of {name:?}, which may be dropped when using apply"
            ));
        }
    }
    for (list, amounts) in [("limits", container.resources().limits()), ("requests", container.resources().requests())]
    {
        for (resource, amount) in amounts.iter() {
            let amount = amount.tree();
            let is_fraction = amount.as_str().and_then(Quantity::parse).is_some_and(|amount| !amount.is_whole());
            let at = format!("{path}.resources.{list}[{resource}]");
            if ["memory", "ephemeral-storage"].contains(&resource) && is_fraction {
                warnings.push(format!("{at}: fractional byte value {amount} is invalid, must be an integer"));
            }
            if list == "limits" && resource.starts_with("hugepages-") {
                warnings.push(format!("{at}: is not enforced, and workers report no huge pages"));
            }
        }
    }
    for (i, port) in container.ports().iter().enumerate() {
        let protocol = if port.protocol().is_empty() { "TCP" } else { port.protocol() };
        if !ports.insert(format!("{protocol} {:?} {} {:?}", port.container_port(), port.host_ip(), port.host_port())) {
            warnings.push(format!("{path}.ports[{i}]: duplicate port definition"));
        }
    }
}
