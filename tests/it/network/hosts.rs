//! The pod network on real hosts: routes, host ports, foreign firewall rules and VXLAN.

use super::lab::{Family, Lab, WEB, cluster_ips, has_condition, node_ports};
use super::probe::{Probe, check, check_within};
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use testkit::{binary, eventually};

/// A worker inspects its host every ten seconds. The rest is for a loaded machine.
const REPAIR: Duration = Duration::from_secs(10 + 4);

/// Direct connections from pods and nodes to the `WEB` pods. Pods keep their addresses.
pub(super) fn mesh(lab: &Lab) -> Vec<Probe> {
    let last = format!("client-{}", lab.workers.len());
    let clients = ["client-1", &last].map(|name| (lab.in_pod(name), lab.pod_ips(name)));
    let mut probes = Vec::new();
    for (pod, ip) in WEB.iter().flat_map(|pod| lab.pod_ips(pod).into_iter().map(move |ip| (*pod, ip))) {
        for (client, own) in &clients {
            let own = Family::of(ip).pick(own);
            probes.extend(client.both(ip, [8080, 8080]).map(|probe| probe.reaches(&[pod]).seen_as(own)));
        }
        probes.extend(lab.workers.iter().map(|worker| lab.on_node(*worker).tcp(ip, 8080).reaches(&[pod])));
    }
    probes
}

/// `mesh`, and a Service through its cluster IP and through the node port of each worker.
pub(super) fn all_paths(lab: &Lab) -> Vec<Probe> {
    let (service, mut probes) = (lab.expose("paths", json!({"type": "NodePort"})), mesh(lab));
    let pods = [lab.in_pod("web-1"), lab.in_pod(&format!("client-{}", lab.workers.len()))];
    for ip in cluster_ips(&service) {
        let mut paths: Vec<Probe> = pods.iter().flat_map(|pod| pod.both(ip, [80, 80])).collect();
        for worker in &lab.workers {
            paths.push(lab.on_node(*worker).tcp(ip, 80));
            paths.extend(lab.outside().both(lab.node_ip(*worker, Family::of(ip)), node_ports(&service)));
        }
        probes.extend(paths.into_iter().map(|probe| probe.reaches(WEB)));
    }
    probes
}

/// Waits until worker-1 and worker-2 route to each other's pods through an interface of this kind.
pub(super) fn wait_for_routes(lab: &Lab, kind: &str) {
    for (worker, pod) in [("worker-1", "web-2"), ("worker-2", "web-1")] {
        let list = |script: &str| serde_json::from_str::<Vec<Value>>(&lab.shell(worker, script)).unwrap();
        for ip in lab.pod_ips(pod) {
            eventually("the route", || {
                let route = list(&format!("ip -json route get {ip}")).remove(0);
                // The worker can delete the route's link between these two commands.
                let links = list("ip -json -details link show");
                let is_it =
                    links.iter().any(|link| link["ifname"] == route["dev"] && link["linkinfo"]["info_kind"] == kind);
                is_it.then_some(()).ok_or(format!("{worker} does not route {ip} through {kind}: {route}"))
            });
        }
    }
}

pub(super) fn pod_to_pod(lab: &Lab) {
    check("the pod network", &mesh(lab));
    let client = lab.in_pod("client-3");
    lab.pod_ips("web-1").into_iter().for_each(|ip| client.transfer(ip));
    // This machine has no route to the pods, so a connection to it must have the node's address.
    for family in &lab.families {
        let listener = std::net::TcpListener::bind((lab.outside_ip(*family), 0)).unwrap();
        let _stream = eventually("a connection to this machine", || {
            client.connect(listener.local_addr().unwrap()).map_err(|error| format!("leaving the cluster: {error}"))
        });
        assert_eq!(listener.accept().unwrap().1.ip(), lab.node_ip(3, *family));
    }
}

pub(super) fn host_ports(lab: &Lab) {
    let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
    let mut pod = lab.pod("host-port", 1, json!({}));
    pod["spec"]["containers"][0]["ports"] = json!([
        {"containerPort": 8080, "hostPort": 7100},
        {"containerPort": 8080, "hostPort": 7100, "protocol": "UDP"},
        {"containerPort": 8081, "hostPort": 7101, "hostIP": loopback},
    ]);
    lab.start(&[pod]);
    let (node, outside) = (lab.on_node(1), lab.outside());
    let mut probes = Vec::from(node.both(loopback, [7100, 7100]));
    probes.push(node.tcp(loopback, 7101).on_port(8081));
    for family in &lab.families {
        let ip = lab.node_ip(1, *family);
        for client in [&node, &lab.in_pod("client-1"), &lab.in_pod("client-3"), &lab.in_pod("host-port")] {
            probes.extend(client.both(ip, [7100, 7100]));
        }
        probes.extend(outside.both(ip, [7100, 7100]).map(|probe| probe.seen_as(lab.outside_ip(*family))));
    }
    let mut probes: Vec<Probe> = probes.into_iter().map(|probe| probe.reaches(&["host-port"])).collect();
    probes.push(outside.tcp(lab.node_ip(1, Family::V4), 7101).refused());
    probes.push(outside.tcp(lab.node_ip(2, Family::V4), 7100).refused());
    check("host ports", &probes);
    lab.delete("pod", "host-port");
    check("the host port of a deleted pod", &[node.tcp(loopback, 7100).refused()]);
}

pub(super) fn forward_policy_drop(lab: &Lab) {
    let probes = all_paths(lab);
    check("before the policy", &probes);
    // Docker creates the tables of worker-1 through iptables. The table of worker-3 is typical of nftables.conf.
    let tables = [
        ("worker-1", "ip filter", "FORWARD"),
        ("worker-1", "ip6 filter", "FORWARD"),
        ("worker-3", "inet firewall", "forward"),
    ];
    for (worker, table, chain) in tables {
        let hook = "{ type filter hook forward priority 0; policy drop; }";
        lab.shell(worker, &format!("nft 'add table {table}; add chain {table} {chain} {hook}'"));
    }
    let repaired = std::panic::catch_unwind(|| {
        check_within(REPAIR, "a FORWARD policy of DROP", &probes);
    });
    let listings = tables
        .map(|(worker, table, _)| lab.shell(worker, &format!("nft list table {table}; nft delete table {table}")));
    repaired.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    assert!(listings.iter().all(|listing| listing.contains("policy drop")), "the policy was changed: {listings:?}");
}

/// The firewall allows what a provider's does, and the masters' responses.
pub(super) fn the_doctors_advice_opens_dns(lab: &Lab) {
    let rules = "type filter hook input priority 0; policy drop; iif lo accept; ct state established,related accept; \
        meta l4proto ipv6-icmp accept; tcp dport { 22, 80, 443 } accept;";
    lab.shell("worker-1", &format!("nft 'add table inet host; add chain inet host input {{ {rules} }}'"));
    let resolves = || {
        lab.exec("client-1", "timeout 2 nslookup -type=a kubernetes.default.svc.cluster.local >/dev/null; echo $?")
            .trim()
            == "0"
    };
    let checked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        lab.wait_for("node", "worker-1", "the condition", |node| has_condition(node, "FirewallBlocksDNS", "True"));
        assert!(!resolves());
        let config = lab.cluster.dir.join("nodes/worker-1/config.yaml");
        let report =
            lab.shell("worker-1", &format!("{} doctor --config {} || true", binary().display(), config.display()));
        let advice = report.lines().find(|line| line.contains("nft insert")).and_then(|line| line.split_once("Run: "));
        let commands = advice.unwrap_or_else(|| panic!("{report}")).1;
        assert!(commands.split("; ").all(|command| command.contains(" iifname balsa0 ")), "{commands}");
        lab.shell("worker-1", commands);
        assert!(resolves());
        lab.wait_for("node", "worker-1", "no condition", |node| !has_condition(node, "FirewallBlocksDNS", "True"));
    }));
    lab.shell("worker-1", "nft delete table inet host");
    checked.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

/// systemd-networkd removes them whenever it configures a link. The periodic repair would need 40 s for five rounds.
pub(super) fn removed_routes_return_at_once(lab: &Lab) {
    let routes = || lab.shell("worker-1", "ip route show proto 98; ip -6 route show proto 98");
    let (before, started) = (routes(), std::time::Instant::now());
    assert!(before.contains(" via "), "{before}");
    for _ in 0..5 {
        lab.shell("worker-1", "ip route flush proto 98; ip -6 route flush proto 98");
        let flushed = std::time::Instant::now();
        eventually("the routes", || assert_eq!(routes(), before));
        assert!(flushed.elapsed() < REPAIR, "the routes returned only after {:?}", flushed.elapsed());
    }
    assert!(started.elapsed() < 2 * REPAIR, "the routes returned only with the periodic repair");
    check("the pod network", &mesh(lab));
}

/// worker-2 gets a network of its own, and the switch becomes a router that has no routes to the pods. The other
/// workers keep their prefix lengths, so only worker-2 can see from its own addresses that it needs the tunnel.
pub(super) fn vxlan_without_a_shared_link(lab: &Lab) {
    let probes = all_paths(lab);
    wait_for_routes(lab, "veth");
    let (router, router6) = (lab.link_address(253, Family::V4), lab.link_address(253, Family::V6));
    let script = format!(
        "cd /proc/sys/net
         echo 1 > ipv4/ip_forward
         echo 1 > ipv6/conf/all/forwarding
         echo 0 > ipv4/conf/all/send_redirects
         echo 0 > ipv4/conf/br0/send_redirects
         ip address add {router}/24 dev br0
         ip address add {router6}/64 dev br0 nodad"
    );
    lab.shell("switch", &script);
    let (own, own6) = (lab.node_ip(2, Family::V4), lab.node_ip(2, Family::V6));
    let script = format!(
        "ip address add {own}/32 dev eth0
         ip address del {own}/24 dev eth0
         ip route replace default via {router} dev eth0 onlink
         ip address del {own6}/64 dev eth0
         ip address add {own6}/128 dev eth0 nodad
         ip route replace {router6} dev eth0
         ip -6 route replace default via {router6} dev eth0"
    );
    lab.shell("worker-2", &script);
    // A worker reports its prefix lengths when it connects to a master.
    lab.cluster.dev(&["kill", "worker-2"]);
    lab.cluster.dev(&["start", "worker-2"]);
    wait_for_routes(lab, "vxlan");
    check_within(REPAIR, "VXLAN", &probes);
    // The standing pods are older than the tunnel and keep a larger MTU than new pods get.
    lab.start(&[lab.pod("tunnelled", 3, json!({}))]);
    for client in [lab.in_pod("client-3"), lab.in_pod("tunnelled"), lab.on_node(3)] {
        lab.pod_ips("web-2").into_iter().for_each(|ip| client.transfer(ip));
    }
}
