//! A cluster of the previous release on one link, which is upgraded and then encrypted.

use super::{capture, continues, find_paths, has_marker, open, open_between_pods, tunnel_status};
use crate::network::fixture::ECHO_PORT;
use crate::network::hosts::{all_paths, mesh};
use crate::network::lab::{Family, Lab, WEB, cluster_ips, port};
use crate::network::probe::{Client, check, echo, get};
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;
use testkit::eventually;

pub(super) fn all_members_are_upgraded(lab: &Lab) {
    crate::upgrade::by_hand(&lab.cluster, &["master-1", "worker-1", "worker-2", "worker-3"]);
}

/// Every kind of path from worker-1 to worker-2, each to the fixture's HTTP port and to its echo port.
fn crossings(lab: &Lab) -> Vec<(Client, IpAddr, [u16; 2])> {
    let (own, mut all) = ([8080, ECHO_PORT], Vec::new());
    let ports = json!([{"name": "http", "port": own[0]}, {"name": "echo", "port": own[1]}]);
    for name in ["web-2", "on-host"] {
        let service = lab.expose(name, json!({"type": "NodePort", "selector": {"name": name}, "ports": ports}));
        for ip in lab.pod_ips(name) {
            let cluster_ip = Family::of(ip).pick(&cluster_ips(&service));
            all.extend([ip, cluster_ip].map(|ip| (lab.in_pod("client-1"), ip, own)));
            all.push((lab.on_node(1), cluster_ip, own));
            all.extend((name == "web-2").then(|| (lab.on_node(1), ip, own)));
            let node_ports = [0, 1].map(|i| port(&service["spec"]["ports"][i]["nodePort"]));
            all.push((lab.outside(), lab.node_ip(1, Family::of(ip)), node_ports));
            all.push((lab.in_pod("client-1"), lab.node_ip(3, Family::of(ip)), node_ports));
        }
    }
    all
}

fn request(client: &Client, to: SocketAddr) {
    let stream = client.enter(|| TcpStream::connect_timeout(&to, Duration::from_secs(5)));
    let reply =
        stream.and_then(|stream| stream.set_read_timeout(Some(Duration::from_secs(5))).and(get(stream, "fixture")));
    reply.unwrap_or_else(|error| panic!("{} -> {to}: {error}", client.name));
}

/// Uses every path and stream for as long as `change` runs, and returns the number of requests.
fn under_load(
    what: &str,
    paths: &[(Client, IpAddr, [u16; 2])],
    streams: &[TcpStream],
    change: impl FnOnce() + Send,
) -> usize {
    let mut n_requests = 0;
    std::thread::scope(|scope| {
        let change = scope.spawn(change);
        while !change.is_finished() {
            paths.iter().for_each(|(client, ip, ports)| request(client, (*ip, ports[0]).into()));
            for stream in streams {
                echo(stream, 5_000).unwrap_or_else(|error| panic!("{what}: {stream:?}: {error}"));
            }
            n_requests += paths.len() + streams.len();
        }
    });
    n_requests
}

pub(super) fn on_and_off_under_load(lab: &Lab) {
    let mut pod = lab.pod("on-host", 2, json!({}));
    pod["spec"]["hostNetwork"] = true.into();
    lab.start(&[pod]);
    let (paths, mut streams) = (crossings(lab), Vec::new());
    let steps = [("encryption on", true), ("encryption off", false), ("encryption on", true), ("rotate-keys", true)];
    for (i, (command, is_encrypted)) in steps.into_iter().enumerate() {
        streams.extend(paths.iter().map(|(client, ip, ports)| open(client, *ip, ports[1])));
        let n_requests = under_load(&format!("{command} (step {i})"), &paths, &streams, || {
            lab.cluster.ok(&Vec::from_iter(["network"].into_iter().chain(command.split(' '))));
            // Keeps the load running after the change.
            std::thread::sleep(Duration::from_secs(1));
        });
        println!("{command}: {n_requests} requests, none failed");
        let filters =
            "for link in $(ip -brief link | cut -d' ' -f1 | cut -d@ -f1); do tc filter show dev $link egress; done";
        eventually("the filters of the host", || lab.shell("worker-1", filters).contains("pref 47710") == is_encrypted);
        for (client, ip, ports) in paths.iter().filter(|(client, ..)| client.name != "outside") {
            let frames = capture(lab, || request(client, (*ip, ports[0]).into()));
            assert_eq!(has_marker(&frames), !is_encrypted, "{command}: {} -> {ip}:{}", client.name, ports[0]);
        }
    }
    lab.shell("worker-1", "cd /proc/sys/net/ipv4/conf/all; echo 1 | tee rp_filter src_valid_mark");
    paths.iter().for_each(|(client, ip, ports)| request(client, (*ip, ports[0]).into()));
    check("encrypted", &all_paths(lab));
    let ip = lab.pod_ips("web-2")[0];
    check("a node's source", &[lab.on_node(1).tcp(ip, 8080).reaches(&WEB[1..]).seen_as(lab.node_ip(1, Family::V4))]);
    lab.delete("pod", "on-host");
}

pub(super) fn each_member_is_upgraded_under_load(lab: &Lab) {
    let mut pod = lab.pod("on-host", 2, json!({}));
    pod["spec"]["hostNetwork"] = true.into();
    lab.start(&[pod]);
    let mut paths = crossings(lab);
    paths.retain(|(client, ..)| client.name != "outside");
    let streams = Vec::from_iter(paths.iter().map(|(client, ip, ports)| open(client, *ip, ports[1])));
    for member in ["master-1", "master-2", "master-3", "worker-2", "worker-1", "worker-3"] {
        let upgrade = || {
            lab.cluster.dev(&["kill", member]);
            lab.cluster.dev(&["up"]);
            // Keeps the load running after the change.
            std::thread::sleep(Duration::from_secs(3));
        };
        let frames = capture(lab, || {
            println!("{member}: {} requests, none failed", under_load(member, &paths, &streams, upgrade))
        });
        assert!(!has_marker(&frames), "plain text during the upgrade of {member}");
    }
    assert_eq!(lab.cluster.json(&["status"])["featureLevel"], state::FEATURE_LEVEL);
    eventually("verified paths", || find_paths(lab, |path| path["path"] == "direct" && path["verified"] == true));
}

pub(super) fn ipv6_and_a_workers_relay_carry_the_tunnel(lab: &Lab) {
    lab.configure("relays", "worker-3");
    for (family, via) in [("ip", "[fd00:"), ("ip6", "worker-3")] {
        let table = format!(
            "table {family} blocked {{ chain input {{ type filter hook input priority 0; udp dport 51871 drop; }}; }}"
        );
        lab.shell("worker-1", &format!("nft '{table}'"));
        let is_via = |path: &Value| path["via"].as_str().is_some_and(|text| text.starts_with(via));
        eventually(&format!("paths via {via}"), || find_paths(lab, is_via));
        check(via, &mesh(lab));
    }
    lab.shell("worker-1", "nft delete table ip blocked; nft delete table ip6 blocked");
    eventually("direct paths", || find_paths(lab, |path| path["path"] == "direct"));
}

pub(super) fn tunnels_need_neither_masters_nor_workers(lab: &Lab) {
    let (stream, probes) = (open_between_pods(lab), mesh(lab));
    for member in ["master-1", "worker-2"] {
        lab.cluster.dev(&["kill", member]);
    }
    continues(&stream, "the master and a worker were killed");
    check("without a master", &probes);
    lab.cluster.dev(&["up"]);
    continues(&stream, "they restarted");
    lab.shell("worker-2", "ip link delete balsa-wg");
    assert!(!has_marker(&capture(lab, || check("after the loss of the device", &probes))));
    continues(&stream, "the tunnel was replaced");
}

pub(super) fn forged_plain_and_revoked_senders_reach_no_pod(lab: &Lab) {
    let (target, victim) = (SocketAddr::new(lab.pod_ips("web-2")[0], 7_000), lab.pod_ips("web-1")[0]);
    let receiver = lab.in_pod("web-2").enter(|| UdpSocket::bind(target).unwrap());
    receiver.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let arrives = |sender: &UdpSocket| {
        sender.send_to(b"x", target).unwrap();
        receiver.recv(&mut [0]).is_ok()
    };
    let bind = |client: Client, source: IpAddr| client.enter(|| UdpSocket::bind((source, 0)).unwrap());
    let honest = bind(lab.in_pod("client-3"), lab.pod_ips("client-3")[0]);
    eventually("a datagram", || arrives(&honest));

    // The host of worker-3 no longer follows its worker's rules.
    lab.cluster.dev(&["kill", "worker-3"]);
    lab.shell("worker-3", &format!("nft delete table ip balsa; ip address add {victim}/32 dev lo"));
    assert!(!arrives(&bind(lab.on_node(3), victim)), "a forged source");
    assert_eq!(tunnel_status(lab, "worker-2")["dropped"]["forgedSource"], 1);
    let (node, pod) = (lab.node_ip(2, Family::V4), target.ip());
    lab.shell("worker-3", &format!("ip route add {pod} via {node}"));
    assert!(!arrives(&honest) && !arrives(&bind(lab.on_node(3), lab.node_ip(3, Family::V4))), "plain text");
    // Even a VXLAN device that is left over delivers nothing.
    let vxlan = "ip link add left address 02:00:00:00:00:01 up type vxlan id 1 dstport 8472";
    lab.shell("worker-2", vxlan);
    lab.shell(
        "worker-3",
        &format!(
            "ip link add left up type vxlan id 1 dstport 8472 remote {node}; ip route replace {pod} dev left; \
         ip neighbour add {pod} lladdr 02:00:00:00:00:01 dev left"
        ),
    );
    assert!(!arrives(&honest), "VXLAN");
    let counted = lab.shell("worker-2", "nft list chain ip balsa wg_plain_input");
    assert!(counted.contains("counter packets 2 ") && counted.contains("counter packets 1 "), "{counted}");

    lab.shell("worker-3", "ip link delete left");
    assert!(arrives(&honest));
    lab.cluster.ok(&["revoke", "worker", "worker-3"]);
    // The time limit is part of the check.
    let is_cut_off = testkit::holds_within(Duration::from_secs(3), Duration::from_millis(100), || !arrives(&honest));
    assert!(is_cut_off, "a revoked worker");
    assert!(!arrives(&honest));
    lab.shell("worker-3", &format!("ip route add {pod} via {node}"));
    assert!(!arrives(&bind(lab.on_node(3), lab.node_ip(3, Family::V4))), "a revoked worker's plain text");
}
