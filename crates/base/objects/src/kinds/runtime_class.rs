//! RuntimeClass: names a handler of the container runtime, with the overhead and the nodes of its pods.
//!
//! Rules: kubernetes.io/docs/concepts/containers/runtime-class.

use super::{age, require};
use crate::needs::amounts;
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::views::{Pod, RuntimeClass};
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
    row: |class, now| vec![RuntimeClass::of(class).handler().into(), age(class, now)],
    validate: validate_class,
    validate_update: |new, old, errors| validate::immutable(new, old, "handler", errors),
    strategy: crate::strategy::Strategy::CREATES_ON_UPDATE,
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
    let class = RuntimeClass::of(class);
    let (overhead, own) = (class.overhead().pod_fixed(), amounts(&Pod::of(pod).spec().overhead().tree()));
    if !own.is_empty() && own != amounts(&overhead.tree()) {
        let why = if !overhead.is_set() {
            "Pod Overhead set without corresponding RuntimeClass defined Overhead"
        } else {
            "Pod's Overhead doesn't match RuntimeClass's defined Overhead"
        };
        return Err(("spec.overhead", why.into()));
    }
    if overhead.is_set() {
        Pod::edit(pod).spec().overhead().set(overhead.to_value());
    }
    for (key, value) in class.scheduling().node_selector().iter() {
        let own = Pod::edit(pod).spec().node_selector().members_mut().entry(key).or_insert_with(|| value.into());
        if own != value {
            let why = format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; pod.spec.nodeSelector[{key}] = {own}"
            );
            return Err(("spec.nodeSelector", why));
        }
    }
    let wanted = class.scheduling().tolerations();
    if !wanted.is_empty() {
        let mut all = Pod::of(pod).spec().tolerations().to_vec();
        let mut present: std::collections::BTreeSet<String> = all.iter().map(Value::to_string).collect();
        all.extend(wanted.to_vec().into_iter().filter(|toleration| present.insert(toleration.to_string())));
        Pod::edit(pod).spec().tolerations().set(all);
    }
    Ok(())
}
