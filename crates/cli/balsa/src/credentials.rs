//! `balsa kubeconfig`: a fresh certificate for an administrator or a reader, in a kubeconfig that names every master.

use anyhow::{Context, Result};
use cli_support::connection::{self, Where};
use cli_support::kubeconfig;
use client::Access;
use member::config::{MasterConfig, PUBLIC_CONTEXT};
use pki::Credential;
use protos::cluster as pb;
use protos::cluster::certificate_authority_client::CertificateAuthorityClient;
use runtime::files::{Owned, replace_as};
use std::path::PathBuf;

/// What a kubeconfig calls the address that stands for all masters.
const ALL: &str = "balsa";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Path to the configuration file of a master on this host. Authenticates with that master's certificate instead of
    /// a valid administrator kubeconfig.
    #[arg(long, conflicts_with_all = ["kubeconfig", "dir"])]
    config: Option<PathBuf>,
    /// Role of the user. `admin` has full access. `reader` can read everything except Secrets.
    #[arg(long, default_value = "admin", value_parser = ["admin", "reader"])]
    role: String,
    /// User name, as it appears in RBAC and in logs.
    #[arg(long, default_value = "admin")]
    name: String,
    /// Write the kubeconfig to this file, with mode 0600, instead of to standard output.
    #[arg(long)]
    out: Option<PathBuf>,
    #[command(flatten)]
    at: Where,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let config = args.config.as_deref().map(MasterConfig::load).transpose()?;
    let access = match &config {
        Some(config) => member::own_access(config).inspect(cli_support::starting::wait)?,
        None => args.at.access()?,
    };
    let (key, csr) = pki::signing_request(&args.name, &[])?;
    let request = pb::IssueRequest { token: String::new(), name: args.name.clone(), csr, role: args.role.clone() };
    let issued = connection::call(&access, async |channel| {
        CertificateAuthorityClient::new(channel).issue(request.clone()).await
    })?;
    let status = connection::present_status(&access)?;
    let known = access.servers.iter().find(|server| server.name == PUBLIC_CONTEXT).map(|server| server.address.clone());
    let public = config.as_ref().and_then(MasterConfig::public_server).or(known);
    let mut servers = servers(&connection::present(access, &status), &status);
    if let Some(public) = public {
        servers.retain(|(_, address)| *address != public);
        servers.insert(0, (PUBLIC_CONTEXT.into(), public));
    }
    let current = servers.first().map(|(name, _)| name.clone()).unwrap_or_default();
    let credential = Credential { certificate: issued.certificate, key };
    let document = kubeconfig::document(&servers, &current, &issued.ca, &credential);
    match &args.out {
        None => cli_support::output::print(format_args!("{document}")),
        Some(path) => {
            cli_support::out_file::check(
                path,
                "a kubeconfig of only Balsa clusters",
                cli_support::out_file::is_kubeconfig,
            )?;
            replace_as(path, document, Owned { mode: 0o600, group: None })
                .with_context(|| format!("writing {}", path.display()))?;
            let days = pki::VALIDITY.as_secs() / (24 * 3600);
            println!("{}: {} ({}), valid for {days} days", path.display(), args.name, args.role);
        }
    }
    Ok(())
}

/// A name and an address each: what stands for all masters first, where there is such a thing, and every master, the
/// one that leads first of them.
fn servers(access: &Access, status: &pb::StatusResponse) -> Vec<(String, String)> {
    let mut members: Vec<&pb::Member> = status.members.iter().collect();
    members.sort_by_key(|member| !member.leader);
    let all = connection::stands_for_all(access, status).map(|address| (ALL.to_string(), address.to_string()));
    all.into_iter().chain(members.iter().map(|member| (member.name.clone(), member.api_addr.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_master_is_named_and_what_stands_for_all_first() {
        let (status, access) = crate::status::masters::two_masters();
        let told = |first: &str| {
            let servers = servers(&access.at(first), &status);
            servers.iter().map(|(name, address)| format!("{name}={address}")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(told("m1:6443"), "m2=m2:6443 m1=m1:6443");
        assert_eq!(told("10.0.0.100:6443"), "balsa=10.0.0.100:6443 m2=m2:6443 m1=m1:6443");
    }
}
