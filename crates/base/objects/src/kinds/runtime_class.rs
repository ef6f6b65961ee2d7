//! RuntimeClass: names a handler of the container runtime, with the overhead and the nodes of its pods.
//!
//! Rules: kubernetes.io/docs/concepts/containers/runtime-class.

use super::{age, require};
use crate::needs::amounts;
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::{FieldErrors, Value, ValueExt, json, schema, validate};

pub const KIND: Kind = Kind {
    id: registry::RUNTIME_CLASS,
    group: "node.k8s.io",
    kind: "RuntimeClass",
    plural: "runtimeclasses",
    singular: "runtimeclass",
    schema: "io.k8s.api.node.v1.RuntimeClass",
    define: schema::define::<k8s_openapi::api::node::v1::RuntimeClass>,
    namespaced: false,
    columns: &[column("Handler", TEXT), column("Age", TEXT)],
    row: |class, now| vec![class.at("handler").clone(), age(class, now)],
    validate: validate_class,
    validate_update: |new, old, errors| validate::immutable(new, old, "handler", errors),
    since: 2,
    ..BASE
};

fn validate_class(class: &Value, errors: &mut FieldErrors) {
    require(class, "", &["handler"], errors);
    validate::dns_label(class.at("handler"), "handler", errors);
    let as_limits = json!({"resources": {"limits": class.at("overhead.podFixed")}});
    super::container::resources(&as_limits, "overhead", errors);
    validate::labels(class.at("scheduling.nodeSelector"), "scheduling.nodeSelector", errors);
    super::placement::tolerations(class.at("scheduling"), "scheduling", errors);
}

/// Gives a new pod the overhead, node selector and tolerations of its class. `class` is null if the pod names none.
/// Calling this again changes nothing. An error has the field and the reason.
pub fn apply(class: &Value, pod: &mut Value) -> Result<(), (&'static str, String)> {
    let (overhead, own) = (class.at("overhead.podFixed"), amounts(pod.at("spec.overhead")));
    if !own.is_empty() && own != amounts(overhead) {
        let why = if overhead.is_null() {
            "Pod Overhead set without corresponding RuntimeClass defined Overhead"
        } else {
            "Pod's Overhead doesn't match RuntimeClass's defined Overhead"
        };
        return Err(("spec.overhead", why.into()));
    }
    if !overhead.is_null() {
        pod.set("spec.overhead", overhead.clone());
    }
    for (key, value) in class.at("scheduling.nodeSelector").as_object().into_iter().flatten() {
        let own = pod.object("spec.nodeSelector").entry(key).or_insert_with(|| value.clone());
        if own != value {
            let why = format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; pod.spec.nodeSelector[{key}] = {own}"
            );
            return Err(("spec.nodeSelector", why));
        }
    }
    let wanted = class.items("scheduling.tolerations");
    if !wanted.is_empty() {
        let mut all = pod.items("spec.tolerations").to_vec();
        let mut present: std::collections::BTreeSet<String> = all.iter().map(Value::to_string).collect();
        all.extend(wanted.iter().filter(|toleration| present.insert(toleration.to_string())).cloned());
        pod.set("spec.tolerations", all);
    }
    Ok(())
}
