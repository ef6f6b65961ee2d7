//! The sections of a master's configuration that concern its API: login, auditing and limits.

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The `oidc` section.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Oidc {
    /// The `https` URL of the provider, as in the `iss` claim of its tokens. Required.
    pub issuer_url: String,
    /// The audience that tokens must have. Required.
    pub client_id: String,
    /// PEM file with the certificate authorities of the provider. Default: those of the operating system.
    pub ca_file: Option<PathBuf>,
    /// The claim that names the user. Default: `sub`.
    pub username_claim: Option<String>,
    /// Put before each user name. Default: none for the claim `email`, and otherwise the issuer URL and `#`.
    pub username_prefix: Option<String>,
    /// The claim that lists the user's groups. Default: none.
    pub groups_claim: String,
    /// Put before each group. Groups that then start with `system:` or `balsa:` are dropped. Default: none.
    pub groups_prefix: String,
}

/// The `audit` section.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Audit {
    /// Absolute path of the log file, in an existing directory. Required.
    pub path: PathBuf,
    /// Log every read. Otherwise only writes, denied requests, reads of Secrets and access to pods are logged.
    /// Default: `false`.
    pub reads: bool,
    /// Size at which the file is rotated. Default: `100Mi`.
    pub max_size: Option<String>,
    /// Number of rotated files to keep, from 1 to 1000. Default: 5.
    pub keep: Option<usize>,
}

/// The `limits` section.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Limits {
    /// Total size of all objects, past which creations are rejected. Default: `4Gi`.
    pub state_size: Option<String>,
    /// Requests of one user that a master runs at once. An administrator has 64 times as many. Default: 16.
    pub concurrent_requests: Option<u16>,
    /// Further requests of that user that wait for up to 5 s. The rest get status 429. Default: 256.
    pub queued_requests: Option<u16>,
    /// Total size of the image layers in the built-in registry. Every master stores all of them. Default: `40Gi`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registry_size: Option<String>,
    /// Size of the layers of one namespace. Default: a quarter of `registrySize`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registry_namespace_size: Option<String>,
    /// Space that layers leave free on the disk of `dataDir`, in addition to twice the size of the cluster state. Default:
    /// 12 % of the disk, and at least `1Gi`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registry_keep_free: Option<String>,
}

fn bytes(field: &str, text: &str) -> Result<usize> {
    let bytes = objects::Quantity::parse(text).and_then(|quantity| usize::try_from(quantity.value()).ok());
    bytes
        .filter(|bytes| *bytes >= 1 << 20)
        .with_context(|| format!("{field}: {text:?} is not a quantity of at least 1Mi"))
}

impl Oidc {
    pub fn provider(&self) -> Result<authn::oidc::Provider> {
        let is_url = self.issuer_url.starts_with("https://") && outbound::parse_url(&self.issuer_url).is_ok();
        ensure!(is_url, "oidc.issuerUrl: {:?} must be an https URL", self.issuer_url);
        ensure!(!self.client_id.is_empty(), "oidc.clientId: is required; set the client ID that the provider assigned");
        let read = |path: &PathBuf| {
            std::fs::read(path)
                .and_then(|pem| outbound::Trust::bundle(&pem))
                .with_context(|| format!("oidc.caFile: cannot use {}", path.display()))
        };
        let claim = self.username_claim.clone().unwrap_or("sub".into());
        let settings = authn::oidc::Settings {
            issuer: self.issuer_url.clone(),
            client_id: self.client_id.clone(),
            username_prefix: self.username_prefix.clone().unwrap_or(if claim == "email" {
                String::new()
            } else {
                format!("{}#", self.issuer_url)
            }),
            username_claim: claim,
            groups_claim: self.groups_claim.clone(),
            groups_prefix: self.groups_prefix.clone(),
        };
        Ok(authn::oidc::Provider::new(settings, self.ca_file.as_ref().map(read).transpose()?))
    }
}

impl Audit {
    pub fn settings(&self) -> Result<front::audit::Settings> {
        let keep = self.keep.unwrap_or(5);
        ensure!(self.path.is_absolute(), "audit.path: {:?} must be an absolute path", self.path);
        ensure!((1..=1_000).contains(&keep), "audit.keep: {keep} must be between 1 and 1000");
        let file_bytes = bytes("audit.maxSize", self.max_size.as_deref().unwrap_or("100Mi"))? as u64;
        Ok(front::audit::Settings { path: self.path.clone(), reads: self.reads, file_bytes, keep })
    }
}

impl Limits {
    pub fn registry_bytes(&self) -> Result<u64> {
        Ok(bytes("limits.registrySize", self.registry_size.as_deref().unwrap_or("40Gi"))? as u64)
    }

    pub fn registry_namespace_bytes(&self) -> Result<u64> {
        let default = self.registry_bytes()? / 4;
        self.registry_namespace_size
            .as_ref()
            .map_or(Ok(default), |text| Ok(bytes("limits.registryNamespaceSize", text)? as u64))
    }

    pub fn registry_keep_free_bytes(&self) -> Result<Option<u64>> {
        self.registry_keep_free.as_ref().map(|text| Ok(bytes("limits.registryKeepFree", text)? as u64)).transpose()
    }

    pub(crate) fn checked(&self) -> Result<front::protection::Limits> {
        self.registry_namespace_bytes().and(self.registry_keep_free_bytes())?;
        let defaults = front::protection::Limits::default();
        ensure!(self.concurrent_requests != Some(0), "limits.concurrentRequests: must be at least 1");
        Ok(front::protection::Limits {
            state_bytes: self
                .state_size
                .as_ref()
                .map_or(Ok(defaults.state_bytes), |text| bytes("limits.stateSize", text))?,
            concurrent_requests: self.concurrent_requests.map_or(defaults.concurrent_requests, usize::from),
            queued_requests: self.queued_requests.map_or(defaults.queued_requests, usize::from),
        })
    }
}
