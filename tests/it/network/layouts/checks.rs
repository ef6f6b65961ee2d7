//! What must hold in every layout, before and after its event.

use super::capture::Capture;
use super::sites::{Sites, client, output};
use super::traffic::{self, Flow, Target, Worker, for_all, named};
use super::{events, forgotten};
use crate::network::dns_wire;
use crate::network::lab::{cluster_ips, items};
use crate::network::probe::Client;
use generators::layouts::{BALANCED_PORT, Event, Host, Layout, Link, Network, Topology};
use serde_json::Value;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::eventually;

/// TCP repeats a lost SYN after 1, 3 and 7 s.
pub(super) const REQUEST_MAX: Duration = Duration::from_secs(10);
/// A lossy path gives way within half a minute.
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// Several packets of the full size.
const LARGE: usize = 8_000;

/// The output of `balsa network status`.
pub(super) struct Status(Value);

impl Status {
    fn read(sites: &Sites) -> Result<Status, String> {
        Ok(Status(serde_json::from_str(&sites.balsa("network status -o json")?).unwrap()))
    }

    fn of(&self, node: &str, list: &str) -> &[Value] {
        items(&self.0["nodes"]).iter().find(|one| one["name"] == node).map_or(&[], |node| items(&node[list]))
    }

    fn peer(&self, from: &str, to: &str) -> &Value {
        self.of(from, "peers").iter().find(|peer| peer["name"] == to).unwrap_or(&Value::Null)
    }

    /// Why a flow's address is not tunneled to its node.
    pub(super) fn exception(&self, flow: &Flow) -> Option<&str> {
        let is_it = |one: &&Value| one["node"] == flow.hosts[1] && one["address"] == flow.to.ip().to_string();
        self.of(flow.hosts[0], "exceptions").iter().find(is_it)?["reason"].as_str()
    }

    pub(super) fn has_exceptions(&self, [one, other]: [&str; 2]) -> bool {
        let lists = |from: &str, to: &str| self.of(from, "exceptions").iter().any(|exception| exception["node"] == to);
        lists(one, other) || lists(other, one)
    }
}

fn pairs(topology: &Topology) -> impl Iterator<Item = (&Host, &Host)> {
    topology.workers().flat_map(|from| topology.workers().filter(move |to| *to != from).map(move |to| (from, to)))
}

/// Waits until every pair of workers has the best path that the layout allows.
pub(super) fn settle(sites: &Sites) -> Status {
    let topology = &sites.topology;
    let started = Instant::now();
    let (status, waited) = eventually("the best paths", || {
        let waited = started.elapsed();
        let status = Status::read(sites)?;
        for (from, to) in pairs(topology) {
            let peer = status.peer(from.name, to.name);
            let is_right = if topology.layout.link.needs_relay() && [from, to].contains(&topology.far()) {
                peer["path"] == "relayed"
            } else {
                peer["path"] == "direct" || !topology.has_direct_path(from, to)
            };
            if !is_right || peer["verified"] != true {
                return Err(format!("the path from {} to {}: {peer}", from.name, to.name));
            }
        }
        Ok((status, waited))
    });
    assert!(waited < SETTLE_MAX, "the workers had their best paths only after {waited:?}");
    status
}

pub(super) fn all_succeed(results: Vec<Result<(), String>>) -> Result<(), String> {
    let errors = Vec::from_iter(results.into_iter().filter_map(Result::err));
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

/// Returns the flows that the tunnel carries.
fn check_flows(sites: &Sites, workers: &[Worker], status: &Status) -> Vec<Flow> {
    let (mut tunneled, mut dropped) = (Vec::new(), Vec::new());
    for flow in traffic::flows(sites, workers) {
        let host = |i: usize| &workers.iter().find(|worker| worker.host.name == flow.hosts[i]).unwrap().host;
        let has_udp = sites.topology.layout.link != Link::UdpBlocked || !flow.hosts.contains(&"far");
        let is_provable = has_udp && sites.topology.receiver(host(0), flow.to.ip()) == Some(host(1));
        match status.exception(&flow) {
            None => tunneled.push(flow),
            Some("public" | "otherNode") => {}
            // A lost challenge is repeated only after a pause.
            Some(reason) if is_provable && sites.topology.layout.link != Link::Loss => panic!("{flow:?} is {reason}"),
            Some("behindNat") => {}
            Some(_) => dropped.push(flow),
        }
    }
    assert!(tunneled.iter().filter(|flow| flow.target == Target::Node).count() >= pairs(&sites.topology).count());
    eventually("large requests through the tunnel", || {
        all_succeed(for_all(&tunneled, |flow| flow.request(LARGE, REQUEST_MAX)))
    });
    let reached = for_all(&dropped, |flow| flow.request(0, Duration::from_secs(1)).is_ok());
    for (flow, _) in dropped.iter().zip(reached).filter(|(_, is_reached)| *is_reached) {
        assert_eq!(Status::read(sites).unwrap().exception(flow), None, "{flow:?} is listed as dropped");
    }
    tunneled
}

/// The capture must show WireGuard's datagrams exactly on a path that is called direct.
fn check_status(sites: &Sites, flows: &[Flow], capture: &Capture) {
    const BYTES: usize = 60_000;
    let flow = flows.iter().find(|flow| flow.hosts == ["near", "far"] && flow.target == Target::Pod).unwrap();
    eventually("the status to match the capture", || {
        let page = sites.balsa("network status far -o json")?;
        let path = Status(serde_json::from_str(&page).unwrap()).peer("far", "near")["path"].clone();
        let before = capture.direct_bytes();
        flow.request(BYTES, REQUEST_MAX)?;
        let seen = capture.direct_bytes() - before;
        if (seen >= BYTES / 2) == (path == "direct") {
            Ok(())
        } else {
            Err(format!("{seen} bytes of UDP on a path that is {path}"))
        }
    });
}

pub(super) fn api_address(sites: &Sites) -> SocketAddr {
    (cluster_ips(named(&sites.get("services"), "kubernetes"))[0], 443).into()
}

fn check_api_and_dns(sites: &Sites, workers: &[Worker]) {
    let url = format!("https://{}/livez", api_address(sites));
    let server = cluster_ips(named(&sites.get("services -n kube-system"), "kube-dns"))[0];
    let expected = cluster_ips(named(&sites.get("services"), "pod-far"))[0];
    for Worker { pod, .. } in workers {
        // Each of three masters is missed by nine connections once in 38 times.
        let curl = || {
            output(
                Command::new("curl")
                    .args(["-fsSk", "-m", "3", "-H", "connection: close"])
                    .args([&url; 9])
                    .arg("--fail-early"),
            )
        };
        eventually("the requests of a pod", || pod.enter(curl).map_err(|error| format!("{}: {error}", pod.name)));
        let ty = if expected.is_ipv4() { "A" } else { "AAAA" };
        let query = || dns_wire::query(pod, server, false, ty, "pod-far.default.svc.cluster.local");
        let answers = eventually("a DNS response", || query().map_err(|error| format!("DNS of {}: {error}", pod.name)));
        assert!(answers.concat().contains(&expected.to_string()), "{answers:?}");
    }
}

/// A stream has its own connection from the worker to the master that asked for it.
fn check_streams(sites: &Sites, workers: &[Worker]) {
    for Worker { pod, .. } in workers.iter().cycle().take(3 * workers.len()) {
        sites.balsa(&format!("exec {} -- true", pod.name)).unwrap();
    }
}

/// The clients for which a published address is meant: the visitor, or else the routers of the sites that have it.
fn clients_of(topology: &Topology, address: IpAddr) -> Vec<Client> {
    let has_address = |network: &&Network| {
        let is_pool =
            topology.pool().is_some_and(|[first, last]| (first..=last).contains(&address)) && network.number == 1;
        is_pool
            || topology
                .workers()
                .any(|host| host.network == **network && topology.address(host, address.is_ipv4()) == address)
    };
    let mut clients = Vec::new();
    for network in topology.networks.iter().filter(has_address) {
        if network.is_translated(address.is_ipv4()) || network.site.is_home() {
            clients.push(client(&network.router()));
        }
    }
    if clients.is_empty() { vec![Client::new("the visitor", None)] } else { clients }
}

fn check_published(sites: &Sites) {
    let topology = &sites.topology;
    for (kind, name, port) in [("ingresses", "site", 80), ("services", "balanced", BALANCED_PORT)] {
        eventually("the published addresses", || {
            let list = sites.get(kind);
            let entries = items(&named(&list, name)["status"]["loadBalancer"]["ingress"]);
            let texts = Vec::from_iter(
                entries.iter().flat_map(|entry| [&entry["ip"], &entry["hostname"]]).filter_map(Value::as_str),
            );
            let stated = topology.workers().filter_map(|host| topology.public_flag(host));
            let is_pooled = kind == "services" && topology.pool().is_some();
            let mut missing = stated.filter(|public| !is_pooled && !texts.iter().any(|text| public.starts_with(text)));
            if texts.is_empty() || missing.next().is_some() {
                return Err(format!("{name} publishes {texts:?}"));
            }
            let mut requests = Vec::new();
            for address in texts.iter().flat_map(|text| (*text, port).to_socket_addrs().unwrap()) {
                requests.extend(clients_of(topology, address.ip()).into_iter().map(|client| (client, address)));
            }
            all_succeed(for_all(&requests, |(client, to)| {
                traffic::request(client, *to, "/public/3000", "pod-far", REQUEST_MAX)
            }))
        });
    }
}

/// A copy of the first master's kubeconfig works from the Internet.
fn check_kubeconfig(sites: &Sites) {
    if sites.topology.public_flag(&sites.topology.hosts[0]).is_some() {
        let mut command = Command::new("kubectl");
        command.args(["--context", "balsa-public", "get", "--raw", "/readyz"]).env("KUBECONFIG", sites.kubeconfig());
        output(&mut command).unwrap();
    }
}

fn check_all(sites: &Sites, workers: &[Worker], capture: &Capture) -> Vec<Flow> {
    let flows = check_flows(sites, workers, &settle(sites));
    check_api_and_dns(sites, workers);
    check_streams(sites, workers);
    check_published(sites);
    check_status(sites, &flows, capture);
    flows
}

pub(super) fn run(layout: Layout, dir: &Path) {
    let (sites, started) = (Sites::build(Topology::of(layout), dir), Instant::now());
    let note = |step: &str| println!("[{:5.1} s] {step}", started.elapsed().as_secs_f64());
    sites.set_up();
    check_kubeconfig(&sites);
    note("the nodes are ready");
    let workers = traffic::deploy(&sites);
    note("the pods run");
    let capture = if layout.event == Event::SwitchOn {
        events::switch_on(&sites, &workers)
    } else {
        let capture = Capture::start(&sites.topology);
        let flows = check_all(&sites, &workers, &capture);
        capture.assert_no_plain_text("before the event");
        note("all works before the event");
        events::disturb(&sites, &workers, flows);
        capture
    };
    note("the event is over");
    let flows = check_all(&sites, &workers, &capture);
    capture.assert_no_plain_text("after the event");
    forgotten::send_late(&sites, &flows);
    check_status(&sites, &flows, &capture);
    capture.assert_no_plain_text("on forgotten connections");
}
