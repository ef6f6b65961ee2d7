//! `balsa network`: changes the settings of the encrypted network, and waits for the workers.

mod status;

use anyhow::{Context, Result, bail, ensure};
use cli_support::connection::Where;
use cli_support::output::Format;
use cli_support::rest::Rest;
use mesh::Phase;
use netplan::encryption::is_site_local;
use netplan::model;
use netplan::registration::Registration;
use objects::encryption::{ENCRYPTION, KEY_ROTATION, WIREGUARD};
use objects::kinds::node::{CAPABILITY_NETWORK, condition, has_capability};
use objects::views::{ConfigMap, Node};
use objects::{Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

const SETTINGS: &str = "/api/v1/namespaces/kube-system/configmaps/balsa-network";
const REQUEST_MAX: Duration = Duration::from_secs(10);
const WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(crate) enum Mode {
    On,
    Off,
}

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Show the path between each pair of nodes, with its round trip and its last handshake.
    ///
    /// Paths without traffic are checked too, if at most 32 nodes are shown.
    #[command(after_help = "Examples:\n  balsa network status\n  balsa network status worker-1 -o json")]
    Status {
        /// Show only the paths from these nodes.
        nodes: Vec<String>,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
        #[command(flatten)]
        at: Where,
    },
    /// Switch encryption on or off, and wait until every ready node has followed.
    #[command(after_help = "Examples:\n  balsa network encryption on")]
    Encryption {
        /// The new setting.
        mode: Mode,
        /// Switch it off although workers behind NAT lose their pod network.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        at: Where,
    },
    /// Replace the WireGuard key of every worker, and wait until every ready node has published its new one.
    #[command(after_help = "Examples:\n  balsa network rotate-keys")]
    RotateKeys {
        #[command(flatten)]
        at: Where,
    },
}

/// A node with a pod network.
struct Worker {
    registration: Option<Registration>,
    is_ready: bool,
    is_behind_nat: bool,
}

impl Worker {
    fn phase(&self) -> Phase {
        self.registration.and_then(|registration| registration.phase).unwrap_or_default()
    }

    fn key(&self) -> Option<mesh::PublicKey> {
        self.registration.map(|registration| registration.identity.key)
    }
}

async fn workers(rest: &Rest) -> Result<BTreeMap<String, Worker>> {
    let list = rest.get("/api/v1/nodes").await?.context("the server has no list of Nodes")?;
    let nodes = list["items"].as_array().into_iter().flatten().filter(|node| has_capability(node, CAPABILITY_NETWORK));
    let nodes = Vec::from_iter(nodes);
    let models = Vec::from_iter(nodes.iter().copied().map(netplan::registration::node));
    let worker = |node: &Value, is_behind_nat| Worker {
        registration: Registration::read(node),
        is_ready: condition(node, "Ready") == "True",
        is_behind_nat,
    };
    let named = |(node, is_behind_nat)| (Node::of(node).name().into(), worker(node, is_behind_nat));
    Ok(nodes.into_iter().zip(behind_nat(&models)).map(named).collect())
}

/// The masters see no NAT for a worker at their own site. A worker on the Internet still reaches it only through NAT.
fn behind_nat(nodes: &[model::Node]) -> Vec<bool> {
    let is_private = |node: &model::Node| node.addresses.iter().copied().any(is_site_local);
    let is_public = |node: &model::Node| node.addresses.iter().any(IpAddr::is_ipv4) && !is_private(node);
    let has_public = nodes.iter().any(is_public);
    let is_translated = |node: &model::Node| is_private(node) && node.public.iter().any(|address| !node.has(*address));
    nodes.iter().map(|node| node.is_behind_nat() || has_public && is_translated(node)).collect()
}

async fn is_on(rest: &Rest) -> Result<bool> {
    let settings = rest.get(SETTINGS).await?.context("the ConfigMap kube-system/balsa-network does not exist")?;
    Ok(ConfigMap::of(&settings).data().get(ENCRYPTION).map(str::trim) == Some(WIREGUARD))
}

/// `progress` returns `None` for a worker that is done, and otherwise describes its state.
async fn wait(rest: &Rest, progress: impl Fn(&str, &Worker) -> Option<&'static str>) -> Result<()> {
    let started = Instant::now();
    loop {
        let (mut pending, mut absent) = (Vec::new(), Vec::new());
        for (name, worker) in workers(rest).await? {
            let list = if worker.is_ready { &mut pending } else { &mut absent };
            list.extend(progress(&name, &worker).map(|state| format!("{name} ({state})")));
        }
        if pending.is_empty() {
            if !absent.is_empty() {
                eprintln!("warning: these nodes are not ready, and follow when they return: {}", absent.join(", "));
            }
            return Ok(());
        }
        if started.elapsed() > WAIT_MAX {
            bail!(
                "the change continues, but still waits for {}; see `balsa network status`. A node stays in the phase \
                 Accepting, and sends plain text, until its paths to the other nodes work",
                pending.join(", ")
            );
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn switch(rest: &Rest, mode: Mode, is_forced: bool) -> Result<()> {
    if mode == Mode::Off && !is_forced {
        let names =
            Vec::from_iter(workers(rest).await?.into_iter().filter(|(_, one)| one.is_behind_nat).map(|(name, _)| name));
        ensure!(
            names.is_empty(),
            "these workers are behind NAT, and need encryption: {}; pass --force to continue",
            names.join(", ")
        );
    }
    let (value, goal) = if mode == Mode::On { (WIREGUARD, Phase::Enforced) } else { ("off", Phase::Off) };
    rest.merge(SETTINGS, &json!({"data": {ENCRYPTION: value}})).await?;
    wait(rest, |_, worker| (worker.phase() != goal).then(|| worker.phase().name())).await?;
    println!("Encryption is {}.", if mode == Mode::On { "on" } else { "off" });
    Ok(())
}

async fn rotate_keys(rest: &Rest) -> Result<()> {
    ensure!(is_on(rest).await?, "encryption is off; run `balsa network encryption on` first");
    let before = workers(rest).await?;
    rest.merge(SETTINGS, &json!({"data": {KEY_ROTATION: format!("{:016x}", cli_support::seed())}})).await?;
    wait(rest, |name, worker| (before.get(name)?.key() == worker.key()).then_some("old key")).await?;
    println!("Every ready node has a new key.");
    Ok(())
}

pub(crate) fn run(command: Command) -> Result<()> {
    let (Command::Status { at, .. } | Command::Encryption { at, .. } | Command::RotateKeys { at }) = &command;
    let access = at.access()?;
    let rest = Rest::of(&access, REQUEST_MAX)?;
    cli_support::multi_thread("network", 1)?.block_on(async {
        match command {
            Command::Status { nodes, output, .. } => status::print(&rest, &nodes, output).await,
            Command::Encryption { mode, force, .. } => switch(&rest, mode, force).await,
            Command::RotateKeys { .. } => rotate_keys(&rest).await,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rented_server_is_behind_nat_only_for_a_worker_on_the_internet() {
        let node = |address: &str, public: &[&str]| model::Node {
            addresses: vec![address.parse().unwrap()],
            public: public.iter().map(|address| address.parse().unwrap()).collect(),
            ..model::Node::default()
        };
        let rented = node("172.31.0.5", &["203.0.113.10"]);
        assert_eq!(behind_nat(&[rented.clone(), node("172.31.0.6", &["203.0.113.11"])]), [false, false]);
        assert_eq!(behind_nat(&[rented, node("203.0.113.11", &[])]), [true, false]);
    }
}
