//! Runs a credential plugin. Protocol: kubernetes.io/docs/reference/access-authn-authz/authentication/#client-go-credential-plugins.

use crate::login::Issued;
use crate::{Error, Identity};
use serde::Deserialize;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const VERSIONS: [&str; 2] = ["client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1"];
const EXTENSION: &str = "client.authentication.k8s.io/exec";

#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
enum Interaction {
    Never,
    IfAvailable,
    Always,
}

#[derive(Deserialize)]
struct Variable {
    name: String,
    value: String,
}

/// The `exec` section of a kubeconfig's user. kubectl writes `null` for the fields that are not set.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Plugin {
    api_version: String,
    command: PathBuf,
    args: Option<Vec<String>>,
    env: Option<Vec<Variable>>,
    install_hint: Option<String>,
    interactive_mode: Option<Interaction>,
    provide_cluster_info: Option<bool>,
    #[serde(skip)]
    cluster: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Output {
    api_version: String,
    status: Credential,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Credential {
    token: Option<String>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
    expiration_timestamp: Option<String>,
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::Kubeconfig(format!("exec: {why}"))
}

impl Plugin {
    /// A command with a slash is relative to `directory`, which holds the kubeconfig.
    pub(crate) fn parse(exec: &Value, cluster: &Value, directory: &Path) -> Result<Plugin, Error> {
        let mut plugin = Plugin::deserialize(exec).map_err(invalid)?;
        if !VERSIONS.contains(&plugin.api_version.as_str()) {
            return Err(invalid(format!("apiVersion {:?} is not supported; use {}", plugin.api_version, VERSIONS[0])));
        }
        if plugin.command.components().count() > 1 {
            plugin.command = directory.join(&plugin.command);
        }
        plugin.cluster = cluster.clone();
        Ok(plugin)
    }

    fn request(&self, is_interactive: bool) -> Value {
        let mut spec = json!({"interactive": is_interactive});
        if self.provide_cluster_info == Some(true) {
            let mut extensions = self.cluster["extensions"].as_array().into_iter().flatten();
            let config = extensions.find(|one| one["name"] == EXTENSION).map(|one| &one["extension"]);
            spec["cluster"] = json!({
                "server": self.cluster["server"], "config": config,
                "certificate-authority-data": self.cluster["certificate-authority-data"],
            });
        }
        json!({"kind": "ExecCredential", "apiVersion": self.api_version, "spec": spec})
    }

    pub(crate) fn run(&self) -> Result<Issued, Error> {
        let name = self.command.display();
        let is_interactive = self.interactive_mode != Some(Interaction::Never) && std::io::stdin().is_terminal();
        if self.interactive_mode == Some(Interaction::Always) && !is_interactive {
            return Err(invalid(format!("{name} has interactiveMode Always, but standard input is not a terminal")));
        }
        let mut command = Command::new(&self.command);
        command.args(self.args.iter().flatten());
        command.envs(self.env.iter().flatten().map(|variable| (&variable.name, &variable.value)));
        command.env("KUBERNETES_EXEC_INFO", self.request(is_interactive).to_string());
        command.stdin(if is_interactive { Stdio::inherit() } else { Stdio::null() }).stderr(Stdio::inherit());
        let output = command.output().map_err(|error| {
            let hint = self.install_hint.as_deref().unwrap_or("install it, or correct exec.command");
            invalid(format!("cannot run {name}: {error}; {hint}"))
        })?;
        if !output.status.success() {
            return Err(invalid(format!("{name} failed ({})", output.status)));
        }
        self.read(&output.stdout).map_err(|why| invalid(format!("{name} {why}")))
    }

    /// The error never quotes the output, which can contain a secret.
    fn read(&self, stdout: &[u8]) -> Result<Issued, String> {
        let output: Output = serde_saphyr::from_slice(stdout).map_err(|_| "did not print an ExecCredential")?;
        if output.api_version != self.api_version {
            return Err(format!("returned {}, but the kubeconfig specifies {}", output.api_version, self.api_version));
        }
        let Credential { token, client_certificate_data, client_key_data, expiration_timestamp } = output.status;
        let token = token.filter(|token| !token.is_empty());
        let certificate = client_certificate_data.filter(|pem| !pem.is_empty());
        let identity = certificate.zip(client_key_data).map(|(certificate, key)| Identity { certificate, key });
        if token.is_none() && identity.is_none() {
            return Err("returned neither a token nor a certificate with its key".into());
        }
        let expires = expiration_timestamp.map(|text| text.parse::<jiff::Timestamp>()?.try_into()).transpose();
        let expires = expires.map_err(|_: jiff::Error| "returned an invalid expirationTimestamp")?;
        Ok(Issued { token, identity, expires })
    }
}
