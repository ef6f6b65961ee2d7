//! `balsa network status`: asks each worker for its paths.

use super::{Worker, is_on, workers};
use crate::user::print_table;
use anyhow::{Context, Result, bail};
use cli_support::output::Format;
use cli_support::rest::Rest;
use futures::StreamExt;
use mesh::Phase;
use mesh::status::{Backend, Exception, PathState, Peer, Status};
use serde::Serialize;

/// Checking all pairs costs the square of the number of nodes.
const CHECKED_MAX: usize = 32;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeStatus {
    name: String,
    phase: Phase,
    behind_nat: bool,
    #[serde(flatten)]
    tunnel: Option<Status>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

async fn read(rest: &Rest, name: &str, page: &str) -> Result<Status> {
    let page = rest.get(&format!("/api/v1/nodes/{name}/proxy/{page}")).await?.context("the Node no longer exists")?;
    if let Some(error) = page["error"].as_str() {
        bail!("{error}");
    }
    Ok(serde_json::from_value(page)?)
}

async fn ask(rest: &Rest, (name, worker): (String, Worker), page: &str, is_on: bool) -> NodeStatus {
    let mut node =
        NodeStatus { name, phase: worker.phase(), behind_nat: worker.is_behind_nat, tunnel: None, error: None };
    if is_on || node.phase != Phase::Off {
        match read(rest, &node.name, page).await {
            Ok(status) => node.tunnel = Some(status),
            Err(error) => node.error = Some(format!("{error:#}")),
        }
    }
    node
}

fn problem(tunnel: &Status) -> Option<String> {
    if tunnel.peers.iter().any(|peer| peer.path == PathState::Unreachable) {
        if tunnel.relays.iter().any(|relay| relay.carries_data) {
            return Some("a peer is unreachable; run `balsa doctor` on both nodes".into());
        }
        return Some("no reachable member relays; check `relays` in the ConfigMap kube-system/balsa-network".into());
    }
    let (peer, fault) = tunnel.peers.iter().find_map(|peer| Some((peer, peer.direct_fault?)))?;
    Some(format!("the direct path to {} {}", peer.name, fault.description()))
}

fn node_row(node: &NodeStatus) -> Vec<Option<String>> {
    let tunnel = node.tunnel.as_ref();
    vec![
        Some(node.name.clone()),
        Some(node.phase.name().into()),
        tunnel.map(|tunnel| if tunnel.backend == Backend::Kernel { "kernel" } else { "userspace" }.into()),
        Some(if node.behind_nat { "yes" } else { "no" }.into()),
        tunnel.map(|tunnel| tunnel.relays.iter().filter(|relay| relay.carries_data).count().to_string()),
        node.error.clone().or_else(|| problem(tunnel?)),
    ]
}

fn path_row(from: &str, peer: &Peer) -> Vec<Option<String>> {
    vec![
        Some(from.into()),
        Some(peer.name.clone()),
        Some(peer.path.name().into()),
        peer.via.clone(),
        peer.round_trip_microseconds.map(|time| format!("{:.1}ms", time as f64 / 1e3)),
        peer.handshake_age_seconds.map(|age| format!("{age}s ago")),
        peer.mtu.map(|mtu| mtu.to_string()),
    ]
}

fn exception_row(from: &str, exception: &Exception) -> Vec<Option<String>> {
    let Exception { node, address, reason } = exception;
    [from, node, &address.to_string(), reason.effect(), reason.description()].map(|text| Some(text.into())).into()
}

fn print_exceptions(nodes: &[NodeStatus]) {
    let mut rows = Vec::new();
    for node in nodes {
        let exceptions = node.tunnel.iter().flat_map(|tunnel| &tunnel.exceptions);
        rows.extend(exceptions.map(|exception| exception_row(&node.name, exception)));
    }
    if !rows.is_empty() {
        table(&["FROM", "TO", "ADDRESS", "POD TRAFFIC", "REASON"], rows.into_iter());
    }
    println!("\nOutside the tunnel on every node: the API, which uses TLS, and the hosts' own connections.");
}

/// Workers choose some of the text, which must not control the terminal.
fn table(header: &[&str], rows: impl Iterator<Item = Vec<Option<String>>>) {
    let cell = |text: Option<String>| text.map_or("-".into(), |text| text.replace(char::is_control, " "));
    let mut all = vec![Vec::from_iter(header.iter().map(ToString::to_string))];
    all.extend(rows.map(|row| row.into_iter().map(cell).collect()));
    println!("");
    print_table(&all);
}

pub(super) async fn print(rest: &Rest, names: &[String], output: Format) -> Result<()> {
    let (is_on, mut workers) = (is_on(rest).await?, workers(rest).await?);
    if let Some(name) = names.iter().find(|name| !workers.contains_key(*name)) {
        bail!("{name:?} is not a node with a pod network; run `balsa get nodes` to list the nodes");
    }
    let goal = if is_on { Phase::Enforced } else { Phase::Off };
    let state = match (is_on, workers.values().all(|worker| worker.phase() == goal || !worker.is_ready)) {
        (true, true) => "on",
        (true, false) => "switching on",
        (false, false) => "switching off",
        (false, true) => "off",
    };
    workers.retain(|name, _| names.is_empty() || names.contains(name));
    let page = if workers.len() <= CHECKED_MAX { "network/check" } else { "network" };
    let nodes: Vec<_> = futures::stream::iter(workers)
        .map(|worker| ask(rest, worker, page, is_on))
        .buffered(CHECKED_MAX)
        .collect()
        .await;
    if let Format::Json = output {
        println!("{:#}", objects::json!({"encryption": state, "nodes": nodes}));
        return Ok(());
    }
    println!("Encryption is {state}.");
    if is_on || nodes.iter().any(|node| node.phase != Phase::Off) {
        table(&["NODE", "PHASE", "BACKEND", "NAT", "RELAYS", "PROBLEM"], nodes.iter().map(node_row));
        let paths = nodes
            .iter()
            .flat_map(|node| node.tunnel.iter().flat_map(|one| &one.peers).map(|peer| path_row(&node.name, peer)));
        table(&["FROM", "TO", "PATH", "VIA", "ROUND TRIP", "HANDSHAKE", "MTU"], paths);
        print_exceptions(&nodes);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_relay_is_a_problem_only_if_a_peer_needs_it() {
        let of = |path: &str| problem(&serde_json::from_value(objects::json!({"peers": [{"path": path}]})).unwrap());
        assert!(of("direct").is_none() && of("unreachable").unwrap().contains("`relays`"));
    }

    #[test]
    fn a_relayed_path_says_what_is_wrong_with_the_direct_one() {
        let status = objects::json!({"peers": [{"name": "a", "path": "relayed", "directFault": "lossy"}]});
        assert_eq!(
            problem(&serde_json::from_value(status).unwrap()).unwrap(),
            "the direct path to a loses many packets"
        );
    }
}
