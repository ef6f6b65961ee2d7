//! Reads the cluster's CA and join tokens from the Secret that holds them.

use objects::{Key, Value, ValueExt, registry};
use pki::{Authority, Credential};

/// Where the authority and the join tokens live: a Secret that only administrators can read.
pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = api::admission::AUTHORITY;

/// A value of the cluster's secret.
pub fn decoded(secret: &Value, key: &str) -> String {
    use base64::Engine;
    let text = secret.at("data").get(key).and_then(Value::as_str).unwrap_or("");
    let bytes = base64::engine::general_purpose::STANDARD.decode(text).unwrap_or_default();
    String::from_utf8(bytes).unwrap_or_default()
}

/// The object that holds the cluster's authority.
pub fn secret_key() -> Key {
    Key::new(registry::SECRET, NAMESPACE, NAME)
}

/// Of that object.
pub fn authority(secret: &Value) -> Authority {
    Authority { credential: Credential { certificate: decoded(secret, "ca.crt"), key: decoded(secret, "ca.key") } }
}
