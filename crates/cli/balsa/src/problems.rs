//! `balsa problems`.

use anyhow::Result;
use cli_support::connection::Where;
use cli_support::output::Format;
use cli_support::problems::List;
use cli_support::text;
use std::time::Duration;

const HAS_ALARM: u8 = 1;
const UNKNOWN: u8 = 2;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    at: Where,
    /// List only what affects this namespace. Defaults to the whole cluster, or to the kubeconfig's namespace if you may
    /// read no more.
    #[arg(short, long)]
    namespace: Option<String>,
    /// Also list the problems that have ended in this time, such as 24h or 7d, with their Events.
    #[arg(long, value_parser = text::duration)]
    since: Option<Duration>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

fn is_forbidden(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(client::Error::Refused(status)) if status.code() == tonic::Code::PermissionDenied)
}

fn fetch(args: &Args) -> Result<List> {
    let access = args.at.access()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let fetch = |namespace: &str| runtime.block_on(List::fetch(&access, namespace, args.since.map(text::ago)));
    match (fetch(args.namespace.as_deref().unwrap_or_default()), &access.namespace) {
        (Err(error), Some(own)) if args.namespace.is_none() && is_forbidden(&error) => {
            eprintln!("Listing only the namespace {own}.");
            fetch(own)
        }
        (result, _) => result,
    }
}

/// Returns the exit code.
pub(crate) fn run(args: &Args) -> u8 {
    let list = match fetch(args) {
        Ok(list) => list,
        Err(error) => {
            eprintln!("error: {error:#}");
            return UNKNOWN;
        }
    };
    match args.output {
        Format::Json => println!("{:#}", list.to_json()),
        Format::Text => println!("{}", list.to_text(usize::MAX, cli_support::now())),
    }
    match list.alarms().next() {
        Some(_) => HAS_ALARM,
        None if list.doubt.is_empty() => 0,
        None => UNKNOWN,
    }
}
