//! `balsa app volumes`, `backups`, `backup` and `restore`: the commands of `balsa volume`, for the claims of a project.

use super::Scope;
use crate::kind::Kind;
use crate::object;
use anyhow::{Result, ensure};
use backup_catalog::api::Claim;
use cli_support::output::Format;
use cli_support::println;
use std::collections::BTreeSet;
use volume_commands::api::{Api, Name};
use volume_commands::backup::{self, Task};
use volume_commands::{list, restore};

#[derive(clap::Args)]
pub struct Volumes {
    /// The volumes, by the names of their claims. Defaults to all.
    volumes: Vec<String>,
    #[command(flatten)]
    scope: Scope,
}

#[derive(clap::Args)]
pub struct List {
    #[command(flatten)]
    volumes: Volumes,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(clap::Args)]
pub struct Restore {
    #[command(flatten)]
    volumes: Volumes,
    #[command(flatten)]
    selection: restore::Selection,
}

#[derive(clap::Subcommand)]
pub enum Command {
    /// List the volumes, with their nodes, their sizes on disk and their last backups.
    #[command(after_help = "Examples:\n  balsa app volumes")]
    Volumes(List),
    /// List the backups of the volumes.
    #[command(after_help = "Examples:\n  balsa app backups\n  balsa app backups db-data")]
    Backups(List),
    /// Back up the volumes now.
    #[command(after_help = "Examples:\n  balsa app backup")]
    Backup(Volumes),
    /// Restore the volumes from their backups. The replaced data stays for a day.
    #[command(
        after_help = "Examples:\n  balsa app restore\n  balsa app restore db-data --time 36h\n  balsa app restore --undo"
    )]
    Restore(Restore),
}

struct Selected {
    api: Api,
    namespace: String,
    names: BTreeSet<String>,
}

impl Volumes {
    fn select(&self) -> Result<Selected> {
        let (access, namespace, all) = crate::block_on(async {
            let project = self.scope.project().await?;
            let objects = project.read(&[Kind::Claim]).await?;
            let all = BTreeSet::from_iter(
                project.live(&objects).own(&[Kind::Claim]).map(|claim| object::name(claim).to_string()),
            );
            Ok((project.cluster.rest.access(), project.namespace, all))
        })?;
        let named = BTreeSet::from_iter(self.volumes.iter().map(|name| compose::label(name)));
        if let Some(unknown) = named.difference(&all).next() {
            anyhow::bail!("the project has no volume {unknown:?}; `balsa app volumes` lists them");
        }
        Ok(Selected { api: Api::new(access)?, namespace, names: if named.is_empty() { all } else { named } })
    }

    /// Without names, this leaves out the volumes that have neither a schedule nor a backup.
    fn protected(&self) -> Result<(Api, Vec<Claim>)> {
        let Selected { api, namespace, names } = self.select()?;
        let mut claims = list::claims(&api, &namespace)?;
        claims.retain(|claim| names.contains(&claim.name));
        if self.volumes.is_empty() {
            let is_left_out = |claim: &mut Claim| !claim.unprotected.is_empty() && claim.n_backups == 0;
            for claim in claims.extract_if(.., is_left_out) {
                println!("Skipping {}, because {}.", claim.name, claim.unprotected);
            }
        }
        ensure!(!claims.is_empty(), "the project has no volume with backups");
        Ok((api, claims))
    }
}

pub(super) fn run(command: &Command) -> Result<()> {
    match command {
        Command::Volumes(args) => {
            let Selected { api, namespace, names } = args.volumes.select()?;
            let mut claims = list::claims(&api, &namespace)?;
            claims.retain(|claim| names.contains(&claim.name));
            list::print_claims(&api, claims, args.output)
        }
        Command::Backups(args) => {
            let Selected { api, namespace, names } = args.volumes.select()?;
            list::print_backups(&api, &namespace, |name| names.contains(name), args.output)
        }
        Command::Backup(volumes) => {
            let (api, claims) = volumes.protected()?;
            backup::perform(&api, &claims, Task::Backup)
        }
        Command::Restore(args) => {
            let (api, claims) = args.volumes.protected()?;
            ensure!(
                args.selection.backup.is_none() || claims.len() == 1,
                "--backup is of one volume; name that volume"
            );
            let names = claims.into_iter().map(|claim| Name { namespace: claim.namespace, name: claim.name });
            restore::in_place(&api, &Vec::from_iter(names), &args.selection)
        }
    }
}
