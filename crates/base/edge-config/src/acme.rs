//! The settings and the annotation of automatic HTTPS, and where its state is stored.

use objects::edge as settings;
use objects::strategy::Objects;
use objects::views::ConfigMap;
use objects::{Key, Value, ValueExt, registry};
use serde::{Deserialize, Serialize};

/// On an Ingress or a Gateway: `true` asks for certificates.
pub const ANNOTATION: &str = "balsa.dev/acme";
/// On a Secret that Balsa renews: the directory of the CA that issued it.
pub const ISSUER_ANNOTATION: &str = "balsa.dev/acme-issuer";
pub const NAMESPACE: &str = "kube-system";
/// The Secrets with this prefix each hold one order that is in progress or has failed.
pub const ORDER_PREFIX: &str = "balsa-acme-order-";
/// The key in such a Secret that holds its challenges as JSON. Nothing else of it is sent to workers.
pub const CHALLENGES: &str = "challenges";
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// What the proxy responds to one HTTP-01 request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Challenge {
    /// 80, or the node port behind port 80 of a Gateway's own address.
    pub port: u16,
    pub host: String,
    pub token: String,
    pub response: String,
}

/// The CA that the cluster orders from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Issuer {
    pub directory: String,
    pub email: String,
    /// The PEM bundle that verifies the CA's server; empty for the system's.
    pub roots: String,
}

impl Issuer {
    pub fn of(objects: &dyn Objects) -> Option<Issuer> {
        let stored = objects.get(&settings::key())?.view::<ConfigMap>();
        let [directory, email, roots] = ["acmeDirectory", "acmeEmail", "acmeCA"]
            .map(|key| stored.data().get(key).unwrap_or_default().trim().to_string());
        if directory.is_empty() { None } else { Some(Issuer { directory, email, roots }) }
    }
}

pub fn is_order(key: &Key) -> bool {
    key.kind == registry::SECRET && key.namespace == NAMESPACE && key.name.starts_with(ORDER_PREFIX)
}

/// Whether an object asks for certificates, or why its request cannot be met.
pub fn is_requested(object: &Value, objects: &dyn Objects) -> Result<bool, String> {
    let Some(text) = object.annotation(ANNOTATION) else { return Ok(false) };
    let problem = |why: &str| format!("metadata.annotations[{ANNOTATION}]: {why}");
    if !settings::flag(text).map_err(|why| problem(&why))? {
        return Ok(false);
    }
    if ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer"].iter().any(|key| object.annotation(key).is_some()) {
        return Err(problem("has no effect while an annotation names a cert-manager issuer; remove one of them"));
    }
    if Issuer::of(objects).is_none() {
        return Err(problem("has no effect until acmeDirectory is set in the ConfigMap kube-system/balsa-edge"));
    }
    Ok(true)
}
