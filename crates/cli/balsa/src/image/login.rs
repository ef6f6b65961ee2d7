//! `balsa image login`: gives the kubeconfig's credentials to docker, podman and skopeo.

use crate::user::Scope;
use anyhow::{Context, Result};
use client::Access;
use member::files::DataDir;
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    scope: Scope,
    /// Write the cluster's CA, and the kubeconfig's certificate and key, to balsa-* files in this directory.
    #[arg(long, value_name = "DIR")]
    cert_dir: Option<PathBuf>,
}

/// The clients read every `*.crt` as a CA, and every `*.cert` with its `*.key` as their own certificate.
fn write(access: &Access, path: &Path) -> Result<()> {
    std::fs::create_dir_all(path)?;
    let dir = DataDir(path.into());
    dir.write("balsa-ca.crt", &access.ca)?;
    match &access.identity {
        Some(own) => {
            dir.write("balsa-client.key", &own.key).and_then(|()| dir.write("balsa-client.cert", &own.certificate))
        }
        // An earlier certificate would take precedence over the token.
        None => dir.remove("balsa-client.cert").and_then(|()| dir.remove("balsa-client.key")),
    }
}

pub(super) fn run(args: &Args) -> Result<()> {
    let access = args.scope.at.access()?;
    let server = &access.servers.first().context("the kubeconfig has no server")?.address;
    let namespace = args.scope.namespace(&access);
    if let Some(path) = &args.cert_dir {
        write(&access, path).with_context(|| format!("--cert-dir: cannot write to {}", path.display()))?;
        println!("Wrote the certificates to {}. Repeat this when the kubeconfig changes.", path.display());
    } else {
        let kubeconfig = std::path::absolute(args.scope.at.path()?)?;
        let command = format!(
            "balsa image login --kubeconfig {} --cert-dir",
            cli_support::text::quote(&kubeconfig.to_string_lossy())
        );
        let name = cli_support::text::quote(server);
        println!("For podman, buildah and skopeo:\n  {command} ~/.config/containers/certs.d/{name}");
        println!("For docker:\n  sudo {command} /etc/docker/certs.d/{name}");
    }
    if access.identity.is_none() {
        println!("Log in, with your token as the password:\n  podman login --username token {server}");
    }
    println!("Push an image, which pods then name balsa.internal/{namespace}/NAME:TAG:");
    println!("  podman tag IMAGE {server}/{namespace}/NAME:TAG\n  podman push {server}/{namespace}/NAME:TAG");
    Ok(())
}
