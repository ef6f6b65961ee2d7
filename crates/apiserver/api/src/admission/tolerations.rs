//! The default tolerations of a pod. The node controller decides what they mean for each kind of pod.

use objects::node_failure::{
    DEFAULT_TOLERATION_S, NOT_READY, OWN_TOLERATIONS, STATELESS_TOLERATION_S, UNREACHABLE, has_default_form,
};
use objects::views::{Pod, Toleration};
use objects::{Value, json};

/// `old` is null for a new pod.
pub(crate) fn complete(pod: &mut Value, old: &Value) {
    if has_short_toleration(pod) && !has_short_toleration(old) {
        Pod::edit(pod).metadata().annotations().insert(OWN_TOLERATIONS, "true");
    }
    for key in [NOT_READY, UNREACHABLE] {
        let covers = |one: Toleration| [key, ""].contains(&one.key()) && ["NoExecute", ""].contains(&one.effect());
        if !Pod::of(pod).spec().tolerations().iter().any(covers) {
            let toleration = json!({
                "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": DEFAULT_TOLERATION_S,
            });
            Pod::edit(pod).spec().tolerations().push(toleration);
        }
    }
}

fn has_short_toleration(pod: &Value) -> bool {
    Pod::of(pod).spec().tolerations().iter().any(|one| has_default_form(one, STATELESS_TOLERATION_S))
}
