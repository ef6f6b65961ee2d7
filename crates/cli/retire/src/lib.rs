//! `balsa node drain`, `resume` and `retire`, and `balsa volume restore --lost`, which retires every lost host.
//!
//! They only write requests and read their results. None keeps a state outside the cluster, so each can be repeated.

mod application;
mod copies;
mod cordon;
mod drain;
mod forecast;
mod host;
mod maintenance;
mod plan;
mod remote;
mod snapshot;
mod steps;
#[cfg(test)]
mod tests;
mod total_loss;

pub use total_loss::run as all_lost;

use anyhow::{Result, bail};
use cli_support::connection::Where;
use cli_support::{eprintln, println};
use client::Access;
use forecast::Goal;
use host::Host;
use plan::Plan;
use std::io::IsTerminal;
use volume_commands::api::Api;

#[derive(clap::Subcommand)]
pub enum Verb {
    /// Empty a host, so that it can be rebooted.
    ///
    /// Prints a plan, cordons the node, and starts the replacement of each stateless pod before that pod stops. Hands over
    /// leadership and addresses, and returns when the applications serve again. Pods with local volumes stay until the
    /// shutdown. Run the same command again to continue after an interruption. See "Patch the hosts" in
    /// docs/operations/runbooks.md.
    #[command(after_help = "Examples:\n  \
        balsa node drain host-3 --dry-run\n  \
        balsa node drain host-3\n  \
        balsa node drain host-3 --move-volumes --to host-1")]
    Drain(DrainArgs),
    /// Return a drained host to service, or abandon its retirement.
    ///
    /// Waits for its node and its master, uncordons the node, and returns when the node's pods are ready.
    #[command(after_help = "Examples:\n  balsa node resume host-3")]
    Resume(ResumeArgs),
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
pub struct DrainArgs {
    /// Name of the host's node, or of its master.
    name: String,
    /// Also move the volumes, with their pods. They do not move back.
    #[arg(long)]
    move_volumes: bool,
    /// Node for all volumes. By default, the scheduler chooses one for each.
    #[arg(long, value_name = "NODE", requires = "move_volumes")]
    to: Option<String>,
    /// Bytes per second for each volume, such as 50Mi. Defaults to the claim's own limit, or 100Mi.
    #[arg(long, requires = "move_volumes", value_parser = rate)]
    rate: Option<String>,
    /// Print the plan, and change nothing. Exits with 1 if something blocks it.
    #[arg(long)]
    dry_run: bool,
    /// Continue although the plan lists losses, such as that of the quorum.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    at: Where,
}

#[derive(clap::Args)]
pub struct ResumeArgs {
    /// Name of the host's node, or of its master.
    name: String,
    /// Do not wait for the node, the master or the pods.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    at: Where,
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
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    at: Where,
}

#[derive(clap::Args, Default)]
struct Options {
    /// Continue although the plan lists losses, such as pods without a controller, or snapshots.
    #[arg(long)]
    force: bool,
    /// Node for all volumes. By default, the scheduler chooses one for each.
    #[arg(long, value_name = "NODE", conflicts_with = "lost")]
    to: Option<String>,
    /// Continue even if the master may have the last copy of an image layer.
    #[arg(long)]
    discard_layers: bool,
    /// Bytes per second for each volume, such as 50Mi. Defaults to the claim's own limit, or 100Mi.
    #[arg(long, conflicts_with = "lost", value_parser = rate)]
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

/// The masters would reject a wrong rate only after the node is cordoned.
fn rate(text: &str) -> Result<String, &'static str> {
    let claim = objects::json!({"metadata": {"annotations": {volume_moves::RATE: text}}});
    let mut errors = Default::default();
    volume_moves::validate(objects::views::Object::of(&claim), None, &mut errors);
    if errors.is_empty() { Ok(text.into()) } else { Err("must be the bytes per second, from 1Mi to 100Gi") }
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

fn print(plan: &Plan, host: &Host) {
    plan.lines(host).iter().for_each(|line| println!("{}", cli_support::text::printable(line)));
}

fn plan_for_lost(api: &Api, host: &Host) -> Result<Plan> {
    let copies = copies::of_host(api, host)?;
    let plan = Plan::of_lost(host, copies, cli_support::now(), |claim| api.plan_move(claim, "", true))?;
    print(&plan, host);
    Ok(plan)
}

fn connect(name: &str, at: &Where) -> Result<(Api, Host)> {
    if !objects::validate::is_dns_subdomain(name) {
        bail!("{name:?} is not the name of a node or a master");
    }
    let access = at.access()?;
    let host = Host::read(&Api::new(access.clone())?, name)?;
    // The kubeconfig may list only the master that is about to leave.
    Ok((Api::new(host.access_without_it(&access))?, host))
}

fn drain(args: DrainArgs, membership: &dyn Membership) -> Result<()> {
    let (api, host) = connect(&args.name, &args.at)?;
    if host.node.is_none() && host.master.is_none() {
        bail!("no node or master is named {}; run `balsa get nodes` and `balsa members list`", args.name);
    }
    let options = Options { force: args.force, to: args.to, rate: args.rate, discard_layers: false };
    let steps = steps::Steps { api: &api, membership, args: &options, host: &host };
    let plan = steps.plan(&host, Goal::Drain { moves_volumes: args.move_volumes })?;
    print(&plan, &host);
    plan.check(&host.name, args.force, "nothing was changed")?;
    if args.dry_run { Ok(()) } else { steps.drain(&plan) }
}

fn retire(args: &Args, membership: &dyn Membership) -> Result<()> {
    let name = args.name.as_str();
    let (api, host) = connect(name, &args.at)?;
    if host.node.is_none() && host.master.is_none() && host.volumes.is_empty() {
        if !membership.has_retired(&api.access, name)? {
            bail!("no node or master is named {name}; run `balsa get nodes` and `balsa members list`");
        }
        println!("{name} is already retired.");
        return Ok(());
    }
    let steps = steps::Steps { api: &api, membership, args: &args.options, host: &host };
    let plan = if args.lost {
        plan_for_lost(&api, &host)?
    } else {
        steps.plan(&host, Goal::Retire).inspect(|plan| print(plan, &host))?
    };
    plan.check(name, args.options.force || args.lost, "nothing was changed")?;
    if args.dry_run {
        return Ok(());
    }
    if !args.lost {
        return steps.retire(&plan);
    }
    if !args.yes {
        confirm(name)?;
    }
    steps.retire_lost(&plan)
}

pub fn run(verb: Verb, membership: &dyn Membership) -> Result<()> {
    match verb {
        Verb::Drain(args) => drain(args, membership),
        Verb::Resume(args) => {
            let (api, host) = connect(&args.name, &args.at)?;
            maintenance::resume(&api, &host, !args.no_wait)
        }
        Verb::Retire(args) => retire(&args, membership),
    }
}
