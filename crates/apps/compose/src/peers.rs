//! The pods of the cluster that a NetworkPolicy must admit.

use objects::{Value, json};

pub const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";

pub fn system_peer(key: &str, value: &str) -> Value {
    json!({"namespaceSelector": {"matchLabels": {NAMESPACE_NAME: "kube-system"}}, "podSelector": {"matchLabels": {key: value}}})
}

pub fn proxy_peer() -> Value {
    system_peer(netplan::PROXY_LABEL.0, netplan::PROXY_LABEL.1)
}
