//! The commands that list, move, back up and restore volumes, and those that manage the cluster's bucket.
//!
//! They only write requests and read their results. None keeps a state of its own, so each can be repeated.

pub mod api;
pub mod backup;
pub mod bucket;
pub mod choice;
pub mod list;
pub mod moves;
pub mod restore;

use anyhow::{Result, bail, ensure};
use api::{Api, Name};
use cli_support::connection::Where;
use cli_support::eprintln;
use std::io::IsTerminal;

/// Selects the cluster and the namespace.
#[derive(clap::Args)]
pub struct Place {
    /// Namespace of the claims. Defaults to that of the kubeconfig's context.
    #[arg(short, long)]
    namespace: Option<String>,
    #[command(flatten)]
    at: Where,
}

impl Place {
    pub fn api(&self) -> Result<Api> {
        Api::new(self.at.access()?)
    }

    fn namespace<'a>(&'a self, api: &'a Api) -> &'a str {
        self.namespace.as_deref().or(api.access.namespace.as_deref()).unwrap_or("default")
    }

    fn claim(&self, api: &Api, text: &str) -> Result<Name> {
        moves::parse_claim(text, self.namespace.as_deref(), api.access.namespace.as_deref())
    }
}

/// A value that makes a request differ from every earlier one.
fn nonce() -> String {
    format!("{:x}", cli_support::seed())
}

pub fn confirm(question: &str, is_confirmed: bool) -> Result<()> {
    if is_confirmed {
        return Ok(());
    }
    ensure!(std::io::stdin().is_terminal(), "cannot prompt for confirmation; pass --yes to continue");
    eprintln!("{question} Type yes to continue:");
    let mut typed = String::new();
    std::io::stdin().read_line(&mut typed)?;
    if typed.trim() != "yes" {
        bail!("nothing was changed");
    }
    Ok(())
}

/// Prints each failure, and fails if there is one.
pub fn all_of(results: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let mut failures = Vec::from_iter(results.into_iter().filter_map(Result::err));
    let Some(last) = failures.pop() else { return Ok(()) };
    failures.iter().for_each(|error| eprintln!("error: {error:#}"));
    Err(last)
}
