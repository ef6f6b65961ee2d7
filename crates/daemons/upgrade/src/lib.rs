//! `balsa upgrade`: replaces the program on every host of a running cluster, one member at a time.
//!
//! A separate process on each host, the agent, installs the package and restarts the member. It does not depend on the
//! member's version, and still runs when the new build does not start.

mod agent;
mod callers;
mod host;
mod installation;
mod members;
mod package;
mod pod_check;
mod protocol;
mod rollout;

use anyhow::Result;
use cli_support::connection::Where;
use std::path::PathBuf;

/// Saves a backup of the cluster to a file.
pub type SaveBackup<'a> = &'a dyn Fn(PathBuf, Where) -> Result<()>;

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[command(flatten)]
    options: rollout::Options,
}

#[derive(clap::Args)]
struct Target {
    #[command(flatten)]
    at: Where,
    /// TCP port of the agents.
    #[arg(long, default_value_t = protocol::PORT)]
    port: u16,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Raise the feature level after all members are upgraded. Afterward, only a backup leads back to the old version.
    #[command(after_help = "Examples:\n  balsa upgrade finish")]
    Finish(Target),
    /// Show the package that each member runs.
    #[command(after_help = "Examples:\n  balsa upgrade status")]
    Status(Target),
    /// Let the cluster's administrators upgrade this host. The service balsa-upgrade runs this command.
    #[command(after_help = "Examples:\n  balsa upgrade agent")]
    Agent(agent::Options),
}

impl Args {
    /// Whether this is the long-running agent.
    pub fn is_agent(&self) -> bool {
        matches!(self.verb, Some(Verb::Agent(_)))
    }
}

pub fn run(args: Args, save_backup: SaveBackup) -> Result<()> {
    match args.verb {
        None => rollout::run(&args.options, save_backup),
        Some(Verb::Finish(target)) => rollout::finish(&target),
        Some(Verb::Status(target)) => rollout::status(&target),
        Some(Verb::Agent(options)) => agent::run(options),
    }
}
