//! What pods can send while a worker's nftables rules are missing.

use super::encrypted::{capture, has_marker};
use super::http::Request;
use super::ingress::{ingress, rule};
use super::lab::{Family, Lab, cluster_ips, object};
use super::probe::{Client, check, round};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use testkit::eventually;

/// A datagram needs no reply, so it shows a packet that passes in only one direction.
struct Path {
    sender: UdpSocket,
    receiver: UdpSocket,
}

impl Path {
    fn new(lab: &Lab, pod: &str, receiver: &Client, address: IpAddr) -> Path {
        let source = lab.pod_ips(pod).into_iter().find(|own| own.is_ipv4() == address.is_ipv4()).unwrap();
        let sender = lab.in_pod(pod).enter(|| UdpSocket::bind((source, 0)).unwrap());
        let receiver = receiver.enter(|| UdpSocket::bind(SocketAddr::new(address, 0)).unwrap());
        receiver.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
        Path { sender, receiver }
    }

    fn to_pod(lab: &Lab, pod: &str, other: &str) -> Vec<Path> {
        lab.pod_ips(other).into_iter().map(|address| Path::new(lab, pod, &lab.in_pod(other), address)).collect()
    }

    fn delivers(&self) -> bool {
        // An earlier datagram can arrive late, such as after neighbor discovery.
        static N_SENT: AtomicU32 = AtomicU32::new(0);
        let sent = N_SENT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        self.sender.send_to(&sent, self.receiver.local_addr().unwrap()).unwrap();
        let mut received = [0; 4];
        while self.receiver.recv(&mut received).is_ok() {
            if received == sent {
                return true;
            }
        }
        false
    }
}

/// Flushes the rules of worker-1 while it cannot restore them.
fn without_rules<T>(lab: &Lab, work: impl FnOnce() -> T) -> T {
    lab.cluster.dev(&["kill", "worker-1"]);
    lab.shell("worker-1", "nft flush ruleset");
    let result = work();
    lab.cluster.dev(&["start", "worker-1"]);
    result
}

fn check_without_rules(lab: &Lab, open: &[Path], closed: &[Path]) {
    let (leaks, outages) = without_rules(lab, || {
        let leaks = Vec::from_iter(closed.iter().filter(|path| path.delivers()).map(|path| &path.receiver));
        let outages = Vec::from_iter(open.iter().filter(|path| !path.delivers()).map(|path| &path.receiver));
        (leaks, outages)
    });
    assert!(leaks.is_empty(), "packets reached {leaks:?}");
    assert!(outages.is_empty(), "no packets reached {outages:?}");
}

pub(super) fn an_isolated_pod_sends_nothing(lab: &Lab) {
    let denied = ["web-1", "web-2"].map(|other| Path::to_pod(lab, "client-1", other)).into_iter().flatten();
    let denied = Vec::from_iter(denied);
    let unrelated = Path::to_pod(lab, "web-1", "web-2");
    eventually("datagrams", || denied.iter().chain(&unrelated).all(Path::delivers));
    let policy = json!({"spec": {"podSelector": {"matchLabels": {"name": "client-1"}}, "policyTypes": ["Egress"]}});
    lab.apply(&[object("networking.k8s.io/v1", "NetworkPolicy", "mute", policy)]);
    // An open flow stays open, so each attempt needs new ports.
    eventually("the policy", || !Path::to_pod(lab, "client-1", "web-2").iter().any(Path::delivers));
    eventually("the filters", || lab.shell("worker-1", "tc filter show block 47710").contains("bytecode"));
    let unserved = cluster_ips(&lab.expose("unserved", json!({"selector": {"name": "missing"}})));
    let client = lab.in_pod("client-1");
    check("a rejection", &Vec::from_iter(unserved.into_iter().map(|address| client.tcp(address, 80).refused())));
    check_without_rules(lab, &unrelated, &denied);
    lab.delete("networkpolicy", "mute");
    eventually("datagrams without the policy", || denied.iter().all(Path::delivers));
}

pub(super) fn no_pod_sends_plain_text(lab: &Lab) {
    let to_node = |worker: u8| {
        let address = lab.node_ip(worker, Family::V4);
        Path::new(lab, "client-1", &lab.on_node(worker), address)
    };
    let mut encrypted_or_local = Path::to_pod(lab, "client-1", "web-2");
    encrypted_or_local.push(to_node(1));
    let to_other_host = [to_node(2)];
    eventually("datagrams", || encrypted_or_local.iter().chain(&to_other_host).all(Path::delivers));
    // The other host would drop plain text, so only the switch shows whether it was sent.
    let frames = capture(lab, || check_without_rules(lab, &encrypted_or_local, &to_other_host));
    let source = lab.pod_ips("client-1").into_iter().find_map(|own| match own {
        IpAddr::V4(own) => Some(own.octets()),
        IpAddr::V6(_) => None,
    });
    let is_from_pod = |frame: &Vec<u8>| frame[12..14] == [8, 0] && frame[26..30] == source.unwrap();
    assert!(!frames.iter().any(is_from_pod), "a pod's packet crossed the switch in plain text");
    eventually("datagrams with the rules", || to_node(2).delivers());
}

/// The pod's node keeps its rules, so the pod's connections to the other host stay open.
pub(super) fn no_host_replies_in_plain_text(lab: &Lab) {
    const SECRET: &[u8] = b"for the pod only";
    let mut flows = Vec::new();
    let mut connections = Vec::new();
    let mut between_hosts = Vec::new();
    for source in lab.pod_ips("client-3") {
        let address = lab.node_ip(1, Family::of(source));
        let path = Path::new(lab, "client-3", &lab.on_node(1), address);
        eventually("a datagram", || path.delivers());
        path.sender.send_to(b"?", path.receiver.local_addr().unwrap()).unwrap();
        let (_, seen) = path.receiver.recv_from(&mut [0; 4]).unwrap();
        assert_eq!(seen.ip(), lab.node_ip(3, Family::of(source)));
        flows.push((path, seen));

        let listener = lab.on_node(1).enter(|| TcpListener::bind((address, 0)).unwrap());
        let client = lab.in_pod("client-3").connect(listener.local_addr().unwrap()).unwrap();
        connections.push((client, listener.accept().unwrap().0));

        let bind = |worker: u8| {
            let address = lab.node_ip(worker, Family::of(source));
            lab.on_node(worker).enter(|| UdpSocket::bind((address, 0)).unwrap())
        };
        let receiver = bind(3);
        receiver.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        between_hosts.push(Path { sender: bind(1), receiver });
    }
    let frames = capture(lab, || {
        without_rules(lab, || {
            for (path, seen) in &flows {
                // The larger one is fragmented. The kernel may report the drop.
                for size in [1, 200] {
                    path.receiver.send_to(&SECRET.repeat(size), seen).ok();
                }
                // The error about a closed port quotes the datagram.
                path.sender.send_to(SECRET, (path.receiver.local_addr().unwrap().ip(), 9)).unwrap();
            }
            for (_, server) in &mut connections {
                server.write_all(SECRET).unwrap();
            }
            assert!(between_hosts.iter().all(Path::delivers), "the hosts' own traffic was dropped");
        })
    });
    let has_secret = |frame: &Vec<u8>| frame.windows(SECRET.len()).any(|window| window == SECRET);
    assert_eq!(frames.iter().filter(|frame| has_secret(frame)).count(), 0, "frames with a reply in plain text");
    for (client, _) in &mut connections {
        let mut received = [0; SECRET.len()];
        client.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        client.read_exact(&mut received).expect("the retransmission through the tunnel");
        assert_eq!(received, SECRET);
    }
}

/// Neither the proxy's node nor the backend's has its rules.
pub(super) fn the_proxy_sends_no_plain_text(lab: &Lab) {
    let mut backend = lab.pod("host-backend", 2, json!({}));
    backend["spec"]["hostNetwork"] = true.into();
    lab.start(&[backend]);
    let name = |family: &str| format!("host-{}", family.to_lowercase());
    let families = ["IPv4", "IPv6"];
    for family in families {
        let spec =
            json!({"selector": {"name": "host-backend"}, "ipFamilyPolicy": "SingleStack", "ipFamilies": [family]});
        let name = name(family);
        lab.expose(&name, spec);
        lab.apply(&[ingress(&name, json!({"rules": [rule(&format!("{name}.test"), &[("Prefix", "/", &name)])]}))]);
    }
    // The client is on the proxy's node, so only the backend's connection crosses the switch.
    let request = || {
        for family in families {
            let proxy = (lab.node_ip(1, Family::V4), 80).into();
            Request::get(&format!("{}.test", name(family)), "/").wait_for(&lab.on_node(1), proxy, 200);
        }
    };
    request();
    let workers = ["worker-1", "worker-2"];
    for worker in workers {
        lab.cluster.dev(&["kill", worker]);
        lab.shell(worker, "nft flush ruleset");
    }
    let frames = capture(lab, request);
    for worker in workers {
        lab.cluster.dev(&["start", worker]);
    }
    let has_request = |frame: &Vec<u8>| frame.windows(8).any(|window| window == b"host-ipv");
    assert!(!frames.iter().any(has_request), "a request crossed the switch in plain text");
    assert!(!has_marker(&frames), "a response crossed the switch in plain text");
    request();
    lab.delete("pod", "host-backend");
}

/// `sysctl --system` does this on a host that is set up for virtual machines.
pub(super) fn the_host_stops_filtering_its_bridges(lab: &Lab) {
    let set =
        |value: u8| lab.shell("worker-1", &format!("echo {value} | tee /proc/sys/net/bridge/bridge-nf-call-ip*tables"));
    let named = |name: &str| json!({"matchLabels": {"name": name}});
    let spec = json!({"podSelector": named("web-1"), "ingress": [{"from": [{"podSelector": named("client-1")}]}]});
    lab.apply(&[object("networking.k8s.io/v1", "NetworkPolicy", "local", json!({"spec": spec}))]);
    let mut probes = Vec::new();
    for address in lab.pod_ips("web-1") {
        probes.push(lab.in_pod("client-1").tcp(address, 8080).reaches_once("web-1"));
        probes.push(lab.in_pod("client-3").tcp(address, 8080).dropped());
    }
    check("the policy", &probes);
    set(0);
    let result = round("with the host's settings off", &probes);
    set(1);
    lab.delete("networkpolicy", "local");
    result.unwrap();
}
