//! The cluster's DNS records, forwarding, and the resolver configuration of pods.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/dns-pod-service.

use super::dns_wire::{UPSTREAM_ANSWER, query, reverse};
use super::lab::{Family, Lab, NODE_DOMAIN, WEB, cluster_ips, merge, object};
use super::probe::Client;
use serde_json::{Value, json};
use std::net::IpAddr;
use testkit::eventually;

const ZONE: &str = "default.svc.cluster.local";

/// A record type, a name, and the expected answers.
pub(super) struct Case(&'static str, String, Vec<String>);

pub(super) fn case(ty: &'static str, name: &str, answers: &[impl ToString]) -> Case {
    let mut answers: Vec<String> = answers.iter().map(ToString::to_string).collect();
    answers.sort();
    Case(ty, name.into(), answers)
}

/// An A or AAAA case for addresses of one family.
pub(super) fn address_case(name: &str, addresses: &[IpAddr]) -> Case {
    let ty = if addresses[0].is_ipv4() { "A" } else { "AAAA" };
    case(ty, name, &addresses.iter().map(|address| format!("{ty} {address}")).collect::<Vec<_>>())
}

pub(super) fn server(lab: &Lab) -> IpAddr {
    cluster_ips(&lab.get("service", "kube-system/kube-dns"))[0]
}

/// Waits until each client gets the expected answers over UDP and TCP.
pub(super) fn check_records(server: IpAddr, clients: &[Client], cases: &[Case]) {
    eventually("the DNS records", || {
        for (client, is_tcp) in clients.iter().flat_map(|client| [(client, false), (client, true)]) {
            let wrong = |Case(ty, name, expected): &Case| match query(client, server, is_tcp, ty, name) {
                Ok(answers) if answers == *expected => None,
                actual => Some(format!("{ty} {name}: expected {expected:?}, got {actual:?}")),
            };
            let errors: Vec<String> = cases.iter().filter_map(wrong).collect();
            if !errors.is_empty() {
                return Err(format!("queries from {} (TCP: {is_tcp})\n  {}", client.name, errors.join("\n  ")));
            }
        }
        Ok(())
    });
}

/// Fetches a URL with the resolver of a pod's C library, and returns the name of the pod that replied.
pub(super) fn fetch(lab: &Lab, pod: &str, url: &str) -> String {
    let reply: Value = serde_json::from_str(&lab.exec(pod, &format!("timeout 10 wget -q -O - {url}"))).unwrap();
    reply["pod"].as_str().unwrap().into()
}

fn clients(lab: &Lab) -> [Client; 3] {
    [lab.in_pod("client-1"), lab.in_pod("client-3"), lab.on_node(2)]
}

fn external_name(name: &str, target: &str) -> Value {
    object("v1", "Service", name, json!({"spec": {"type": "ExternalName", "externalName": target}}))
}

pub(super) fn service_records(lab: &Lab) {
    let name = format!("named.{ZONE}");
    let ips = cluster_ips(&lab.expose("named", json!({})));
    let single = cluster_ips(&lab.expose("named-v4", json!({"ipFamilyPolicy": "SingleStack"})));
    lab.apply(&[external_name("alias", &name)]);
    let mut cases = vec![
        case("SRV", &format!("_http._tcp.{name}"), &[format!("SRV 80 {name}")]),
        case("SRV", &format!("_datagrams._udp.{name}"), &[format!("SRV 80 {name}")]),
        case("SRV", &format!("_http._udp.{name}"), &["NXDOMAIN"]),
        case("CNAME", &format!("alias.{ZONE}"), &[format!("CNAME {name}")]),
        case("A", &format!("alias.{ZONE}"), &[format!("CNAME {name}"), format!("A {}", ips[0])]),
        address_case(&name.to_uppercase(), &ips[..1]),
        address_case(&format!("named-v4.{ZONE}"), &single),
        // The name exists, so the response is empty and not NXDOMAIN.
        case("AAAA", &format!("named-v4.{ZONE}"), &[""; 0]),
        case("A", &format!("missing.{ZONE}"), &["NXDOMAIN"]),
        case("TXT", "dns-version.cluster.local", &["TXT 1.1.0"]),
    ];
    for ip in ips {
        cases.extend([address_case(&name, &[ip]), case("PTR", &reverse(ip), &[format!("PTR {name}")])]);
    }
    for ip in lab.pod_ips("web-1") {
        let dashed = ip.to_string().replace(['.', ':'], "-");
        cases.push(address_case(&format!("{dashed}.default.pod.cluster.local"), &[ip]));
    }
    let (server, clients) = (server(lab), clients(lab));
    check_records(server, &clients, &cases);
    for host in ["named", "named.default", &name, "alias"] {
        assert!(WEB.contains(&fetch(lab, "client-3", &format!("http://{host}/")).as_str()), "{host}");
    }
    lab.delete("service", "named");
    check_records(server, &clients, &[case("A", &name, &["NXDOMAIN"])]);
}

pub(super) fn headless_records(lab: &Lab) {
    let (name, ports) = (format!("headless.{ZONE}"), json!([{"name": "alt", "port": 81, "targetPort": "alt"}]));
    lab.expose("headless", json!({"clusterIP": "None", "ports": ports}));
    let pods = [lab.pod_ips("web-1"), lab.pod_ips("web-2")];
    let targets = [format!("SRV 8081 host-1.{name}"), format!("SRV 8082 host-2.{name}")];
    let mut cases = vec![case("SRV", &format!("_alt._tcp.{name}"), &targets)];
    for family in &lab.families {
        let ips = pods.each_ref().map(|ips| family.pick(ips));
        cases.push(address_case(&name, &ips));
        for (host, ip) in [format!("host-1.{name}"), format!("host-2.{name}")].iter().zip(ips) {
            cases.extend([address_case(host, &[ip]), case("PTR", &reverse(ip), &[format!("PTR {host}")])]);
        }
    }
    check_records(server(lab), &clients(lab), &cases);
    assert_eq!(fetch(lab, "client-3", "http://host-2.headless:8080/"), "web-2");
    assert_eq!(lab.exec("web-1", "hostname; hostname -f"), format!("host-1\nhost-1.{name}\n"));
}

pub(super) fn forwarding(lab: &Lab) {
    let (server, clients) = (server(lab), [lab.in_pod("client-1"), lab.in_pod("web-1")]);
    lab.apply(&[external_name("foreign", "target.example.test")]);
    let answer = format!("A {UPSTREAM_ANSWER}");
    let cases = [
        case("A", "first.example.test", &[&answer]),
        case("A", "missing.test", &["NXDOMAIN"]),
        case("A", &format!("foreign.{ZONE}"), &["CNAME target.example.test", &answer]),
        case("A", &format!("unknown.{ZONE}"), &["NXDOMAIN"]),
    ];
    check_records(server, &clients, &cases);
    // Two pods of one node ask over UDP and TCP.
    check_records(server, &clients, &[case("A", "cached.example.test", &[&answer])]);
    let names = lab.upstream.names();
    assert_eq!(names.iter().filter(|name| *name == "cached.example.test").count(), 1, "upstream queries: {names:?}");
    assert!(!names.iter().any(|name| name.ends_with("cluster.local")), "cluster names were forwarded: {names:?}");
}

pub(super) fn policies_and_config(lab: &Lab) {
    let (cluster, node) = (server(lab), lab.outside_ip(Family::V4));
    let searches = format!("{ZONE} svc.cluster.local cluster.local {NODE_DOMAIN}");
    let config =
        json!({"nameservers": [node], "searches": ["extra.test"], "options": [{"name": "ndots", "value": "2"}]});
    let cases = [
        ("dns-first", json!({}), format!("{cluster} | {searches} | ndots:5")),
        ("dns-default", json!({"dnsPolicy": "Default"}), format!("{node} | {NODE_DOMAIN} | ")),
        ("dns-none", json!({"dnsPolicy": "None", "dnsConfig": config}), format!("{node} | extra.test | ndots:2")),
        ("dns-merged", json!({"dnsConfig": config}), format!("{cluster} {node} | {searches} extra.test | ndots:2")),
        (
            "dns-host",
            json!({"dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true}),
            format!("{cluster} | {searches} | ndots:5"),
        ),
    ];
    let pods = cases.each_ref().map(|(name, spec, _)| {
        let mut pod = lab.pod(name, 2, json!({}));
        merge(&mut pod["spec"], spec.clone());
        pod
    });
    lab.expose("resolved", json!({}));
    lab.start(&pods);
    for (name, _, expected) in cases {
        let file = lab.exec(name, "cat /etc/resolv.conf");
        let values = |key| file.lines().filter_map(|line| line.strip_prefix(key)).collect::<Vec<_>>().join(" ");
        assert_eq!(["nameserver ", "search ", "options "].map(values).join(" | "), expected, "{name}");
    }
    assert!(WEB.contains(&fetch(lab, "dns-host", "http://resolved/").as_str()));
    let output = lab.exec("dns-default", "nslookup -type=a direct.example.test");
    assert!(output.contains(&UPSTREAM_ANSWER.to_string()), "{output}");
    lab.delete("pod", "dns-host");
}
