//! `balsa import`: brings applications over from another cluster, from manifests or from a Compose file.
//!
//! A source yields objects, `classify` decides what happens to each, and `target` checks or creates them.

mod add_ons;
mod classes;
mod classify;
mod clean;
mod compose;
mod report;
mod source;
mod target;
mod traefik;
mod update;

use anyhow::{Result, bail};
use cli_support::connection::Where;
use cli_support::output::Format;
use cli_support::rest::Rest;
use cli_support::{eprintln, println};
use report::Report;
use source::Source;
use std::path::PathBuf;
use std::time::Duration;

/// Above the longest timeout of an admission webhook, which is 30 s.
const REQUEST_MAX: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
pub struct Args {
    /// The kubeconfig of a cluster, a manifest, a directory of manifests, or a Compose file.
    source: PathBuf,
    /// Create the objects. Without this flag, nothing is changed.
    #[arg(long)]
    apply: bool,
    /// Do not check the objects against a Balsa cluster. The report then misses unsupported fields.
    #[arg(long, conflicts_with = "apply")]
    offline: bool,
    /// Context of the source kubeconfig. Defaults to its current context.
    #[arg(long)]
    context: Option<String>,
    /// From a cluster, import only this namespace, and the cluster-scoped objects. Otherwise, the namespace of objects that
    /// have none. Defaults to `default` for manifests, and to the project name for a Compose file.
    #[arg(short, long)]
    namespace: Option<String>,
    /// Compose profile to enable. Can be repeated.
    #[arg(long)]
    profile: Vec<String>,
    #[command(flatten)]
    at: Where,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

async fn read(args: &Args, target_ca: Option<&str>) -> Result<Report> {
    let namespace = args.namespace.as_deref();
    let source = Source::detect(&args.source)?;
    if args.context.is_some() && !matches!(source, Source::Cluster) {
        bail!("--context: {} is not a kubeconfig", args.source.display());
    }
    if !args.profile.is_empty() && !matches!(source, Source::Compose(_)) {
        bail!("--profile: {} is not a Compose file", args.source.display());
    }
    match source {
        Source::Compose(file) => compose::read(&file, namespace, &args.profile),
        Source::Manifests(files) => Ok(source::manifests(&files, namespace.unwrap_or("default"))),
        Source::Cluster => {
            let config = client::Kubeconfig::read(&args.source, args.context.as_deref())?;
            if target_ca == Some(config.access.ca.as_str()) {
                bail!("the source is the target cluster; pass the Balsa cluster's kubeconfig with --kubeconfig");
            }
            // Other servers in a kubeconfig can belong to other clusters.
            let own = config.access.servers.first().map_or("", |server| server.address.as_str());
            source::cluster(&Rest::new(&config.access.at(own), config.login, REQUEST_MAX)?, namespace).await
        }
    }
}

async fn import(args: &Args) -> Result<()> {
    let access = if args.offline { None } else { Some(args.at.access()?) };
    let mut report = read(args, access.as_ref().map(|access| access.ca.as_str())).await?;
    let rest = access.as_ref().map(|access| Rest::of(access, REQUEST_MAX)).transpose()?;
    if let Some((rest, access)) = rest.as_ref().zip(access.as_ref()) {
        let address = access.servers.first().map_or("", |server| server.address.as_str());
        target::require_balsa(&rest.get("/version").await?.unwrap_or_default(), address)?;
        eprintln!("The target is the Balsa cluster at {address}.");
        target::check(rest, &mut report).await?;
    }
    if args.output == Format::Text {
        println!("{}", report.text());
    }
    if let (true, Some(rest)) = (args.apply, &rest) {
        target::apply(rest, &mut report).await?;
    }
    match args.output {
        Format::Json => println!("{}", serde_json::to_string_pretty(&report)?),
        Format::Text if args.apply => println!("{}", report.outcomes()),
        Format::Text => eprintln!("Nothing was changed. Pass --apply to create the objects."),
    }
    match report.entries.iter().filter(|entry| matches!(entry.outcome, Some(report::Outcome::Failed(_)))).count() {
        0 => Ok(()),
        n => bail!("{n} objects were not imported; correct the causes and run the command again"),
    }
}

pub fn run(args: &Args) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(import(args))
}
