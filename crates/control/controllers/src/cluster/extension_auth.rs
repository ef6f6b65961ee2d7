//! Publishes what the server of an APIService needs to authenticate the masters and their users.
//!
//! Rules: kubernetes.io/docs/tasks/extend-kubernetes/configure-aggregation-layer.

use crate::{Context, Definition, Plan};
use objects::kinds::api_service::PROXY_USER;
use objects::{Key, json, registry};
use state::Event;

const NAME: &str = "extension-apiserver-authentication";
const READER: &str = "extension-apiserver-authentication-reader";
const NAMESPACE: &str = "kube-system";

pub(crate) const CONTROLLER: Definition = Definition {
    name: "extension-authentication",
    watches: &[
        (registry::CONFIG_MAP, if_own),
        (registry::ROLE, if_own),
        (registry::NAMESPACE, if_own),
        (registry::SECRET, if_own),
    ],
    other_keys: |_| vec![key()],
    reconcile,
    ..Definition::BASE
};

fn key() -> Key {
    Key::new(registry::CONFIG_MAP, NAMESPACE, NAME)
}

fn if_own(event: &Event, _: &state::View) -> Vec<Key> {
    Vec::from_iter(
        (event.key.name.starts_with(NAME) || event.key.name == NAMESPACE || event.key == trust::key()).then(key),
    )
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (stored, ca, mut plan) = (context.view.get(key), context.ca_bundle(), Plan::default());
    if context.view.get(&Key::new(registry::NAMESPACE, "", NAMESPACE)).is_none() {
        return plan;
    }
    let mut object =
        stored.map_or_else(|| json!({"metadata": {"name": NAME, "namespace": NAMESPACE}}), |stored| stored.value());
    let list = |item: &str| json!([item]).to_string();
    object["data"] = json!({
        "client-ca-file": ca, "requestheader-client-ca-file": ca, "requestheader-allowed-names": list(PROXY_USER),
        "requestheader-username-headers": list("X-Remote-User"), "requestheader-group-headers": list("X-Remote-Group"),
        "requestheader-extra-headers-prefix": list("X-Remote-Extra-"),
    });
    plan.put(key.kind, stored, object);
    if context.view.get(&Key::new(registry::ROLE, NAMESPACE, READER)).is_none() {
        let rule = json!({"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [NAME], "verbs": ["get", "list", "watch"]});
        plan.create(registry::ROLE, json!({"metadata": {"name": READER, "namespace": NAMESPACE}, "rules": [rule]}));
    }
    plan
}
