//! LoadBalancer Services with addresses from the pool, and the external traffic policy.

use super::http::Request;
use super::lab::{Family, Lab, WEB, balancer_ips, merge, node_ports, port, service};
use super::probe::check;
use super::services::{everywhere, inside};
use serde_json::{Value, json};

/// The number of the worker that announces a Service's addresses.
pub(super) fn announcer(service: &Value) -> Option<u8> {
    service["metadata"]["annotations"]["balsa.dev/announced-by"].as_str()?.strip_prefix("worker-")?.parse().ok()
}

/// Applies a LoadBalancer Service and returns it once it has an announced address of each family.
pub(super) fn balance(lab: &Lab, name: &str, mut spec: Value) -> Value {
    merge(&mut spec, json!({"type": "LoadBalancer"}));
    lab.apply(&[service(name, spec)]);
    lab.wait_for("service", name, "announced addresses", |service| {
        balancer_ips(service).len() == lab.families.len() && announcer(service).is_some()
    })
}

pub(super) fn pool_address(lab: &Lab) {
    let ips = balancer_ips(&balance(lab, "balanced", json!({})));
    let pool = lab.link_address(200, Family::V4)..=lab.link_address(249, Family::V4);
    assert!(pool.contains(&ips[0]), "{ips:?} is not from {pool:?}");
    let (clients, mut probes) = (everywhere(lab), Vec::new());
    for (client, ip) in clients.iter().flat_map(|client| ips.iter().map(move |ip| (client, *ip))) {
        probes.extend(client.both(ip, [80, 80]).map(|probe| probe.reaches(WEB)));
        probes.push(client.tcp(ip, 81).refused());
    }
    check("a pool address", &probes);
    balance(lab, "balanced", json!({"selector": {"app": "nothing"}}));
    let probes = ips.iter().flat_map(|ip| clients.iter().map(|client| client.tcp(*ip, 80).refused()));
    check("a pool address without endpoints", &probes.collect::<Vec<_>>());
}

pub(super) fn external_traffic_policy(lab: &Lab) {
    let service = balance(lab, "external-local", json!({"externalTrafficPolicy": "Local"}));
    let (ports, health_port) = (node_ports(&service), port(&service["spec"]["healthCheckNodePort"]));
    let local = format!("web-{}", announcer(&service).unwrap());
    let (outside, clients, mut probes) = (lab.outside(), inside(lab), Vec::new());
    for ip in balancer_ips(&service) {
        let family = Family::of(ip);
        let own = lab.outside_ip(family);
        probes.extend(outside.both(ip, [80, 80]).map(|probe| probe.reaches(&[&local]).seen_as(own)));
        for (worker, pod) in [(1, "web-1"), (2, "web-2")] {
            probes.extend(outside.both(lab.node_ip(worker, family), ports).map(|one| one.reaches(&[pod]).seen_as(own)));
        }
        probes.extend(outside.both(lab.node_ip(3, family), ports).map(|probe| probe.dropped()));
        // The policy does not apply to clients in the cluster.
        probes.extend(clients.iter().map(|client| client.tcp(ip, 80).reaches(WEB)));
    }
    check("externalTrafficPolicy: Local", &probes);

    // The address follows the only endpoint to the other node.
    let other = if local == "web-1" { "web-2" } else { "web-1" };
    balance(lab, "external-local", json!({"externalTrafficPolicy": "Local", "selector": {"name": other}}));
    let probe = |ip| outside.tcp(ip, 80).reaches(&[other]).seen_as(lab.outside_ip(Family::of(ip)));
    check("a moved endpoint", &balancer_ips(&service).into_iter().map(probe).collect::<Vec<_>>());

    for (worker, family) in lab.workers.iter().flat_map(|n| lab.families.iter().map(move |family| (*n, *family))) {
        let (status, endpoints) = if other == format!("web-{worker}") { (200, 1) } else { (503, 0) };
        let to = (lab.node_ip(worker, family), health_port).into();
        let body = Request::get("node", "/healthz").wait_for(&outside, to, status);
        // As in kube-proxy, a dual-stack pod is one endpoint.
        assert_eq!(body["localEndpoints"], endpoints, "healthCheckNodePort of worker-{worker}: {body}");
    }
}

pub(super) fn source_ranges(lab: &Lab) {
    // This machine is host 254 of the link, and master-1 is host 11.
    let ranges = |host| {
        [format!("{}/32", lab.link_address(host, Family::V4)), format!("{}/128", lab.link_address(host, Family::V6))]
    };
    let (outside, master) = (lab.outside(), lab.on_member("master-1"));
    for (host, allowed, denied) in [(254, &outside, &master), (11, &master, &outside)] {
        let service = balance(lab, "restricted", json!({"loadBalancerSourceRanges": ranges(host)}));
        let mut probes = Vec::new();
        for ip in balancer_ips(&service) {
            probes.extend(allowed.both(ip, [80, 80]).map(|probe| probe.reaches(WEB)));
            probes.extend(denied.both(ip, [80, 80]).map(|probe| probe.dropped()));
            // The ranges do not apply to the node port.
            probes.push(denied.tcp(lab.node_ip(1, Family::of(ip)), node_ports(&service)[0]).reaches(WEB));
        }
        check("loadBalancerSourceRanges", &probes);
    }
}
