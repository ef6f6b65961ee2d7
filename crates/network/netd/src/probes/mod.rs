//! Probes other nodes with ICMP echo requests, on a thread that does nothing else.
//!
//! Their kernels respond, so a node whose worker restarts is not suspected. `netplan::suspicion` has the rules.

pub(crate) mod echo;

use crate::nft_netlink::Reader;
use netplan::Cluster;
use netplan::suspicion::{self, CONNECT_EVERY_MS, Findings, Inputs, Suspects, TICK_MS, Targets, Watch};
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// How often the destinations in use are read. A connection's second SYN comes after a second.
const READ_EVERY: Duration = Duration::from_millis(200);
/// A long list is read less often, so that reading takes at most this part of the time.
const READ_TIME_DIVISOR: u32 = 200;
const READ_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Responses that are read before a tick. A flood must not stop the probes.
const RESPONSES_MAX: usize = 4_096;

/// The worker's side of the thread, which ends when this is dropped.
pub(crate) struct Prober {
    inputs: watch::Sender<Inputs>,
    findings: watch::Receiver<Findings>,
    announcers: BTreeSet<compact_str::CompactString>,
}

impl Prober {
    pub(crate) fn start(findings: watch::Sender<Findings>) -> Prober {
        let (inputs, received) = watch::channel(Inputs::default());
        let prober = Prober { inputs, findings: findings.subscribe(), announcers: BTreeSet::new() };
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            if let Err(error) = runtime.and_then(|runtime| runtime.block_on(probe(received, &findings))) {
                tracing::warn!(%error, "cannot probe other nodes; traffic leaves a dead node only when it is marked");
            }
            findings.send_replace(Findings::default());
        };
        if let Err(error) = std::thread::Builder::new().name("probes".into()).spawn(run) {
            tracing::warn!(%error, "cannot start the thread that probes other nodes");
        }
        prober
    }

    /// Follows a change of the feed, and returns the addresses to avoid.
    pub(crate) fn plan(&mut self, cluster: &Cluster, node: &str, have_nodes_changed: bool) -> Suspects {
        let (avoided, mut inputs) = (self.findings.borrow().avoided.clone(), self.inputs.borrow().clone());
        if have_nodes_changed {
            inputs.targets = Arc::new(Targets::of(cluster, node));
        }
        let announcers = suspicion::announcers(cluster);
        if have_nodes_changed || announcers != self.announcers {
            inputs.standing_by = suspicion::standing_by(cluster, node, &announcers);
        }
        inputs.wanted = suspicion::serving(cluster, &inputs.targets, &avoided);
        inputs.doubted = suspicion::doubted(cluster);
        inputs.ports = suspicion::ports(cluster, &inputs.targets, &avoided);
        self.announcers = announcers;
        self.inputs.send_replace(inputs);
        Suspects::of(cluster, node, &avoided)
    }
}

fn publish(findings: &watch::Sender<Findings>, new: Findings) {
    if *findings.borrow() == new {
        return;
    }
    let old = findings.send_replace(new.clone());
    for node in new.avoided.difference(&old.avoided) {
        tracing::info!(%node, "a node does not respond to probes; new connections avoid it");
    }
    for node in old.avoided.difference(&new.avoided) {
        tracing::info!(%node, "a node is no longer avoided");
    }
}

/// Returns the node if its pod accepts a connection. A refusal can come from this host's own rules.
async fn connect(node: compact_str::CompactString, port: SocketAddr) -> Option<compact_str::CompactString> {
    let connecting = tokio::net::TcpStream::connect(port);
    tokio::time::timeout(Duration::from_millis(CONNECT_EVERY_MS), connecting).await.ok()?.ok()?;
    Some(node)
}

async fn probe(inputs: watch::Receiver<Inputs>, findings: &watch::Sender<Findings>) -> io::Result<()> {
    let (echo, mut reader, mut watch) = (echo::Echo::open()?, Reader::default(), Watch::default());
    let started = Instant::now();
    let now_ms = || started.elapsed().as_millis() as u64;
    let (mut read_at, mut used) = (started, Vec::new());
    let mut connecting: JoinSet<Option<compact_str::CompactString>> = JoinSet::new();
    while inputs.has_changed().is_ok() {
        if Instant::now() >= read_at {
            let reading = Instant::now();
            match read_used(&mut reader) {
                Ok(addresses) => used = addresses,
                Err(error) => tracing::debug!(%error, "cannot read which nodes are in use"),
            }
            let inputs = inputs.borrow().clone();
            watch.update(inputs, &used);
            // A few elements take long only if the thread was interrupted.
            let cost = reading.elapsed().min(Duration::from_micros(10) * used.len() as u32);
            read_at = reading + (cost * READ_TIME_DIVISOR).clamp(READ_EVERY, READ_PAUSE_MAX);
        }
        for (from, sent) in std::iter::from_fn(|| echo.try_receive()).take(RESPONSES_MAX).flatten() {
            watch.receive(from, sent, now_ms());
        }
        let now = now_ms();
        watch.tick(now).into_iter().for_each(|address| echo.send(address, now));
        for node in std::iter::from_fn(|| connecting.try_join_next()).flatten().flatten() {
            watch.connected(&node);
        }
        for (node, port) in watch.due_connections() {
            connecting.spawn(connect(node, port));
        }
        publish(findings, watch.findings());
        let next = if watch.is_idle() { read_at } else { started + Duration::from_millis(now + TICK_MS) };
        let mut pause = std::pin::pin!(sleep_until(next));
        while Instant::now() < next {
            tokio::select! {
                biased;
                () = &mut pause => break,
                response = echo.receive() => response.into_iter().for_each(|(from, sent)| watch.receive(from, sent, now_ms())),
            }
        }
    }
    Ok(())
}

/// The destinations in use.
fn read_used(reader: &mut Reader) -> std::io::Result<Vec<std::net::IpAddr>> {
    let [v4, v6] = netplan::nft::Family::ALL.map(|family| reader.elements(family, netplan::suspicion::USED_SET));
    Ok(v4?.into_iter().chain(v6?).map(|element| element.address).collect())
}
