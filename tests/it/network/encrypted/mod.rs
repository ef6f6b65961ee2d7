//! The encrypted network: on one link, and behind NAT.

mod nat;
mod observing;
mod switch;

use super::lab::{Lab, items};
use super::probe::{Client, echo};
use super::{Scenario, fixture, ingress, missing_rules, policies, run, services};
use crate::cluster::Cluster;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, setsockopt, socket, sockopt};
use serde_json::Value;
use std::net::{IpAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::time::Instant;
use testkit::eventually;

/// Every reply of the fixture has it.
const MARKER: &[u8] = b"\"peer\":\"";

#[test]
fn behind_nat() {
    const STAGES: &[&[Scenario]] = &[
        scenarios![nat::random_ports_and_blocked_udp],
        scenarios![nat::a_node_has_a_unique_address],
        scenarios![observing::the_dashboard_shows_each_path, observing::the_doctor_names_blocked_ports],
        scenarios![observing::an_unreachable_peer_raises_the_alert],
        scenarios![observing::a_node_without_its_tunnel_is_not_ready],
        scenarios![nat::a_connection_survives_its_relay],
        scenarios![nat::a_connection_survives_new_addresses],
        scenarios![nat::a_narrow_path_gets_its_mtu],
        scenarios![nat::idle_peers_send_nothing],
    ];
    run("network::encrypted::behind_nat", STAGES, || {
        Lab::up_by("dual", 3, 2, |flags| Cluster::up_with(&[flags, &["--nat", "random-ports"]].concat()))
    });
}

#[test]
fn after_an_upgrade() {
    const NAME: &str = "network::encrypted::after_an_upgrade";
    const STAGES: &[&[Scenario]] = &[
        scenarios![switch::all_members_are_upgraded],
        scenarios![switch::on_and_off_under_load],
        scenarios![
            policies::recipes,
            services::cluster_ip,
            services::node_port,
            ingress::forwarded_headers,
            ingress::tls
        ],
        scenarios![switch::ipv6_and_a_workers_relay_carry_the_tunnel],
        scenarios![switch::tunnels_need_neither_masters_nor_workers],
        scenarios![missing_rules::no_pod_sends_plain_text],
        scenarios![missing_rules::no_host_replies_in_plain_text],
        scenarios![missing_rules::the_proxy_sends_no_plain_text],
        scenarios![switch::forged_plain_and_revoked_senders_reach_no_pod],
    ];
    run(NAME, STAGES, || {
        let old = crate::upgrade::older_binary(NAME)?;
        Lab::up_by("dual", 1, 3, |flags| Cluster::up_by(&old, flags))
    });
}

#[test]
fn during_an_upgrade_exclusive() {
    const NAME: &str = "network::encrypted::during_an_upgrade_exclusive";
    run(NAME, &[scenarios![switch::each_member_is_upgraded_under_load]], || {
        let old = crate::upgrade::older_binary(NAME)?;
        Lab::up_by("dual", 3, 3, |flags| Cluster::up_by(&old, &[flags, &["--encrypt-network"]].concat()))
    });
}

/// The frames that cross the switch during `work`.
pub(super) fn capture(lab: &Lab, work: impl FnOnce()) -> Vec<Vec<u8>> {
    let open = || socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll).unwrap();
    let (socket, mut buffer) = (lab.on_member("switch").enter(open), vec![0; 1 << 17]);
    setsockopt(&socket, sockopt::RcvBufForce, &(256 << 20)).unwrap();
    work();
    let next =
        || recv(socket.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT).ok().map(|size| buffer[..size].to_vec());
    let frames = Vec::from_iter(std::iter::from_fn(next));
    assert!(!frames.is_empty());
    frames
}

pub(super) fn has_marker(frames: &[Vec<u8>]) -> bool {
    frames.iter().any(|frame| frame.windows(MARKER.len()).any(|window| window == MARKER))
}

fn tunnel_status(lab: &Lab, worker: &str) -> Value {
    let page = lab.cluster.try_kubectl(&["get", "--raw", &format!("/api/v1/nodes/{worker}/proxy/network")], "");
    page.map_or_else(Value::from, |text| serde_json::from_str(&text).unwrap())
}

/// The path from worker-1 to worker-2, if the paths in both directions are as expected.
fn find_paths(lab: &Lab, is_expected: impl Fn(&Value) -> bool) -> Result<Value, String> {
    let status = lab.cluster.json(&["network", "status", "worker-1", "worker-2"]);
    let paths = Vec::from_iter(items(&status["nodes"]).iter().map(|node| &node["peers"][0]));
    if paths.iter().all(|path| is_expected(path)) { Ok(paths[0].clone()) } else { Err(status.to_string()) }
}

/// Waits until worker-1 and worker-2 have such paths to each other, and returns the first one's.
fn wait_for_paths(lab: &Lab, is_expected: impl Fn(&Value) -> bool) -> Value {
    eventually("the paths between the workers", || find_paths(lab, &is_expected))
}

fn open(client: &Client, address: IpAddr, port: u16) -> TcpStream {
    eventually(&format!("a connection to {address}"), || client.connect((address, port).into()))
}

/// A connection from worker-1 to worker-2.
fn open_between_pods(lab: &Lab) -> TcpStream {
    open(&lab.in_pod("client-1"), lab.pod_ips("web-2")[0], fixture::ECHO_PORT)
}

/// The stream's timeout is 5 s.
fn continues(stream: &TcpStream, after: &str) {
    let started = Instant::now();
    echo(stream, 1_000).unwrap_or_else(|error| panic!("{stream:?} after {after}: {error}"));
    println!("the connection continued {:.1?} after {after}", started.elapsed());
}
