//! `balsa members`: shows and changes the group of masters.

use anyhow::{Result, bail};
use clap::Subcommand;
use cli_support::connection::{self, Where};
use cli_support::output::Format;
use client::Access;
use member::config;
use objects::{ValueExt, json};
use protos::cluster as pb;
use protos::cluster::cluster_client::ClusterClient;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use tonic::transport::Channel;

/// Longer than the master takes to say that a learner does not catch up.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// List the members with their roles and replication lag.
    #[command(after_help = "Examples:\n  balsa members list\n  balsa members list -o json")]
    List {
        #[command(flatten)]
        at: Where,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Print the configuration for a new master.
    ///
    /// The master joins the cluster when you run `balsa master --config FILE` with this configuration on the new host.
    #[command(after_help = "Examples:\n  \
        balsa members add master-4 --address 10.0.0.4 > master-4.yaml\n  \
        balsa members add master-4 --address 10.0.0.4 --learner\n  \
        balsa members add master-4 --address 10.0.0.4 --replaces master-2")]
    Add(Add),
    /// Promote a learner that has caught up to a voter.
    ///
    /// If a lost member has the same name, the learner replaces it.
    #[command(after_help = "Examples:\n  balsa members promote master-4")]
    Promote {
        /// Name or ID of the learner.
        name: String,
        #[command(flatten)]
        at: Where,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Remove a member from the cluster.
    ///
    /// The change is rejected if the remaining members would have no quorum.
    #[command(after_help = "Examples:\n  balsa members remove master-4")]
    Remove {
        /// Name or ID of the member.
        name: String,
        /// Continue even if the member may have the last copy of an image layer.
        #[arg(long)]
        discard_layers: bool,
        #[command(flatten)]
        at: Where,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Replace a voter with a learner in a single membership change.
    #[command(after_help = "Examples:\n  balsa members replace master-2 master-4")]
    Replace {
        /// Name or ID of the voter to remove.
        old: String,
        /// Name or ID of the learner to promote (see `balsa members add --learner`).
        new: String,
        /// Replace the voter even if it is still reachable.
        #[arg(long)]
        force: bool,
        /// Continue even if the member may have the last copy of an image layer.
        #[arg(long)]
        discard_layers: bool,
        #[command(flatten)]
        at: Where,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Transfer leadership to another voter.
    #[command(after_help = "Examples:\n  balsa members transfer\n  balsa members transfer master-2")]
    Transfer {
        /// Name or ID of the new leader. Defaults to the reachable voter with the most complete log.
        #[arg(default_value = "", hide_default_value = true)]
        to: String,
        #[command(flatten)]
        at: Where,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
}

/// What the configuration of a new master says.
#[derive(clap::Args)]
pub(crate) struct Add {
    /// Name of the new master.
    name: String,
    /// IP address or host name at which other hosts reach the new master.
    #[arg(long)]
    address: String,
    /// TCP port of the new master's API.
    #[arg(long, default_value_t = 6443)]
    api_port: u16,
    /// TCP port for traffic between masters.
    #[arg(long, default_value_t = 6444)]
    peer_port: u16,
    /// Absolute path of the data directory on the new master's host.
    #[arg(long, default_value = "/var/lib/balsa")]
    data_dir: PathBuf,
    /// Join as a learner, which does not vote until it is promoted.
    #[arg(long)]
    learner: bool,
    /// Name or ID of a lost member that the new master replaces.
    #[arg(long, default_value = "", hide_default_value = true)]
    replaces: String,
    #[command(flatten)]
    at: Where,
}

impl Add {
    /// What is wrong whatever members there are; the address and the data folder as they are written.
    fn check(&self) -> Result<(String, &str)> {
        let Add { name, address, api_port, peer_port, data_dir, learner, replaces, .. } = self;
        config::check_name(name)?;
        let address = config::bare_address("--address", address)?;
        config::check_ports(["--api-port", "--peer-port"], [*api_port, *peer_port])?;
        if !data_dir.is_absolute() {
            bail!(
                "--data-dir {}: must be an absolute path, because a service runs in a different working directory",
                data_dir.display()
            );
        }
        let Some(data_dir) = data_dir.to_str() else {
            bail!("--data-dir {}: the path must be valid UTF-8", data_dir.display());
        };
        if *learner && !replaces.is_empty() {
            bail!(
                "--learner cannot be combined with --replaces; omit --replaces, and run `balsa members replace \
                 {replaces} {name}` after the learner has caught up"
            );
        }
        Ok((address, data_dir))
    }

    fn run(&self) -> Result<()> {
        let (address, data_dir) = self.check()?;
        let Add { name, api_port, peer_port, learner, replaces, at, .. } = self;
        let access = at.access()?;
        let status = connection::present_status(&access)?;
        if status.members.iter().any(|member| member.name == *name) {
            bail!(
                "{name} is already a member; if its disk is lost, start it with an empty data directory and a join \
                 token (`balsa token`)"
            );
        }
        if !replaces.is_empty() && !named(&status.members, replaces) {
            bail!("--replaces {replaces}: no such member; run `balsa members list` to list the members");
        }
        let [api_addr, peer_addr] = [api_port, peer_port].map(|port| config::host_port(&address, *port));
        let same = |member: &&pb::Member| member.api_addr == api_addr || member.peer_addr == peer_addr;
        if let Some(taken) = status.members.iter().filter(|member| !is_called(member, replaces)).find(same) {
            let name = &taken.name;
            let remedy = match learner {
                true => format!("run `balsa members remove {name}` first"),
                false => format!("pass --replaces {name}"),
            };
            bail!(
                "--address {address}: {name} already uses this address and port; if {name} is permanently lost, \
                 {remedy}"
            );
        }
        let token = connection::tokens(&access)?.master;
        let server = server_to_join(&connection::present(access, &status), &status, replaces);
        println!("# Configuration of a new master. Copy `vip`, `profile` and `backup` from an existing master.");
        println!("name: {}\ndataDir: {}\naddress: {}", json!(name), json!(data_dir), json!(address));
        println!("apiPort: {api_port}\npeerPort: {peer_port}");
        println!("join:\n  server: {}\n  token: {}", json!(server), json!(token));
        if *learner {
            println!("  learner: true");
        }
        if !replaces.is_empty() {
            println!("  replaces: {}", json!(replaces));
        }
        Ok(())
    }
}

pub(crate) fn run(verb: Verb) -> Result<()> {
    match verb {
        Verb::List { at, output } => list(&at, output),
        Verb::Add(add) => add.run(),
        Verb::Promote { name, at, output } => {
            let done = connection::call_within(&at.access()?, PATIENCE, async |channel| {
                ClusterClient::new(channel).promote_member(pb::PromoteMemberRequest { name: name.clone() }).await
            })?;
            tell(output, &format!("{name} is now a voter"), &done.warning)
        }
        Verb::Remove { name, discard_layers, at, output } => {
            let warning = remove(&at.access()?, &name, discard_layers)?;
            let done_so =
                format!("{name} was removed from the cluster; delete its data directory after its process exits");
            tell(output, &done_so, &warning)
        }
        Verb::Replace { old, new, force, discard_layers, at, output } => {
            let is_done = |members: &[pb::Member]| !named(members, &old) && named(members, &new);
            let done = change(&at.access()?, is_done, async |channel| {
                let request = pb::ReplaceMemberRequest { old: old.clone(), new: new.clone(), force };
                ClusterClient::new(channel).replace_member(master::images::removal(request, discard_layers)).await
            })?;
            tell(output, &format!("{new} replaced {old} as a voter"), &done.warning)
        }
        Verb::Transfer { to, at, output } => {
            let done = connection::call(&at.access()?, async |channel| {
                ClusterClient::new(channel).transfer_leader(pb::TransferLeaderRequest { to: to.clone() }).await
            })?;
            match output {
                Format::Json => println!("{}", json!({"leader": done.leader, "tookMs": done.took_ms})),
                Format::Text => println!("{} is now the leader (took {} ms)", done.leader, done.took_ms),
            }
            Ok(())
        }
    }
}

/// Returns the cluster's warning, if any.
pub(crate) fn remove(access: &Access, name: &str, discards_layers: bool) -> Result<String> {
    let ask = async |channel| {
        let request = pb::RemoveMemberRequest { name: name.into() };
        ClusterClient::new(channel).remove_member(master::images::removal(request, discards_layers)).await
    };
    Ok(change(access, |members| !named(members, name), ask)?.warning)
}

fn is_called(member: &pb::Member, name: &str) -> bool {
    member.name == name || format!("{:x}", member.id) == name
}

fn named(members: &[pb::Member], name: &str) -> bool {
    members.iter().any(|member| is_called(member, name))
}

/// Asks for a change. A first answer that leaves open whether it was made has the next server asked, which may find it
/// made: that is what was wanted, if it was not so before.
fn change<T: Default>(
    access: &Access,
    is_done: impl Fn(&[pb::Member]) -> bool,
    ask: impl AsyncFn(Channel) -> Result<tonic::Response<T>, tonic::Status>,
) -> Result<T> {
    let was_done = is_done(&connection::present_status(access)?.members);
    let n_asked = Cell::new(0);
    let done = connection::call_within(access, PATIENCE, async |channel| {
        n_asked.set(n_asked.get() + 1);
        ask(channel).await
    });
    let is_repeated = done.is_err() && n_asked.get() > 1 && !was_done;
    match is_repeated && connection::present_status(access).is_ok_and(|status| is_done(&status.members)) {
        true => Ok(T::default()),
        false => done,
    }
}

/// Where a new master finds the cluster: at the kubeconfig's own server when that stands for all masters, as a VIP or a
/// balancer does; else at the leader, or at another voter where the leader is to be replaced. (A loopback address is another
/// machine's own.)
fn server_to_join(access: &Access, status: &pb::StatusResponse, replaces: &str) -> String {
    let is_loopback = |address: &str| config::host_of(address).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let of_all = connection::stands_for_all(access, status).filter(|address| !is_loopback(address));
    let stay = status.members.iter().filter(|member| member.voter && !is_called(member, replaces));
    let leader = || stay.max_by_key(|member| member.leader).map(|leader| leader.api_addr.as_str());
    let named = || access.servers.first().map(|server| server.address.as_str());
    of_all.or_else(leader).or_else(named).unwrap_or_default().into()
}

/// The members as the leader tells of them, who alone knows their lag; as any master does when that does
/// not answer. With the ids of those who answered it; none when it could not be asked.
fn told_by_leader(access: Access) -> Result<(pb::StatusResponse, Option<BTreeSet<u64>>)> {
    let mut status = connection::present_status(&access)?;
    let of = |member: &pb::Member| access.at(&member.api_addr);
    let leader = status.members.iter().find(|member| member.leader && member.name != status.answered_by).map(of);
    if let Some(leader) = leader
        && let Ok(told) = connection::cluster_status(&leader)
    {
        status = told;
    }
    let teller = status.members.iter().find(|member| member.name == status.answered_by).map_or(access.clone(), of);
    // Members' own addresses may not lead anywhere from here.
    let answering = match connection::health(&teller).or_else(|_| connection::health(&access)) {
        Ok(health) => Some(health.members.iter().filter(|member| member.answers).map(|member| member.id).collect()),
        Err(error) => {
            eprintln!("warning: cannot determine which members are reachable: {error:#}");
            None
        }
    };
    Ok((status, answering))
}

pub(crate) fn list(at: &Where, output: Format) -> Result<()> {
    let (status, answering) = told_by_leader(at.access()?)?;
    match output {
        Format::Json => {
            let mut members = connection::status_json(&status)["members"].take();
            for (told, member) in members.as_array_mut().into_iter().flatten().zip(&status.members) {
                told.set("answers", json!(answering.as_ref().map(|ids| ids.contains(&member.id))));
            }
            println!("{}", serde_json::to_string_pretty(&members)?);
        }
        Format::Text => crate::status::print_members(&status, answering.as_ref()),
    }
    Ok(())
}

fn tell(output: Format, done: &str, warning: &str) -> Result<()> {
    match output {
        Format::Json => println!("{}", json!({"done": done, "warning": warning})),
        Format::Text => {
            println!("{done}");
            if !warning.is_empty() {
                eprintln!("warning: {warning}");
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_master_is_sent_to_one_that_answers() {
        let (status, access) = crate::status::masters::two_masters();
        let server = |named: &str| server_to_join(&access.at(named), &status, "");
        assert_eq!(server("m1:6443"), "m2:6443", "m1 may be the one that is gone");
        assert_eq!(server("127.0.0.1:6443"), "m2:6443");
        assert_eq!(server("[::1]:6443"), "m2:6443");
        assert_eq!(server("10.0.0.100:6443"), "10.0.0.100:6443", "a VIP");
        assert_eq!(server_to_join(&access.at("m1:6443"), &pb::StatusResponse::default(), ""), "m1:6443");
    }
}
