//! `balsa notify`: the receivers of messages about problems, and silences.

mod receivers;
mod silences;

use anyhow::Result;
use cli_support::connection::Where;
use cli_support::output::Format;
use cli_support::rest::Rest;
use std::time::Duration;

const REQUEST_MAX: Duration = Duration::from_secs(15);

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// Send a test message to a URL, and then a message whenever a problem opens or ends.
    ///
    /// The test is sent from a master. If it fails, nothing is stored.
    #[command(after_help = "Examples:\n  \
        balsa notify add https://ntfy.sh/TOPIC\n  \
        balsa notify add http://10.0.0.9:9093 --format alertmanager\n  \
        balsa notify add https://hc-ping.com/UUID --format heartbeat\n  \
        balsa notify add - --name team --format slack < url.txt")]
    Add(receivers::Add),
    /// List the receivers and the silences.
    #[command(after_help = "Examples:\n  balsa notify list\n  balsa notify list -o json")]
    List {
        #[command(flatten)]
        at: Where,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Send a test message to a receiver.
    #[command(after_help = "Examples:\n  balsa notify test ntfy")]
    Test(Named),
    /// Remove a receiver.
    #[command(after_help = "Examples:\n  balsa notify remove ntfy")]
    Remove(Named),
    /// Send no message about a problem for a time. It stays in the list.
    #[command(after_help = "Examples:\n  \
        balsa notify silence shop/deployment.web --for 2h\n  \
        balsa notify silence all --for 30m\n  \
        balsa notify silence all --for 0")]
    Silence(silences::Args),
}

#[derive(clap::Args)]
pub(crate) struct Named {
    /// The receiver's name, as `balsa notify list` prints it.
    name: String,
    #[command(flatten)]
    at: Where,
}

fn connect(at: &Where) -> Result<Rest> {
    Rest::of(&at.access()?, REQUEST_MAX)
}

/// The path of a Secret or a ConfigMap of the cluster, or with an empty name that of their list.
fn path(plural: &str, name: &str) -> String {
    let path = format!("/api/v1/namespaces/{}/{plural}/{name}", objects::problem::CLUSTER_NAMESPACE);
    path.trim_end_matches('/').into()
}

async fn list(rest: &Rest, output: Format) -> Result<()> {
    let (receivers, silences) = tokio::try_join!(receivers::list(rest), silences::list(rest))?;
    if output == Format::Json {
        println!("{:#}", objects::json!({"receivers": receivers, "silences": silences}));
        return Ok(());
    }
    receivers::print(&receivers);
    silences.iter().for_each(|(problem, until)| println!("{problem} is silenced until {until}"));
    Ok(())
}

pub(crate) fn run(verb: Verb) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match verb {
        Verb::Add(args) => {
            let settings = args.settings()?;
            runtime.block_on(receivers::add(&connect(&args.at)?, args.name.as_deref(), &settings))
        }
        Verb::List { at, output } => runtime.block_on(list(&connect(&at)?, output)),
        Verb::Test(Named { name, at }) => runtime.block_on(receivers::test(&connect(&at)?, &name)),
        Verb::Remove(Named { name, at }) => runtime.block_on(receivers::remove(&connect(&at)?, &name)),
        Verb::Silence(args) => runtime.block_on(silences::set(&connect(&args.at)?, &args)),
    }
}
