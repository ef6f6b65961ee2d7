//! `balsa revoke`: withdraws the certificates of a user or a worker.

use anyhow::{Result, bail};
use cli_support::connection::{self, Where, objects_client};
use client::Access;
use protos::objects as pb;
use std::time::Duration;

/// Masters close a revoked worker's session within milliseconds. Until then, it could register its Node again.
const CLOSING_TIME: Duration = Duration::from_secs(1);

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// Revoke every certificate that has been issued for a user name, and close its connections.
    ///
    /// Certificates that are issued for the name afterward are valid. Service account and OIDC tokens are not affected.
    #[command(after_help = "Examples:\n  balsa revoke user alice")]
    User {
        /// The common name in the certificates.
        name: String,
        #[command(flatten)]
        at: Where,
    },
    /// Revoke a worker's certificates, close its session and delete its Node.
    ///
    /// The worker's host holds a join token, so this also replaces the default worker token and deletes the created
    /// tokens that the host could use. The host's containers keep running until you stop them.
    #[command(after_help = "Examples:\n  balsa revoke worker worker-3")]
    Worker {
        /// The name of the Node.
        name: String,
        #[command(flatten)]
        at: Where,
    },
}

/// Returns whether the Node existed.
fn delete_node(access: &Access, name: &str) -> Result<bool> {
    let key = pb::Key { resource: "nodes".into(), name: name.into(), ..Default::default() };
    let request = pb::DeleteRequest { key: Some(key), ..Default::default() };
    connection::call(access, async |channel| match objects_client(channel).delete(request.clone()).await {
        Err(status) if status.code() == tonic::Code::NotFound => Ok(tonic::Response::new(false)),
        other => other.map(|response| response.map(|_| true)),
    })
}

/// Revokes a worker so that it stops its pods when it next connects.
pub(crate) fn retire_worker(access: &Access, name: &str) -> Result<()> {
    super::update(access, |trust| {
        pki::join_tokens::revoke_worker(trust, name, cli_support::now())?;
        trust.mark_retired(name);
        Ok(())
    })?;
    std::thread::sleep(CLOSING_TIME);
    Ok(())
}

pub(crate) fn run(verb: Verb) -> Result<()> {
    let now = cli_support::now();
    match verb {
        Verb::User { name, at } => {
            if let Some(node) = name.strip_prefix("system:node:") {
                bail!("{name} is a worker; run `balsa revoke worker {node}`");
            }
            if name.starts_with("system:serviceaccount:") {
                bail!("{name} authenticates with tokens; delete the ServiceAccount to invalidate them");
            }
            let access = at.access()?;
            if connection::present_status(&access)?.members.iter().any(|member| member.name == name) {
                bail!("{name} is a master, which holds the CA's key; remove it, and then run `balsa ca rotate`");
            }
            super::update(&access, |trust| {
                trust.revoke(&name, now);
                Ok(())
            })?;
            println!(
                "Revoked all certificates of the user {name}. Issue another with `balsa kubeconfig --name {name}`."
            );
            println!("An administrator can read the CA's key. If {name} was one, also run `balsa ca rotate`.");
        }
        Verb::Worker { name, at } => {
            if !objects::validate::is_dns_subdomain(&name) {
                bail!("{name:?} is not the name of a Node; run `balsa get nodes` to list them");
            }
            let access = at.access()?;
            super::update(&access, |trust| Ok(pki::join_tokens::revoke_worker(trust, &name, now)?))?;
            std::thread::sleep(CLOSING_TIME);
            let node = if delete_node(&access, &name)? { "deleted its Node" } else { "found no Node of that name" };
            println!("Revoked all certificates of the worker {name}, and {node}.");
            println!("Replaced the worker join token. Run `balsa token` to print the new one.");
        }
    }
    Ok(())
}
