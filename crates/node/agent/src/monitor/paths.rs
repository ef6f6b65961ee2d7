//! The page, the metrics and the reported faults of the encrypted network. All but `add_to` block.

use super::State;
use mesh::status::{PathState, Status};
use std::io;
use telemetry::Scrape;
use tunnel::control::Process;

fn status(state: &State, checks_idle_peers: bool) -> io::Result<Status> {
    let process = Process(&state.options.network.as_ref().ok_or(io::ErrorKind::NotFound)?.run_dir);
    tokio::runtime::Handle::current().block_on(async {
        if checks_idle_peers {
            return process.check().await;
        }
        process.status().await
    })
}

pub(super) fn page(state: &State, checks_idle_peers: bool) -> String {
    if let Some(failure) = state.tunnel.failure() {
        return objects::json!({"error": failure.message}).to_string();
    }
    match status(state, checks_idle_peers) {
        Ok(status) => objects::json!(status).to_string(),
        Err(error) => objects::json!({"error": format!("the tunnel process does not respond: {error}")}).to_string(),
    }
}

fn has_device(state: &State) -> bool {
    state.options.network.is_some() && nix::net::if_::if_nametoindex(mesh::DEVICE).is_ok()
}

pub(super) async fn add_to(state: &State, report: &mut metering::Report) {
    const STATUS_MAX: std::time::Duration = std::time::Duration::from_secs(1);
    const UNREACHABLE_MAX: usize = 50;
    if let Some(failure) = state.tunnel.failure() {
        report.tunnel_error = failure.message;
        return;
    }
    let Some(network) = state.options.network.as_ref() else { return };
    if !has_device(state) {
        return;
    }
    match tokio::time::timeout(STATUS_MAX, Process(&network.run_dir).status()).await {
        Ok(Ok(status)) => {
            let unreachable = status.peers.into_iter().filter(|peer| peer.path == PathState::Unreachable);
            report.unreachable = unreachable.take(UNREACHABLE_MAX).map(|peer| peer.name).collect();
        }
        Ok(Err(_)) | Err(_) => report.tunnel_error = "the tunnel process does not respond".into(),
    }
}

pub(super) fn add_metrics(state: &State, scrape: &mut Scrape) {
    if !has_device(state) && state.tunnel.failure().is_none() {
        return;
    }
    let status = status(state, false);
    scrape.add("balsa_tunnel_up", "Whether the tunnel process responds.", &[], status.is_ok().into());
    let Ok(status) = status else { return };
    scrape.add("balsa_tunnel_relays", "Relays that this node is connected to.", &[], status.relays.len() as f64);
    for path in PathState::ALL {
        let n = status.peers.iter().filter(|peer| peer.path == path).count();
        scrape.add(
            "balsa_tunnel_peers",
            "Other nodes, by the state of their path.",
            &[("path", path.name())],
            n as f64,
        );
    }
    if let Some(longest) = status.peers.iter().filter_map(|peer| peer.round_trip_microseconds).max() {
        let help = "The longest round trip to a peer that is in use.";
        scrape.add("balsa_tunnel_longest_round_trip_seconds", help, &[], longest as f64 / 1e6);
    }
    for (reason, n) in status.dropped.by_reason() {
        let help = "Packets that the tunnel process dropped.";
        scrape.add("balsa_tunnel_dropped_packets_total", help, &[("reason", reason)], n as f64);
    }
}
