//! ClusterIP and NodePort Services.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/service.

use super::dns;
use super::lab::{Family, Lab, WEB, cluster_ips, has_condition, node_ports, object};
use super::probe::{Client, check, round};
use serde_json::json;
use testkit::eventually;

/// Pods and nodes with and without a local endpoint, and a pod that is an endpoint itself (hairpin).
pub(super) fn inside(lab: &Lab) -> Vec<Client> {
    vec![lab.in_pod("client-1"), lab.in_pod("client-3"), lab.in_pod("web-1"), lab.on_node(1), lab.on_node(3)]
}

pub(super) fn everywhere(lab: &Lab) -> Vec<Client> {
    inside(lab).into_iter().chain([lab.outside()]).collect()
}

pub(super) fn cluster_ip(lab: &Lab) {
    let ports = json!([
        {"name": "http", "port": 80, "targetPort": "http"},
        {"name": "datagrams", "port": 80, "targetPort": "datagrams", "protocol": "UDP"},
        {"name": "same", "port": 8083},
    ]);
    let web = cluster_ips(&lab.expose("web", json!({"ports": ports})));
    let (clients, mut probes) = (inside(lab), Vec::new());
    for (client, ip) in clients.iter().flat_map(|client| web.iter().map(move |ip| (client, *ip))) {
        probes.extend(client.both(ip, [80, 80]).map(|probe| probe.reaches(WEB).on_port(8080)));
        probes.push(client.tcp(ip, 8083).reaches(WEB).on_port(8083));
        probes.push(client.tcp(ip, 8080).refused());
    }
    for (name, client) in [("client-1", &clients[0]), ("client-3", &clients[1])] {
        let own = lab.pod_ips(name);
        probes.extend(web.iter().map(|ip| client.tcp(*ip, 80).reaches(WEB).seen_as(Family::of(*ip).pick(&own))));
    }
    check("a cluster IP", &probes);

    // A named port is resolved in each pod. The Service of web-1 alone also forces a hairpin connection.
    for (pod, port) in [("web-1", 8081), ("web-2", 8082)] {
        let spec = json!({"selector": {"name": pod}, "ports": [{"port": 81, "targetPort": "alt"}]});
        let ips = cluster_ips(&lab.expose("alt", spec));
        let probes = ips.iter().flat_map(|ip| clients.iter().map(|client| client.tcp(*ip, 81)));
        check("a named port", &probes.map(|probe| probe.reaches(&[pod]).on_port(port)).collect::<Vec<_>>());
    }
    lab.delete("service", "web");
    check("a deleted Service", &clients.iter().map(|client| client.tcp(web[0], 80).refused()).collect::<Vec<_>>());
}

pub(super) fn ip_families(lab: &Lab) {
    let client = lab.in_pod("client-3");
    for (name, policy, families, expected) in [
        ("family-default", json!(null), json!(null), &[Family::V4][..]),
        ("family-v6", json!("SingleStack"), json!(["IPv6"]), &[Family::V6]),
        ("family-both", json!("RequireDualStack"), json!(null), &[Family::V4, Family::V6]),
        ("family-v6-first", json!("RequireDualStack"), json!(["IPv6", "IPv4"]), &[Family::V6, Family::V4]),
    ] {
        let ips = cluster_ips(&lab.expose(name, json!({"ipFamilyPolicy": policy, "ipFamilies": families})));
        assert_eq!(ips.iter().copied().map(Family::of).collect::<Vec<_>>(), expected, "{name}");
        check(name, &ips.iter().map(|ip| client.tcp(*ip, 80).reaches(WEB)).collect::<Vec<_>>());
    }
}

pub(super) fn node_port(lab: &Lab) {
    let ports = node_ports(&lab.expose("node-port", json!({"type": "NodePort"})));
    assert!(ports.iter().all(|port| (30_000..=32_767).contains(port)), "{ports:?}");
    let mut probes = Vec::new();
    for client in everywhere(lab) {
        for ip in lab.families.iter().flat_map(|family| [1, 3].map(|worker| lab.node_ip(worker, *family))) {
            probes.extend(client.both(ip, ports).map(|probe| probe.reaches(WEB)));
        }
    }
    check("a node port", &probes);
    lab.delete("service", "node-port");
    check("a deleted node port", &[lab.outside().tcp(lab.node_ip(1, Family::V4), ports[0]).refused()]);
}

pub(super) fn no_endpoints(lab: &Lab) {
    // The Service has endpoints at first, so that a refusal does not merely mean that it is not programmed yet.
    let service = lab.expose("empty", json!({"type": "NodePort"}));
    let (ips, [node_port, _]) = (cluster_ips(&service), node_ports(&service));
    let (clients, mut probes) = ([lab.in_pod("client-3"), lab.on_node(3)], Vec::new());
    for ip in &ips {
        probes.extend(clients.iter().map(|client| client.tcp(*ip, 80)));
        probes.push(lab.outside().tcp(lab.node_ip(3, Family::of(*ip)), node_port));
    }
    check("a Service with endpoints", &probes.iter().map(|probe| probe.clone().reaches(WEB)).collect::<Vec<_>>());
    lab.expose("empty", json!({"type": "NodePort", "selector": {"app": "nothing"}}));
    check("a Service without endpoints", &probes.into_iter().map(|probe| probe.refused()).collect::<Vec<_>>());
    // The kernel sends one ICMP error per second to a pod, and other scenarios use the same pod.
    let probes: Vec<_> = ips.iter().map(|ip| clients[0].udp(*ip, 80).refused()).collect();
    eventually("the ICMP errors", || round("UDP without endpoints", &probes));
}

pub(super) fn session_affinity(lab: &Lab) {
    let spec = |selector| json!({"type": "NodePort", "sessionAffinity": "ClientIP", "selector": selector});
    let service = lab.expose("sticky", spec(json!({"app": "web"})));
    let (clients, mut probes) = (inside(lab), Vec::new());
    for ip in cluster_ips(&service) {
        probes.extend(clients.iter().flat_map(|client| client.both(ip, [80, 80])));
        probes.extend(lab.outside().both(lab.node_ip(3, Family::of(ip)), node_ports(&service)));
    }
    let first: Vec<String> = probes.iter().map(|probe| eventually("the first reply", || probe.pod())).collect();
    let sticky: Vec<_> = probes.iter().zip(&first).map(|(probe, pod)| probe.clone().reaches(&[pod])).collect();
    check("session affinity", &sticky);
    // There are 24 independent choices, so all are equal once in eight million runs.
    assert!(WEB.iter().all(|pod| first.iter().any(|chosen| chosen == pod)), "all clients got one pod: {first:?}");
    lab.expose("sticky", spec(json!({"name": "web-2"})));
    check("affinity to a removed pod", &probes.into_iter().map(|probe| probe.reaches(&["web-2"])).collect::<Vec<_>>());
}

pub(super) fn internal_traffic_policy(lab: &Lab) {
    let (near, far, mut probes) = (lab.in_pod("client-1"), lab.in_pod("client-3"), Vec::new());
    for ip in cluster_ips(&lab.expose("node-local", json!({"internalTrafficPolicy": "Local"}))) {
        probes.extend(near.both(ip, [80, 80]).map(|probe| probe.reaches(&["web-1"])));
        probes.extend([lab.on_node(2).tcp(ip, 80).reaches(&["web-2"]), far.tcp(ip, 80).dropped()]);
    }
    check("internalTrafficPolicy: Local", &probes);
}

pub(super) fn not_ready_addresses(lab: &Lab) {
    let mut pod = lab.pod("unready", 2, json!({}));
    pod["spec"]["containers"][0]["readinessProbe"] = json!({"tcpSocket": {"port": 1}, "periodSeconds": 5});
    lab.apply(&[pod]);
    let expose = |name, publish: bool, ip: Option<&str>| {
        lab.expose(name, json!({"selector": {"name": "unready"}, "publishNotReadyAddresses": publish, "clusterIP": ip}))
    };
    let (hidden, published) = (expose("hidden", false, None), expose("published", true, None));
    expose("hidden-headless", false, Some("None"));
    expose("published-headless", true, Some("None"));
    lab.wait_for("pod", "unready", "running and not ready", |pod| {
        pod["status"]["phase"] == "Running" && has_condition(pod, "Ready", "False")
    });
    let client = lab.in_pod("client-1");
    let probes = cluster_ips(&hidden).into_iter().zip(cluster_ips(&published)).flat_map(|(hidden, published)| {
        [client.tcp(hidden, 80).refused(), client.tcp(published, 80).reaches(&["unready"])]
    });
    check("publishNotReadyAddresses", &probes.collect::<Vec<_>>());
    let cases = [
        dns::address_case("published-headless.default.svc.cluster.local", &lab.pod_ips("unready")[..1]),
        dns::case("A", "hidden-headless.default.svc.cluster.local", &["NXDOMAIN"]),
    ];
    dns::check_records(dns::server(lab), &[client], &cases);
}

pub(super) fn no_selector(lab: &Lab) {
    let clients = [lab.in_pod("client-1"), lab.on_node(3)];
    let spec = json!({"selector": null, "ports": [{"name": "http", "port": 80}]});
    let (by_endpoints, by_slice) = (lab.expose("by-endpoints", spec.clone()), lab.expose("by-slice", spec));
    let ips = [cluster_ips(&by_endpoints), cluster_ips(&by_slice)].concat();
    let probes = || ips.iter().flat_map(|ip| clients.iter().map(|client| client.tcp(*ip, 80)));
    let slices = ["by-slice-v4", "by-slice-v6"];
    for (pod, port) in [("web-1", 8082), ("web-2", 8083)] {
        let (targets, ports) = (lab.pod_ips(pod), json!([{"name": "http", "port": port}]));
        let subsets = json!([{"addresses": [{"ip": targets[0]}, {"ip": targets[1]}], "ports": ports}]);
        let slice = |i: usize, ty: &str| {
            let fields = json!({
                "metadata": {"labels": {"kubernetes.io/service-name": "by-slice"}},
                "addressType": ty, "endpoints": [{"addresses": [targets[i]]}], "ports": ports,
            });
            object("discovery.k8s.io/v1", "EndpointSlice", slices[i], fields)
        };
        let endpoints = object("v1", "Endpoints", "by-endpoints", json!({"subsets": subsets}));
        lab.apply(&[endpoints, slice(0, "IPv4"), slice(1, "IPv6")]);
        check("manual endpoints", &probes().map(|probe| probe.reaches(&[pod]).on_port(port)).collect::<Vec<_>>());
    }
    lab.delete("endpoints", "by-endpoints");
    slices.iter().for_each(|slice| lab.delete("endpointslice", slice));
    check("deleted endpoints", &probes().map(|probe| probe.refused()).collect::<Vec<_>>());
}
