//! Two workers with the same private address, each behind its own NAT.

use super::{capture, continues, has_marker, open_between_pods, tunnel_status, wait_for_paths};
use crate::network::hosts::mesh;
use crate::network::lab::{Family, Lab, WEB, cluster_ips, is_ready};
use crate::network::probe::{check, echo};
use serde_json::json;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use testkit::eventually;

/// Changes both routers. Taking a link down ends the translations that it has.
fn set_routers(lab: &Lab, ports: &str, filter: &str) {
    for router in ["worker-1-router", "worker-2-router"] {
        let rules = format!(
            "flush chain router postrouting; add rule router postrouting oifname eth0 masquerade {ports}; \
             flush chain router forward; add rule router forward {filter}"
        );
        let route = format!("ip route add default via {}", lab.outside_ip(Family::V4));
        lab.shell(router, &format!("nft '{rules}'; ip link set eth0 down; ip link set eth0 up; {route}"));
    }
}

/// Whether an Ethernet frame has an IPv4 datagram from the tunnel's port.
fn is_tunnels(frame: &[u8]) -> bool {
    frame.get(23) == Some(&17) && frame.get(34..36) == Some(&51_871_u16.to_be_bytes())
}

fn transfer(lab: &Lab) {
    lab.pod_ips("web-2").into_iter().for_each(|ip| lab.in_pod("client-1").transfer(ip));
}

pub(super) fn random_ports_and_blocked_udp(lab: &Lab) {
    let mut probes = mesh(lab);
    for ip in cluster_ips(&lab.expose("paths", json!({}))) {
        let clients = [lab.in_pod("client-1"), lab.in_pod("client-2"), lab.on_node(1)];
        probes.extend(clients.iter().flat_map(|client| client.both(ip, [80, 80])).map(|probe| probe.reaches(WEB)));
    }
    for filter in ["counter", "meta l4proto udp drop"] {
        set_routers(lab, "fully-random", filter);
        assert!(!has_marker(&capture(lab, || check(filter, &probes))));
        let path = wait_for_paths(lab, |path| path["path"] == "relayed");
        assert!(path["roundTripMicroseconds"].is_u64() && path["handshakeAgeSeconds"].is_u64(), "{path}");
        transfer(lab);
    }
}

pub(super) fn a_node_has_a_unique_address(lab: &Lab) {
    let address: IpAddr =
        lab.get("node", "worker-2")["status"]["addresses"][0]["address"].as_str().unwrap().parse().unwrap();
    let mut pod = lab.pod("on-host", 2, json!({}));
    pod["spec"]["hostNetwork"] = true.into();
    pod["spec"]["containers"][0]["readinessProbe"] =
        json!({"tcpSocket": {"port": 8080}, "periodSeconds": 1, "failureThreshold": 1});
    lab.start(&[pod]);
    assert_eq!(lab.pod_ips("on-host")[0], address);
    let service = lab.expose("on-host", json!({"selector": {"name": "on-host"}}));
    let clients = [lab.in_pod("client-1"), lab.in_pod("client-2"), lab.on_node(1), lab.on_node(2)];
    for ip in cluster_ips(&service) {
        check(
            "a Service in the host's network",
            &clients.each_ref().map(|client| client.tcp(ip, 80).reaches(&["on-host"])),
        );
    }
    clients[0].connect((address, 10_250).into()).expect("the metrics port is reachable");
    assert_eq!(lab.exec("web-2", "echo exec").trim(), "exec");
    assert!(lab.cluster.ok(&["logs", "web-2"]).contains("running 1 test"));
    let get = |path: &str| lab.cluster.kubectl(&["get", "--raw", path], "");
    assert!(get("/api/v1/namespaces/default/pods/web-2:8080/proxy/").contains("web-2"));
    assert!(get("/api/v1/nodes/worker-2/proxy/metrics").contains("balsa_tunnel_peers{path=\"relayed\"} 1"));
    assert!(!lab.cluster.run(&["network", "encryption", "off"]).status.success());
}

pub(super) fn a_connection_survives_its_relay(lab: &Lab) {
    let before = lab.cluster.json(&["status"]);
    let follower = if before["leader"] == "master-2" { "master-3" } else { "master-2" };
    lab.configure("relays", follower);
    wait_for_paths(lab, |path| path["via"] == follower);
    let stream = open_between_pods(lab);
    lab.configure("relays", "");
    lab.cluster.dev(&["kill", follower]);
    continues(&stream, "the relay was killed");
    wait_for_paths(lab, |path| path["path"] == "relayed" && path["via"] != follower);
    assert_eq!(lab.cluster.json(&["status"])["term"], before["term"]);
}

pub(super) fn a_connection_survives_new_addresses(lab: &Lab) {
    let (stream, term) = (open_between_pods(lab), lab.cluster.json(&["status"])["term"].take());
    let uids =
        || [("node", "worker-2"), ("pod", "web-2")].map(|(kind, name)| lab.get(kind, name)["metadata"]["uid"].take());
    let (before, started) = (uids(), Instant::now());
    set_routers(lab, "", "counter");
    let is_data = |frame: &&Vec<u8>| is_tunnels(frame) && frame.len() > 1_000 && frame[42] == 4;
    let echoed = eventually("a direct path", || {
        let mut echoed = Ok(());
        let frames = capture(lab, || echoed = echo(&stream, 1_000));
        let senders = BTreeSet::from_iter(frames.iter().filter(is_data).map(|frame| frame[29]));
        assert!(echoed.is_err() || senders.len() == 2, "only the hosts {senders:?} send directly");
        Some(echoed)
    });
    echoed.expect("the connection continues after the NATs changed");
    assert!(started.elapsed() < Duration::from_secs(10));
    println!("the path was direct after {:.1?}", started.elapsed());
    let (public, gateway) = (lab.link_address(122, Family::V4).to_string(), lab.outside_ip(Family::V4).to_string());
    for (host, address, gateway) in
        [("worker-2-router", &*public, &*gateway), ("worker-2", "192.168.77.9", "192.168.77.1")]
    {
        lab.shell(
            host,
            &format!(
                "ip -4 address flush dev eth0; ip address add {address}/24 dev eth0; ip route add default via {gateway}"
            ),
        );
        continues(&stream, &format!("{host} got another address"));
        wait_for_paths(lab, |path| path["path"] != "unreachable" && path["via"].is_string());
    }
    lab.wait_for("node", "worker-2", "the new address", |node| {
        node["status"]["addresses"].to_string().contains("192.168.77.9") && is_ready(node)
    });
    assert_eq!((uids(), lab.cluster.json(&["status"])["term"].take()), (before, term));
    assert!(is_ready(&lab.get("pod", "web-2")));
    lab.wait_for("pod", "on-host", "a probe at the new address", |pod| {
        pod["status"]["hostIP"] == "192.168.77.9" && is_ready(pod)
    });
}

pub(super) fn a_narrow_path_gets_its_mtu(lab: &Lab) {
    // No ICMP error reports this limit. A batch of datagrams is longer than one can be.
    set_routers(lab, "", "meta l4proto udp meta length 1401-1500 drop");
    wait_for_paths(lab, |path| path["path"] == "direct" && path["mtu"] == 1_340);
    for worker in ["worker-1", "worker-2"] {
        eventually("the MTU of the routes", || {
            let routes = lab.shell(worker, "ip route");
            if routes.contains("mtu 1340") { Ok(()) } else { Err(routes) }
        });
    }
    transfer(lab);
}

/// Peers probe for 18 s after a packet. WireGuard renews a used session once, when it is 120 s old, and that handshake
/// starts this time again.
pub(super) fn idle_peers_send_nothing(lab: &Lab) {
    const SILENCE: Duration = Duration::from_secs(5);
    let started = Instant::now();
    let silence = eventually("the peers to be silent", || {
        let frames = capture(lab, || std::thread::sleep(SILENCE));
        let n = frames.iter().filter(|frame| is_tunnels(frame)).count();
        if n == 0 {
            return Ok(Ok(()));
        }
        let age = tunnel_status(lab, "worker-1")["peers"][0]["handshakeAgeSeconds"].as_u64().unwrap_or(u64::MAX);
        let seen = format!("{n} datagrams, {age} s after the last handshake");
        println!("{seen}");
        let is_late = age.min(started.elapsed().as_secs()) >= 45 || started.elapsed() > Duration::from_secs(60);
        if is_late { Ok(Err(seen)) } else { Err(seen) }
    });
    silence.expect("idle peers stop sending in time");
    assert!(capture(lab, || transfer(lab)).iter().any(|frame| is_tunnels(frame)));
}
