//! Scenarios for a small cluster of one IP family, including those that change the cluster's network settings.

use super::dns;
use super::hosts::{all_paths, wait_for_routes};
use super::lab::{Family, Lab, WEB, balancer_ips, cluster_ips, node_ports, service};
use super::probe::check;
use serde_json::json;
use testkit::eventually;

/// IPv6 forwarding would make a host drop the default route that its router advertises.
pub(super) fn ipv6_forwarding_stays_off(lab: &Lab) {
    for worker in ["worker-1", "worker-2"] {
        let settings = lab
            .shell(worker, "cd /proc/sys/net; cat ipv4/ip_forward ipv6/conf/all/forwarding ipv6/conf/eth0/forwarding");
        assert_eq!(settings, "1\n0\n0\n", "IPv4 and IPv6 forwarding on {worker}");
    }
}

pub(super) fn services_and_dns(lab: &Lab) {
    check("one IP family", &all_paths(lab));
    let ips = cluster_ips(&lab.get("service", "paths"));
    for ips in [&ips, &lab.pod_ips("web-1")] {
        assert_eq!(ips.iter().copied().map(Family::of).collect::<Vec<_>>(), lab.families);
    }
    let records = [dns::address_case("paths.default.svc.cluster.local", &ips)];
    dns::check_records(dns::server(lab), &[lab.in_pod("client-1"), lab.on_node(2)], &records);
    assert!(WEB.contains(&dns::fetch(lab, "client-2", "http://paths/").as_str()));
    let result = lab.try_apply(&[service("both", json!({"ipFamilyPolicy": "RequireDualStack"}))]);
    assert!(result.as_ref().is_err_and(|error| error.contains("spec.ipFamilyPolicy")), "{result:?}");
}

pub(super) fn load_balancer_without_a_pool(lab: &Lab) {
    lab.configure("loadBalancerPool", "");
    lab.expose("on-nodes", json!({"type": "LoadBalancer"}));
    let nodes = [1, 2].map(|worker| lab.node_ip(worker, Family::V4));
    lab.wait_for("service", "on-nodes", "the nodes' addresses", |service| balancer_ips(service) == nodes);
    let clients = [lab.outside(), lab.in_pod("web-1"), lab.on_node(1)];
    let probes = nodes.iter().flat_map(|ip| clients.iter().flat_map(|client| client.both(*ip, [80, 80])));
    check("the nodes' addresses", &probes.map(|probe| probe.reaches(WEB)).collect::<Vec<_>>());

    let address = lab.link_address(222, Family::V4);
    lab.configure("loadBalancerPool", &address.to_string());
    lab.wait_for("service", "on-nodes", "the pool's address", |service| balancer_ips(service) == [address]);
    check("a new pool", &[clients[0].tcp(address, 80).reaches(WEB)]);
}

pub(super) fn node_port_range(lab: &Lab) {
    lab.configure("nodePortRange", "9000-9001");
    let spec = json!({"type": "NodePort", "ports": [
        {"name": "a", "port": 80, "targetPort": 8080},
        {"name": "b", "port": 81, "targetPort": 8081},
    ]});
    let mut ports = node_ports(&lab.expose("narrow", spec.clone()));
    let result = lab.try_apply(&[service("too-many", spec)]);
    lab.configure("nodePortRange", "30000-32767");
    assert!(result.as_ref().is_err_and(|error| error.contains("range is full")), "{result:?}");
    let probe =
        |i: usize| lab.outside().tcp(lab.node_ip(1, Family::V4), ports[i]).reaches(WEB).on_port(8080 + i as u16);
    check("a changed node port range", &[probe(0), probe(1)]);
    ports.sort_unstable();
    assert_eq!(ports, [9000, 9001]);
}

pub(super) fn forced_vxlan(lab: &Lab) {
    let probes = all_paths(lab);
    for (encapsulation, kind, has_full_mtu) in [("vxlan", "vxlan", false), ("auto", "veth", true)] {
        lab.configure("encapsulation", encapsulation);
        wait_for_routes(lab, kind);
        check(&format!("encapsulation: {encapsulation}"), &probes);
        lab.in_pod("client-1").transfer(lab.pod_ips("web-2")[0]);
        eventually("the pod's MTU", || match lab.exec("web-1", "cat /sys/class/net/eth0/mtu") {
            mtu if (mtu.trim() == "1500") == has_full_mtu => Ok(()),
            mtu => Err(format!("a running pod has the MTU {mtu} with {encapsulation}")),
        });
    }
}
