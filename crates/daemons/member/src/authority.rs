//! Reads the cluster's CA from the Secret that holds it.

use objects::Value;
use pki::Authority;
use trust::Trust;

pub use trust::{NAME, NAMESPACE, key as secret_key};

/// The CA that signs.
pub fn authority(secret: &Value) -> Authority {
    let trust = Trust::read(secret);
    Authority::of(&trust.signer, &trust)
}
