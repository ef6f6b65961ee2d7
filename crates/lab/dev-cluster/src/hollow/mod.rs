//! `balsa hollow`: many simulated workers in one process, each with its own certificate and gRPC session.

mod reports;
mod session;

use anyhow::{Context, Result, ensure};
use cli_support::connection::{Where, call, objects_client};
use cli_support::println;
use client::Access;
use protos::objects as pb;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Workers that register at once.
const JOINING_MAX: usize = 32;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    at: Where,
    /// Number of workers.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=50_000))]
    nodes: u32,
    /// The nodes are named PREFIX-1 to PREFIX-N.
    #[arg(long, default_value = "hollow")]
    prefix: String,
    /// CPU of each node.
    #[arg(long, default_value = "32", value_parser = quantity)]
    cpu: String,
    /// Memory of each node.
    #[arg(long, default_value = "128Gi", value_parser = quantity)]
    memory: String,
    /// Number of pods that each node can hold.
    #[arg(long, default_value_t = 110)]
    pods: u16,
    /// Number of zones over which the nodes are spread.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    zones: u32,
    /// Leave out the taint `balsa.dev/hollow`, so that any pod can be placed on these nodes.
    #[arg(long)]
    no_taint: bool,
    /// Report no status for pods, so that another program can write it.
    #[arg(long)]
    no_pod_status: bool,
    /// Do not receive the feed of nodes, Services and policies. Its cost grows with the square of the number of nodes.
    #[arg(long)]
    no_feed: bool,
    /// Print a line whenever 99 % of the workers have received a new value of this entry of the feed, such as
    /// `endpointslice/default/web`.
    #[arg(long, value_name = "KEY", conflicts_with = "no_feed")]
    trace: Option<String>,
}

fn quantity(text: &str) -> Result<String, &'static str> {
    objects::Quantity::parse(text)
        .filter(|amount| !amount.is_negative())
        .map(|_| text.into())
        .ok_or("must be a quantity such as 8 or 64Gi")
}

/// What all workers share.
struct Fleet {
    args: Args,
    access: Access,
    authority: pki::Authority,
    boot_id: String,
    joining: tokio::sync::Semaphore,
    n_connected: AtomicUsize,
    n_addresses: AtomicUsize,
    /// How many workers have received each value of the traced entry.
    traced: std::sync::Mutex<std::collections::HashMap<Vec<u8>, u32>>,
}

impl Fleet {
    fn trace(&self, entry: &protos::dispatch::FeedEntry) {
        if self.args.trace.as_ref() != Some(&entry.key) {
            return;
        }
        let mut traced = self.traced.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let n_workers = traced.entry(entry.value.to_vec()).or_default();
        *n_workers += 1;
        if *n_workers == (self.args.nodes * 99).div_ceil(100) {
            println!(
                "99 % of the workers have {}: {}",
                entry.key,
                String::from_utf8_lossy(&protos::packing::unpack(&entry.value))
            );
        }
    }
}

/// A simulated worker must not take the place of a real one.
fn check_names(access: &Access, args: &Args) -> Result<()> {
    ensure!(
        objects::validate::is_dns_label(&format!("{}-{}", args.prefix, args.nodes)),
        "--prefix: must be a short name of lower case letters, digits and '-'"
    );
    let is_ours = |name: &str| {
        name.strip_prefix(&format!("{}-", args.prefix))
            .and_then(|i| i.parse().ok())
            .is_some_and(|i| (1..=args.nodes).contains(&i))
    };
    let nodes = cli_support::connection::nodes(access)?;
    let real =
        nodes.iter().find(|(name, node)| is_ours(name) && objects::ValueExt::label(*node, reports::LABEL).is_none());
    real.map_or(Ok(()), |(name, _)| {
        Err(anyhow::anyhow!("--prefix: the node {name} exists and is not hollow; choose another prefix"))
    })
}

pub fn run(args: Args) -> Result<()> {
    let access = args.at.access()?;
    check_names(&access, &args)?;
    let key = pb::Key {
        resource: "secrets".into(),
        namespace: member::authority::NAMESPACE.into(),
        name: member::authority::NAME.into(),
        ..Default::default()
    };
    let secret = call(&access, async |channel| {
        objects_client(channel).get(pb::GetRequest { key: Some(key.clone()), ..Default::default() }).await
    });
    let authority = member::authority::authority(&serde_json::from_slice(
        &secret.context("issuing worker certificates requires an administrator's kubeconfig")?.json,
    )?);
    cli_support::allow_open_files();
    let (joining, boot_id) = (tokio::sync::Semaphore::new(JOINING_MAX), format!("{:x}", cli_support::seed()));
    let fleet = Arc::new(Fleet {
        args,
        access,
        authority,
        boot_id,
        joining,
        n_connected: AtomicUsize::new(0),
        n_addresses: AtomicUsize::new(0),
        traced: Default::default(),
    });
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(async {
        let mut workers: tokio::task::JoinSet<_> =
            (1..=fleet.args.nodes).map(|i| session::keep(fleet.clone(), i)).collect();
        tokio::select! {
            stopped = cli_support::stop_signal() => drop(stopped?),
            Some(failed) = workers.join_next() => failed??,
            () = show_progress(&fleet) => {}
        }
        println!("Stopped. To remove the nodes: kubectl delete nodes -l {}={}", reports::LABEL, fleet.args.prefix);
        Ok(())
    })
}

async fn show_progress(fleet: &Fleet) {
    let mut shown = None;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let n = fleet.n_connected.load(Ordering::Relaxed);
        if shown.replace(n) != Some(n) {
            println!("{n} of {} workers are connected", fleet.args.nodes);
        }
    }
}
