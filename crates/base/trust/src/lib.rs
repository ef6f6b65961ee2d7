//! What a cluster trusts: its CA, its join tokens and its revocations. They are stored in one Secret.
//!
//! The keys `ca.crt`, `ca.key`, `master-token` and `worker-token` exist at every feature level. The rest is JSON under
//! the key `trust.json`, from level 3 on.

mod backups;

pub use backups::{Backups, Destination};

use base64::prelude::{BASE64_STANDARD, Engine};
use objects::strategy::Objects;
use objects::views::Secret;
use objects::{FieldErrors, Key, Timestamp, Value, ValueExt, registry};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "balsa-cluster";
/// The entry of the workers' feed that holds the step of the CA rotation.
pub const FEED_KEY: &str = "trust";
/// The gRPC metadata with which a master rejects the certificate of a retired worker.
pub const RETIRED_METADATA: &str = "balsa-retired";
/// On a Node: the digest of the public key with which its worker opened its last session.
pub const CERTIFICATE_KEY: &str = "balsa.dev/certificate-key";
const EXTRAS: &str = "trust.json";
/// Starts the first line of a bundle. PEM parsers ignore text outside the blocks.
const STEP_PREFIX: &str = "# Balsa CA rotation step ";

/// A CA's certificate and key, as PEM.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Ca {
    pub certificate: String,
    pub key: String,
}

/// The phase of a CA rotation.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Rotation {
    #[default]
    None,
    /// Members learn to trust the next CA, which signs nothing yet.
    Trusting { next: Ca },
    /// The new CA signs, and the certificates of the previous one are still accepted.
    Retiring { previous: String },
}

/// A CA's statement of which CA follows it. It remains after the CA's key is gone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Succession {
    /// The certificates of both CAs, as PEM.
    pub predecessor: String,
    pub successor: String,
    /// In hexadecimal.
    pub signature: String,
}

/// A join token from `balsa token create`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinToken {
    /// SHA-256 of the token's text, in hexadecimal.
    pub digest: String,
    pub role: String,
    /// The only name that it is valid for. Such a token can also replace the certificate of an existing node.
    pub name: Option<String>,
    pub expires: Timestamp,
}

/// The lifetime of a role's default token.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Lifetime {
    pub expires: Timestamp,
    /// Its successor is valid for as long.
    pub ttl_ms: i64,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Extras {
    /// Counts the changes to the set of CAs and to the signer. Members never go back to an earlier step.
    pub step: u64,
    pub rotation: Rotation,
    /// For each revoked user name, the lowest generation of certificates that is valid.
    pub revoked: BTreeMap<String, u64>,
    /// For each user name of a retired worker, the generation below which a certificate is that of the retired host.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub retired: BTreeMap<String, u64>,
    pub tokens: Vec<JoinToken>,
    /// By role. A default token without an entry does not expire.
    pub lifetimes: BTreeMap<String, Lifetime>,
    /// By role: how often the operator has rotated its token.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub token_rotations: BTreeMap<String, u64>,
    /// One for each rotation, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub successions: Vec<Succession>,
}

#[derive(Clone, Default, PartialEq)]
pub struct Trust {
    /// The CA that issues certificates.
    pub signer: Ca,
    pub master_token: String,
    pub worker_token: String,
    pub extras: Extras,
    pub backups: Backups,
}

fn worker_user(node: &str) -> String {
    format!("system:node:{node}")
}

pub fn key() -> Key {
    Key::new(registry::SECRET, NAMESPACE, NAME)
}

fn decoded(secret: Secret, key: &str) -> String {
    let text = secret.data().get(key).unwrap_or("");
    String::from_utf8(BASE64_STANDARD.decode(text).unwrap_or_default()).unwrap_or_default()
}

fn extras(secret: Secret) -> serde_json::Result<Extras> {
    if secret.data().get(EXTRAS).is_none() {
        return Ok(Extras::default());
    }
    serde_json::from_str(&decoded(secret, EXTRAS))
}

/// Keeps an edit from dropping the revocations by accident.
pub fn validate(secret: &Value, errors: &mut FieldErrors) {
    if (secret.text("metadata.namespace"), secret.text("metadata.name")) != (NAMESPACE, NAME) {
        return;
    }
    let secret = Secret::of(secret);
    for (key, error) in [(EXTRAS, extras(secret).err()), (backups::KEY, Backups::read(secret).err())] {
        if let Some(error) = error {
            errors
                .told(format!("data[{key}]"), format!("Invalid value: {error}; change it only with the balsa command"));
        }
    }
}

/// The step of a bundle that `Trust::bundle` returned.
pub fn step_of(bundle: &str) -> u64 {
    bundle.lines().next().and_then(|line| line.strip_prefix(STEP_PREFIX)?.parse().ok()).unwrap_or(0)
}

impl Trust {
    /// `None` until the cluster is initialized.
    pub fn of(objects: &dyn Objects) -> Option<Arc<Trust>> {
        objects.get(&key()).map(|record| record.derived(|| Trust::read(&record.value())))
    }

    pub fn read(secret: &Value) -> Trust {
        Trust {
            signer: Ca {
                certificate: decoded(Secret::of(secret), "ca.crt"),
                key: decoded(Secret::of(secret), "ca.key"),
            },
            master_token: decoded(Secret::of(secret), "master-token"),
            worker_token: decoded(Secret::of(secret), "worker-token"),
            // `validate` has parsed it.
            extras: extras(Secret::of(secret)).unwrap_or_default(),
            backups: Backups::read(Secret::of(secret)).unwrap_or_default(),
        }
    }

    pub fn write(&self, secret: &mut Value) -> serde_json::Result<()> {
        let entries = [
            ("ca.crt", &self.signer.certificate),
            ("ca.key", &self.signer.key),
            ("master-token", &self.master_token),
            ("worker-token", &self.worker_token),
            (EXTRAS, &serde_json::to_string(&self.extras)?),
        ];
        for (key, text) in entries {
            Secret::edit(secret).data().insert(key, BASE64_STANDARD.encode(text));
        }
        self.backups.write(secret)
    }

    /// The certificates of all trusted CAs, the signer's first.
    pub fn bundle(&self) -> String {
        let other = match &self.extras.rotation {
            Rotation::None => "",
            Rotation::Trusting { next } => &next.certificate,
            Rotation::Retiring { previous } => previous,
        };
        match self.extras.step {
            0 => self.signer.certificate.clone(),
            step => format!("{STEP_PREFIX}{step}\n{}{other}", self.signer.certificate),
        }
    }

    /// Starts a rotation.
    pub fn add_ca(&mut self, next: Ca) {
        self.extras.rotation = Rotation::Trusting { next };
        self.extras.step += 1;
    }

    /// Moves a rotation to its next phase.
    pub fn advance(&mut self) {
        self.extras.rotation = match std::mem::take(&mut self.extras.rotation) {
            Rotation::None => return,
            Rotation::Trusting { next } => {
                Rotation::Retiring { previous: std::mem::replace(&mut self.signer, next).certificate }
            }
            Rotation::Retiring { .. } => Rotation::None,
        };
        self.extras.step += 1;
    }

    /// Invalidates every certificate that has been issued for a user name. Later ones carry the new generation.
    ///
    /// A generation is a time only so that it also rises after an older backup is restored.
    pub fn revoke(&mut self, user: &str, now: Timestamp) {
        let generation = self.extras.revoked.entry(user.into()).or_default();
        *generation = generation.saturating_add(1).max(now.0.unsigned_abs());
    }

    /// Marks the revoked certificates of a node as those of a retired host, whose worker must stop its pods.
    pub fn mark_retired(&mut self, node: &str) {
        let user = worker_user(node);
        let generation = self.extras.revoked.get(&user).copied().unwrap_or(0);
        self.extras.retired.insert(user, generation);
    }

    /// It stays true after another host has joined under the name.
    pub fn has_retired(&self, node: &str) -> bool {
        self.extras.retired.contains_key(&worker_user(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn a_rotation_trusts_both_cas_between_its_first_and_last_step() {
        let ca = |name: &str| Ca { certificate: format!("{name}\n"), key: format!("{name}-key") };
        let mut trust = Trust { signer: ca("old"), ..Trust::default() };
        let mut seen = vec![trust.bundle()];
        trust.add_ca(ca("new"));
        for _ in 0..3 {
            let mut secret = json!({});
            trust.write(&mut secret).unwrap();
            assert!(Trust::read(&secret) == trust);
            assert_eq!(step_of(&trust.bundle()), trust.extras.step);
            seen.push(trust.bundle().replace(STEP_PREFIX, ""));
            trust.advance();
        }
        assert_eq!(seen, ["old\n", "1\nold\nnew\n", "2\nnew\nold\n", "3\nnew\n"]);
        assert_eq!((trust.extras.step, trust.signer.key.as_str()), (3, "new-key"));
    }

    #[test]
    fn unreadable_extras_are_rejected() {
        let secret = json!({"metadata": {"name": NAME, "namespace": NAMESPACE}, "data": {EXTRAS: "ew=="}});
        let mut errors = FieldErrors::default();
        validate(&secret, &mut errors);
        assert_eq!(errors.0[0].path, "data[trust.json]");
    }
}
