//! Checks the encrypted network: that nodes with public addresses use it, and that its ports are open.

use super::{Finding, Level, firewall};
use crate::host::is_public;
use anyhow::Result;
use cli_support::rest::Rest;
use member::config::{MasterConfig, WorkerConfig};
use member::files::DataDir;
use mesh::PORT;
use mesh::status::{PathFault, PathState, Status};
use netplan::registration::Registration;
use objects::kinds::node::{CAPABILITY_NETWORK, has_capability, internal_addresses};
use std::net::IpAddr;
use std::time::Duration;
use tunnel::control::Process;

const CHECK: &str = "network";
/// Two rounds of requests for the node's public endpoint.
const PROBE_TIME: Duration = Duration::from_millis(3_500);
const LISTED_MAX: usize = 5;

fn list(items: impl Iterator<Item: ToString>) -> Option<String> {
    let items = Vec::from_iter(items.take(LISTED_MAX + 1).map(|item| item.to_string()));
    match items.len() {
        0 => None,
        1..=LISTED_MAX => Some(items.join(", ")),
        _ => Some(items[..LISTED_MAX].join(", ") + " and others"),
    }
}

fn unencrypted(addresses: impl Iterator<Item = IpAddr>) -> Option<Finding> {
    let message = format!(
        "pod traffic is not encrypted, and nodes have public addresses: {}",
        list(addresses.filter(is_public))?
    );
    Some(Finding::new(Level::Warning, CHECK, message, "Run `balsa network encryption on`."))
}

/// The direct paths that pass probes and not the traffic, and the addresses that pods cannot reach.
fn of_faults(status: &Status) -> Vec<Finding> {
    let mut findings = Vec::new();
    for fault in [PathFault::DropsWireGuard, PathFault::Lossy] {
        for (path, effect) in [
            (PathState::Relayed, "a relay carries that traffic"),
            (PathState::Direct, "no relay works better"),
            (PathState::Unreachable, "no relay works either"),
        ] {
            let peers = status.peers.iter().filter(|peer| peer.direct_fault == Some(fault) && peer.path == path);
            let Some(names) = list(peers.map(|peer| &peer.name)) else { continue };
            let message = format!("the direct path to {names} {}, and {effect}", fault.description());
            let remedy = format!("Check the lines and the firewalls between the nodes for udp/{PORT}.");
            findings.push(Finding::new(Level::Warning, CHECK, message, remedy));
        }
    }
    let dropped = status.exceptions.iter().filter(|exception| exception.reason.is_dropped());
    if let Some(addresses) = list(dropped.map(|exception| format!("{} of {}", exception.address, exception.node))) {
        let message = format!("pods cannot reach the address {addresses}");
        findings.push(Finding::new(Level::Warning, CHECK, message, "`balsa network status` gives the reason."));
    }
    findings
}

fn of_tunnel(status: &Status) -> Vec<Finding> {
    let peers = |path| {
        let without_fault = status.peers.iter().filter(|peer| peer.direct_fault.is_none());
        list(without_fault.filter(|peer| peer.path == path).map(|peer| &peer.name))
    };
    let open_port = format!("Allow udp/{PORT} between the nodes, or forward it on one of their routers.");
    let mut findings = Vec::new();
    if status.relays.is_empty() {
        let remedy = "Allow TCP to the masters' API port, without a proxy that ends TLS.";
        findings.push(Finding::new(Level::Warning, CHECK, "no relay is reachable", remedy));
    } else if status.relays.iter().all(|relay| relay.reflected.is_none()) {
        let port = status.relays[0].address.port();
        let message = format!("no relay responds on udp/{port} to datagrams from udp/{PORT}");
        findings.push(Finding::new(
            Level::Warning,
            CHECK,
            message,
            "Allow both ports, so that nodes behind NAT find direct paths.",
        ));
    }
    if let Some(names) = peers(PathState::Relayed) {
        let message = format!("udp/{PORT} is blocked on the way to {names}, so a relay carries that traffic");
        findings.push(Finding::new(Level::Warning, CHECK, message, &open_port));
    }
    if let Some(names) = peers(PathState::Unreachable) {
        let message = format!("neither udp/{PORT} nor a relay reaches {names}");
        findings.push(Finding::new(Level::Warning, CHECK, message, format!("Check that they run. {open_port}")));
    }
    findings.extend(of_faults(status));
    if findings.is_empty() {
        findings.push(Finding::ok(CHECK, "the tunnel has a direct path to every other node"));
    }
    findings
}

fn probe(worker: &WorkerConfig) -> Result<Status> {
    let run_dir = DataDir(worker.data_dir.clone()).run_dir()?;
    cli_support::multi_thread("doctor", 1)?.block_on(async {
        let (checked, ()) = tokio::join!(Process(&run_dir).check(), tokio::time::sleep(PROBE_TIME));
        checked?;
        Ok(Process(&run_dir).status().await?)
    })
}

pub(super) fn of_worker(worker: &WorkerConfig) -> Vec<Finding> {
    if nix::net::if_::if_nametoindex(mesh::DEVICE).is_err() {
        return Vec::from_iter(unencrypted(worker.address.parse().into_iter().chain(worker.secondary_address)));
    }
    let mut findings = probe(worker).map(|status| of_tunnel(&status)).unwrap_or_else(|error| {
        let message = format!("the tunnel process does not respond: {error:#}");
        vec![Finding::new(Level::Warning, CHECK, message, "Start the worker, and run this command as root.")]
    });
    findings.extend(
        Some(firewall::check(&[firewall::open(&worker.address, "udp", PORT)]))
            .filter(|finding| finding.level != Level::Ok),
    );
    findings
}

/// Reports nothing unless the master has an administrator's kubeconfig, and the cluster responds.
pub(super) fn of_master(master: &MasterConfig) -> Option<Finding> {
    let access = cli_support::kubeconfig::read(&master.data_dir.join("admin.kubeconfig")).ok()?;
    let rest = Rest::of(&access, Duration::from_secs(2)).ok()?;
    let list = cli_support::multi_thread("doctor", 1).ok()?.block_on(rest.get("/api/v1/nodes")).ok()??;
    let nodes = list["items"].as_array()?.iter().filter(|node| has_capability(node, CAPABILITY_NETWORK));
    if nodes.clone().any(|node| Registration::read(node).is_some()) {
        return Some(firewall::check(&[firewall::open(&master.address, "udp", master.api_port)]))
            .filter(|finding| finding.level != Level::Ok);
    }
    unencrypted(nodes.flat_map(internal_addresses))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_addresses_need_encryption() {
        let addresses =
            ["10.0.0.1", "100.64.0.1", "fd00::1", "203.0.113.1", "2001:db8::1"].map(|text| text.parse().unwrap());
        assert!(unencrypted(addresses.into_iter()).unwrap().message.ends_with(": 203.0.113.1, 2001:db8::1"));
        assert!(unencrypted(addresses.into_iter().take(3)).is_none());
    }

    #[test]
    fn blocked_ports_are_named() {
        let relay = objects::json!({"name": "m", "address": "192.0.2.1:6443", "carriesData": true});
        let status = objects::json!({"relays": [relay], "peers": [{"name": "a", "path": "relayed"}, {"name": "b", "path": "direct"}]});
        let findings = of_tunnel(&serde_json::from_value(status).unwrap());
        assert!(findings[0].message.contains("udp/6443"));
        assert!(findings[1].message.starts_with("udp/51871 is blocked on the way to a,"));
    }

    #[test]
    fn a_path_that_passes_only_probes_is_not_called_blocked_or_direct() {
        let relay =
            objects::json!({"name": "m", "address": "192.0.2.1:6443", "carriesData": true, "reflected": "192.0.2.2:1"});
        let peers = objects::json!([{"name": "a", "path": "relayed", "directFault": "dropsWireGuard"}]);
        let exceptions = objects::json!([{"node": "b", "address": "192.0.2.3", "reason": "unproven"}]);
        let status = objects::json!({"relays": [relay], "peers": peers, "exceptions": exceptions});
        let findings = of_tunnel(&serde_json::from_value(status).unwrap());
        assert_eq!(
            Vec::from_iter(findings.iter().map(|finding| finding.message.as_str())),
            [
                "the direct path to a drops WireGuard's packets, and a relay carries that traffic",
                "pods cannot reach the address 192.0.2.3 of b"
            ]
        );
    }
}
