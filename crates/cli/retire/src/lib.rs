//! `balsa node retire`, and `balsa volume restore --lost`, which retires every lost host.
//!
//! Both only write requests and read their results. Neither keeps a state of its own, so each can be repeated.

mod copies;
mod drain;
mod host;
mod plan;
mod steps;
mod total_loss;

pub use total_loss::run as all_lost;

use anyhow::{Result, bail};
use cli_support::connection::Where;
use cli_support::{eprintln, println};
use client::Access;
use host::Host;
use plan::Plan;
use std::io::IsTerminal;
use volume_commands::api::Api;

#[derive(clap::Subcommand)]
pub enum Verb {
    /// Remove a host from the cluster, with its volumes, its pods and its master.
    ///
    /// Prints a plan, cordons the node, moves its volumes, drains it, removes the master on the same host, and revokes the
    /// worker. Run the same command again to continue after an interruption. See "Retire a host" in
    /// docs/operations/runbooks.md.
    #[command(after_help = "Examples:\n  \
        balsa node retire host-3 --dry-run\n  \
        balsa node retire host-3\n  \
        balsa node retire --lost host-3")]
    Retire(Args),
}

#[derive(clap::Args)]
pub struct Args {
    /// Name of the host's node, or of its master.
    name: String,
    /// The host will not return. Restore its volumes from their newest copies, and lose all later writes.
    #[arg(long)]
    lost: bool,
    /// Print the plan, and change nothing. Exits with 1 if something blocks it.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation before --lost.
    #[arg(long)]
    yes: bool,
    /// Continue although the plan lists losses, such as pods without a controller, or snapshots.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    at: Where,
}

#[derive(clap::Args, Default)]
struct Options {
    /// Continue even if the master may have the last copy of an image layer.
    #[arg(long)]
    discard_layers: bool,
    /// Bytes per second for each volume, such as 50Mi. Defaults to the claim's own limit, or 100Mi.
    #[arg(long, conflicts_with = "lost")]
    rate: Option<String>,
}

/// The changes that other commands of the binary also make.
pub trait Membership {
    fn has_retired(&self, access: &Access, node: &str) -> Result<bool>;
    /// Revokes the worker's certificates as those of a retired host. Returns after its session is closed.
    fn retire_worker(&self, access: &Access, node: &str) -> Result<()>;
    /// Returns the cluster's warning, if any.
    fn remove_master(&self, access: &Access, name: &str, discards_layers: bool) -> Result<String>;
}

fn confirm(name: &str) -> Result<()> {
    if !std::io::stdin().is_terminal() {
        bail!("cannot prompt for confirmation; pass --yes to continue");
    }
    eprintln!("Keep the host switched off. Type its name to continue:");
    let mut typed = String::new();
    std::io::stdin().read_line(&mut typed)?;
    if typed.trim() != name {
        bail!("the name does not match; nothing was changed");
    }
    Ok(())
}

fn print_plan(api: &Api, host: &Host, is_lost: bool) -> Result<Plan> {
    let copies = if is_lost { copies::of_host(api, host)? } else { Default::default() };
    let plan = Plan::of(host, is_lost, copies, cli_support::now(), |claim| api.plan_move(claim, "", is_lost))?;
    plan.lines(host).iter().for_each(|line| println!("{}", cli_support::text::printable(line)));
    Ok(plan)
}

pub fn run(Verb::Retire(args): Verb, membership: &dyn Membership) -> Result<()> {
    let name = args.name.as_str();
    if !objects::validate::is_dns_subdomain(name) {
        bail!("{name:?} is not the name of a node or a master");
    }
    let access = args.at.access()?;
    let host = Host::read(&Api::new(access.clone())?, name)?;
    // The kubeconfig may list only the master that is about to leave.
    let api = Api::new(host.access_without_it(&access))?;
    if host.node.is_none() && host.master.is_none() && host.volumes.is_empty() {
        if !membership.has_retired(&api.access, name)? {
            bail!("no node or master is named {name}; run `balsa get nodes` and `balsa members list`");
        }
        println!("{name} is already retired.");
        return Ok(());
    }
    let plan = print_plan(&api, &host, args.lost)?;
    if !plan.blockers.is_empty() {
        bail!("{name} cannot be retired until the blockers are resolved; nothing was changed");
    }
    if !plan.losses.is_empty() && !args.force && !args.lost {
        bail!("{name} has data or pods that would be lost; remove them, or pass --force");
    }
    if args.dry_run {
        return Ok(());
    }
    let steps = steps::Steps { api: &api, membership, args: &args.options, host: &host };
    if !args.lost {
        return steps.retire();
    }
    if !args.yes {
        confirm(name)?;
    }
    steps.retire_lost(&plan)
}
