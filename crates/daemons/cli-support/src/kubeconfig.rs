//! kubeconfig files: written for administrators, read by our own verbs.

use crate::credentials::FileVersion;
use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Access, Kubeconfig, Login};
use objects::json;
use pki::Credential;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

/// The logins of the kubeconfigs that `read` has loaded, each with its cluster's CA. `Access` is public API of the
/// `client` crate, so it cannot gain a field for this.
static LOGINS: Mutex<Vec<(String, Login)>> = Mutex::new(Vec::new());
/// The files of those that authenticate with a certificate alone, by their cluster's CA.
static FILES: Mutex<BTreeMap<String, FileVersion>> = Mutex::new(BTreeMap::new());

static EXPIRY_WARNING: std::sync::Once = std::sync::Once::new();

/// The kubeconfig from which `access` was read or derived, as it was then. `None` for a token login or a pipe.
pub(crate) fn file_of(access: &Access) -> Option<FileVersion> {
    FILES.lock().unwrap_or_else(PoisonError::into_inner).get(&access.ca).cloned()
}

/// The token login of the kubeconfig from which `access` was read or derived.
pub fn login(access: &Access) -> Option<Login> {
    let logins = LOGINS.lock().unwrap_or_else(PoisonError::into_inner);
    logins.iter().rev().find(|(ca, _)| *ca == access.ca).map(|(_, login)| login.clone())
}

/// A kubeconfig with a context per (name, host:port), `current` chosen.
pub fn document(servers: &[(String, String)], current: &str, ca: &str, user: &Credential) -> String {
    let certificate = STANDARD.encode(&user.certificate);
    let key = STANDARD.encode(pki::portable_key(&user.key));
    document_of(servers, current, ca, json!({"client-certificate-data": certificate, "client-key-data": key}))
}

/// The same for a bearer token, with the servers of `access`.
pub fn document_with_token(access: &Access, token: &str) -> String {
    let servers = Vec::from_iter(access.servers.iter().map(|server| (server.name.clone(), server.address.clone())));
    let current = servers.first().map_or("", |(name, _)| name);
    document_of(&servers, current, &access.ca, json!({"token": token}))
}

fn document_of(servers: &[(String, String)], current: &str, ca: &str, user: objects::Value) -> String {
    let encode = |text: &str| STANDARD.encode(text);
    let cluster = |(name, server): &(String, String)| json!({"name": name, "cluster": {"server": format!("https://{server}"), "certificate-authority-data": encode(ca)}});
    let context = |(name, _): &(String, String)| json!({"name": name, "context": {"cluster": name, "user": "admin"}});
    let document = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": current,
        "clusters": servers.iter().map(cluster).collect::<Vec<_>>(),
        "contexts": servers.iter().map(context).collect::<Vec<_>>(),
        "users": [{"name": "admin", "user": user}],
    });
    // JSON is YAML; kubectl reads it, and people can.
    serde_json::to_string_pretty(&document).expect("a JSON value serialises") + "\n"
}

/// Says that the user's certificate has expired, or will soon.
pub fn expiry_warning(access: &Access) -> Option<String> {
    let user = pki::Presented::of_pem(&access.identity.as_ref()?.certificate).ok()?;
    pki::expiry::warning(&user, &access.ca, std::time::SystemTime::now())
}

/// How our own verbs reach the cluster.
pub fn read(path: &Path) -> Result<Access> {
    // The version is taken first, so that a change during the read is not missed.
    let version = FileVersion::of(path);
    let Kubeconfig { access, login } = Kubeconfig::read(path, None).with_context(|| match path.exists() {
        true => format!("cannot load kubeconfig {}", path.display()),
        false => {
            "no kubeconfig found; pass --kubeconfig, set $KUBECONFIG, or pass --dir for a development cluster. To create \
             a cluster on this host, run `balsa init --worker`, and then this command, as root"
                .into()
        }
    })?;
    if access.ca.is_empty() {
        let why = "neither certificate-authority-data nor certificate-authority is set";
        anyhow::bail!("cannot load kubeconfig {}: invalid kubeconfig: {why}", path.display());
    }
    if let Some(warning) = expiry_warning(&access) {
        EXPIRY_WARNING.call_once(|| eprintln!("Warning: {warning}"));
    }
    if login.is_none()
        && let Ok(version) = version
    {
        FILES.lock().unwrap_or_else(PoisonError::into_inner).insert(access.ca.clone(), version);
    }
    LOGINS.lock().unwrap_or_else(PoisonError::into_inner).extend(login.map(|login| (access.ca.clone(), login)));
    Ok(access)
}
