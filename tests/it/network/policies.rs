//! The NetworkPolicy recipes of kubernetes.io/docs/concepts/services-networking/network-policies.
//!
//! Each recipe is checked in both directions between the pod `db` and its peers, over IPv4 and IPv6.

use super::dns;
use super::dns_wire::query;
use super::lab::{Family, Lab, cluster_ips, object};
use super::probe::{Client, Probe, check};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};

const DB: &str = "shop/db";
/// Name, worker and role. `db` is on worker-1. Only the namespace `alice` has the label `user=alice`.
const PEERS: [(&str, u8, &str); 6] = [
    ("shop/frontend-near", 1, "frontend"),
    ("shop/frontend-far", 2, "frontend"),
    ("shop/other-near", 1, "other"),
    ("shop/other-far", 2, "other"),
    ("alice/frontend-near", 1, "frontend"),
    ("alice/other-far", 2, "other"),
];
/// A standing pod with the role `frontend` in a third namespace.
const STRANGER: &str = "client-3";
/// The port that has the name `metrics` in every pod of the scenario.
const METRICS: Port = Port::Tcp(8082);
const ALL_PORTS: &[Port] = &[Port::Tcp(8080), Port::Tcp(8081), METRICS, Port::Tcp(8083), Port::Udp(8080)];
const TWO_PORTS: &[Port] = &[Port::Tcp(8080), Port::Udp(8080)];

#[derive(Clone, Copy, PartialEq)]
enum Port {
    Tcp(u16),
    Udp(u16),
}

/// Whether a connection between `db` and the named peer is allowed.
type Allowed = fn(&str, Port) -> bool;

const ALL: Allowed = |_, _| true;
const NONE: Allowed = |_, _| false;

struct Recipe {
    name: &'static str,
    /// The specs of policies in the namespace `shop`.
    policies: Vec<Value>,
    ports: &'static [Port],
    to_db: Allowed,
    from_db: Allowed,
    /// Whether `db` can query the cluster's DNS server.
    has_dns: bool,
}

struct Pod {
    name: &'static str,
    client: Client,
    ips: Vec<IpAddr>,
}

fn in_shop(peer: &str) -> bool {
    peer.starts_with("shop/")
}

fn list(peers: &[Pod]) -> Vec<Recipe> {
    let recipe = |name, policies: &[Value], to_db, from_db, has_dns| Recipe {
        name,
        policies: policies.to_vec(),
        ports: TWO_PORTS,
        to_db,
        from_db,
        has_dns,
    };
    let db = json!({"matchLabels": {"role": "db"}});
    let ingress = |name, rule: Value, allowed| {
        let ports = if rule.get("ports").is_some() { ALL_PORTS } else { TWO_PORTS };
        Recipe { ports, ..recipe(name, &[json!({"podSelector": db, "ingress": [rule]})], allowed, ALL, true) }
    };
    let egress = |name, rule: Value, allowed| {
        let ports = if rule.get("ports").is_some() { ALL_PORTS } else { TWO_PORTS };
        let policy = json!({"podSelector": db, "policyTypes": ["Egress"], "egress": [rule]});
        Recipe { ports, ..recipe(name, &[policy], ALL, allowed, false) }
    };
    let deny = |types: &[&str]| json!({"podSelector": {}, "policyTypes": types});
    let allow_ingress = json!({"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{}]});
    let allow_egress = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{}]});
    let frontend = json!({"matchLabels": {"role": "frontend"}});
    let alice = json!({"matchLabels": {"user": "alice"}});
    let by_name = |name: &str| json!({"matchLabels": {"kubernetes.io/metadata.name": name}});
    // The block holds all pods, but not the DNS server. The exceptions are one near pod and one far pod.
    let block = |family: Family, length: u32, host_length: u32| {
        let hole =
            |name| format!("{}/{host_length}", family.pick(&peers.iter().find(|pod| pod.name == name).unwrap().ips));
        let network = match family.pick(&peers[0].ips) {
            IpAddr::V4(ip) => IpAddr::V4((ip.to_bits() & (u32::MAX << (32 - length))).into()),
            IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() & (u128::MAX << (128 - length))).into()),
        };
        let except = [hole("shop/other-near"), hole("shop/other-far")];
        json!({"ipBlock": {"cidr": format!("{network}/{length}"), "except": except}})
    };
    let blocks = json!([block(Family::V4, 16, 32), block(Family::V6, 48, 128)]);
    let dns = json!({
        "to": [{"namespaceSelector": by_name("kube-system"), "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}],
        "ports": [{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}],
    });
    let among = json!({"key": "kubernetes.io/metadata.name", "operator": "In", "values": ["alice", "default"]});
    let namespaces = json!({"matchExpressions": [among]});
    let range = json!([{"port": 8081, "endPort": 8082}]);
    let in_range: Allowed = |_, port| matches!(port, Port::Tcp(8081..=8082));
    vec![
        recipe("no policy", &[], ALL, ALL, true),
        recipe("default deny ingress", &[deny(&["Ingress"])], NONE, |peer, _| !in_shop(peer), true),
        recipe("allow all ingress", &[deny(&["Ingress"]), allow_ingress], ALL, ALL, true),
        recipe("default deny egress", &[deny(&["Egress"])], |peer, _| !in_shop(peer), NONE, false),
        recipe("allow all egress", &[deny(&["Egress"]), allow_egress], ALL, ALL, true),
        recipe("default deny both", &[deny(&["Ingress", "Egress"])], NONE, NONE, false),
        ingress("from pods", json!({"from": [{"podSelector": frontend}]}), |peer, _| peer.starts_with("shop/frontend")),
        ingress("from a namespace", json!({"from": [{"namespaceSelector": alice}]}), |peer, _| {
            peer.starts_with("alice/")
        }),
        ingress(
            "from pods of a namespace",
            json!({"from": [{"namespaceSelector": alice, "podSelector": frontend}]}),
            |peer, _| peer == "alice/frontend-near",
        ),
        ingress(
            "from pods or a namespace",
            json!({"from": [{"namespaceSelector": alice}, {"podSelector": frontend}]}),
            |peer, _| peer.starts_with("alice/") || peer.starts_with("shop/frontend"),
        ),
        ingress("from an ipBlock", json!({"from": blocks}), |peer, _| !peer.starts_with("shop/other")),
        ingress(
            "from pods on a port",
            json!({"from": [{"podSelector": frontend}], "ports": [{"port": 8080}]}),
            |peer, port| peer.starts_with("shop/frontend") && port == Port::Tcp(8080),
        ),
        ingress("on a named port or UDP", json!({"ports": [{"port": "metrics"}, {"protocol": "UDP"}]}), |_, port| {
            port == METRICS || port == Port::Udp(8080)
        }),
        ingress("on a port range", json!({"ports": range}), in_range),
        egress("to pods", json!({"to": [{"podSelector": frontend}]}), |peer, _| peer.starts_with("shop/frontend")),
        egress("to several namespaces", json!({"to": [{"namespaceSelector": namespaces}]}), |peer, _| !in_shop(peer)),
        egress("to an ipBlock", json!({"to": blocks}), |peer, _| !peer.starts_with("shop/other")),
        egress("to a port range", json!({"ports": range}), in_range),
        egress("to a named port", json!({"ports": [{"port": "metrics"}]}), |peer, port| {
            peer != STRANGER && port == METRICS
        }),
        Recipe { has_dns: true, ..egress("to DNS only", dns, NONE) },
        recipe("all policies deleted", &[], ALL, ALL, true),
    ]
}

pub(super) fn recipes(lab: &Lab) {
    let namespace = |name: &str, labels| {
        let metadata = json!({"name": name, "labels": labels});
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    };
    lab.apply(&[namespace("shop", json!({})), namespace("alice", json!({"user": "alice"}))]);
    let manifests = PEERS.iter().chain(&[(DB, 1, "db")]).map(|(name, worker, role)| {
        let mut pod = lab.pod(name, *worker, json!({"role": role}));
        pod["spec"]["containers"][0]["ports"] = json!([{"name": "metrics", "containerPort": 8082}]);
        pod
    });
    lab.start(&manifests.collect::<Vec<_>>());
    let find = |name| Pod { name, client: lab.in_pod(name), ips: lab.pod_ips(name) };
    let (db, peers) = (find(DB), PEERS.iter().map(|(name, ..)| *name).chain([STRANGER]).map(find).collect::<Vec<_>>());
    let service = cluster_ips(&lab.expose(DB, json!({"selector": {"role": "db"}})));
    let dns_server = dns::server(lab);

    let (mut applied, mut failures) = (Vec::<Value>::new(), Vec::new());
    for recipe in list(&peers) {
        let name = |i| format!("shop/policy-{i}");
        // A policy that two recipes share stays in place, so an "allow all" recipe starts from isolated pods.
        let shared = applied.iter().zip(&recipe.policies).take_while(|(old, new)| old == new).count();
        (shared..applied.len()).for_each(|i| lab.delete("networkpolicy", &name(i)));
        for (i, spec) in recipe.policies.iter().enumerate().skip(shared) {
            lab.apply(&[object("networking.k8s.io/v1", "NetworkPolicy", &name(i), json!({"spec": spec}))]);
        }
        applied.clone_from(&recipe.policies);
        let mut probes = Vec::new();
        for (family, peer) in lab.families.iter().flat_map(|family| peers.iter().map(move |peer| (family, peer))) {
            for port in recipe.ports {
                let (to_db, from_db) = ((recipe.to_db)(peer.name, *port), (recipe.from_db)(peer.name, *port));
                probes.push(probe(&peer.client, family.pick(&db.ips), *port, to_db.then_some(DB)));
                probes.push(probe(&db.client, family.pick(&peer.ips), *port, from_db.then_some(peer.name)));
            }
            // A policy applies to the address and port behind a Service.
            let allowed = (recipe.to_db)(peer.name, Port::Tcp(8080));
            probes.push(probe(&peer.client, family.pick(&service), Port::Tcp(80), allowed.then_some(DB)));
        }
        // The pod's own node can always connect to it, which probes depend on.
        probes.extend(db.ips.iter().map(|ip| lab.on_node(1).tcp(*ip, 8080).reaches(&[DB])));
        if !recipe.has_dns {
            probes.push(db.client.tcp(dns_server, 53).dropped());
        }
        let checked = catch_unwind(AssertUnwindSafe(|| {
            check(recipe.name, &probes);
            // An expected UDP timeout takes a second, so only one recipe waits for it.
            if recipe.has_dns || recipe.name == "default deny egress" {
                for is_tcp in [false, true] {
                    let answers = query(&db.client, dns_server, is_tcp, "A", "db.shop.svc.cluster.local").ok();
                    assert_eq!(answers, recipe.has_dns.then(|| vec![format!("A {}", service[0])]), "{}", recipe.name);
                }
            }
        }));
        failures.extend(checked.err().map(|panic| panic.downcast::<String>().map_or(recipe.name.into(), |text| *text)));
        // Each failure takes the full timeout.
        if failures.len() == 3 {
            break;
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// A probe that reaches `pod`, or is dropped if there is none.
fn probe(from: &Client, ip: IpAddr, port: Port, pod: Option<&str>) -> Probe {
    let probe = match port {
        Port::Tcp(port) => from.tcp(ip, port),
        Port::Udp(port) => from.udp(ip, port),
    };
    match pod {
        Some(pod) => probe.reaches_once(pod),
        None => probe.dropped(),
    }
}
