//! The property of the planner: applying its diffs in turn gives the plan that is computed from scratch.

use super::Worker;
use super::kernel::Kernel;
use crate::model::{Pod, Protocol};
use crate::routes::Routes;
use crate::{Changes, Cluster, Diff, Dirty, Frontend, HealthCheck, HostPort, LocalPod, Planner, dns, nft};
use objects::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use stdx::Rng;

const SEEDS: u64 = 40;
const UPDATES: usize = 60;

/// Everything that `netd` holds after applying diffs.
#[derive(Debug, Default, PartialEq)]
struct Applied {
    kernel: Kernel,
    udp: BTreeMap<Frontend, BTreeSet<SocketAddr>>,
    records: BTreeMap<dns::Key, Vec<dns::Record>>,
    announced: BTreeMap<IpAddr, ()>,
    health: BTreeMap<u16, HealthCheck>,
    routes: Arc<Routes>,
}

fn patch<K: Ord, V: PartialEq + Debug>(map: &mut BTreeMap<K, V>, changes: Changes<K, V>) {
    for (key, change) in changes {
        assert_ne!(change.old, change.new);
        assert_eq!(map.remove(&key), change.old);
        map.extend(change.new.map(|value| (key, value)));
    }
}

impl Applied {
    fn apply(&mut self, diff: Diff) {
        self.kernel.run(&nft::script(&diff.rules));
        patch(&mut self.udp, diff.udp);
        patch(&mut self.records, diff.records);
        patch(&mut self.announced, diff.announced);
        patch(&mut self.health, diff.health);
        if let Some(routes) = diff.routes {
            self.routes = routes;
        }
    }
}

/// Draws entries from few names, addresses and ports, so that they often collide.
struct Draw(Rng);

impl Draw {
    fn of<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.0.below(choices.len() as u64) as usize].clone()
    }

    fn flag(&mut self) -> bool {
        self.0.chance(1, 2)
    }

    fn list<T>(&mut self, len_max: u64, mut item: impl FnMut(&mut Draw) -> T) -> Vec<T> {
        (0..self.0.below(len_max + 1)).map(|_| item(self)).collect()
    }

    fn pod_address(&mut self) -> String {
        let (node, host) = (self.of(&[1, 2]), self.of(&[2, 3, 4]));
        if self.0.chance(1, 4) { format!("fd00:244:0:{node}::{host}") } else { format!("10.244.{node}.{host}") }
    }

    fn port(&mut self) -> Value {
        let (name, protocol) = self.of(&[("web", "TCP"), ("web", "TCP"), ("dns", "UDP")]);
        json!({"name": name, "protocol": protocol, "port": self.of(&[80, 81]), "nodePort": self.of(&[None, Some(30_000), Some(30_001)])})
    }

    fn labels(&mut self) -> Value {
        json!({"app": self.of(&["a", "b"])})
    }

    fn selector(&mut self) -> Value {
        if self.flag() { json!({}) } else { json!({"matchLabels": self.labels()}) }
    }

    fn service(&mut self) -> Value {
        let host = self.of(&[10, 11, 12, 13]);
        let addresses = [format!("10.96.0.{host}"), format!("fd00:96::{host}")];
        let outside = |draw: &mut Draw| draw.of(&["192.0.2.200", "192.0.2.201", "2001:db8::200"]);
        let external = json!({
            "external_ips": self.list(1, outside), "load_balancer_ips": self.list(2, outside), "local": self.flag(),
            "announcer": self.of(&[None, Some("n1"), Some("n2")]), "source_ranges": self.list(1, |_| "198.51.100.0/24"),
            "health_port": self.of(&[None, Some(31_000)]),
        });
        json!({
            "cluster_ips": addresses[..self.of(&[0, 1, 1, 2])], "ports": self.list(3, Draw::port), "internal_local": self.0.chance(1, 4),
            "external_name": self.0.chance(1, 10).then_some("example.com"), "affinity_seconds": self.of(&[None, None, Some(5), Some(9)]),
            "preference": self.of(&["None", "PreferSameZone", "PreferSameNode"]), "external": self.flag().then_some(external),
        })
    }

    fn slice(&mut self) -> Value {
        let endpoint = |draw: &mut Draw| {
            json!({
                "address": draw.pod_address(), "ready": draw.0.chance(3, 4), "serving": draw.flag(), "terminating": draw.flag(),
                "hostname": draw.of(&["", "h0", "h1"]), "node": draw.of(&["n1", "n2"]), "zone": draw.of(&["a", "b"]),
            })
        };
        json!({"service": self.of(&["x", "y"]), "ports": self.list(3, Draw::port), "endpoints": self.list(5, endpoint)})
    }

    fn ingress(&mut self) -> Value {
        let backend = |draw: &mut Draw| json!({"service": draw.of(&["x", "y"]), "port": draw.of(&[80, 81])});
        let host = |draw: &mut Draw| draw.of(&["", "a.example", "*.example"]);
        let path = |draw: &mut Draw| json!({"host": host(draw), "path": draw.of(&["/", "/a"]), "exact": draw.flag(), "backend": backend(draw)});
        let tls = self.list(1, |draw| json!({"hosts": draw.list(1, host), "secretName": "x"}));
        json!({"created": self.of(&[1, 2]), "default_backend": self.flag().then(|| backend(self)), "paths": self.list(2, path), "tls": tls})
    }

    fn policy(&mut self) -> Value {
        let peer = |draw: &mut Draw| match draw.0.below(3) {
            0 => json!({"podSelector": draw.selector()}),
            1 => json!({"namespaceSelector": draw.selector()}),
            _ => json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": draw.list(1, |_| "10.244.2.0/24")}}),
        };
        let port = |draw: &mut Draw| json!({"port": draw.of(&[json!(80), json!("web"), json!(null)])});
        let rule = |draw: &mut Draw| json!({"from": draw.list(2, peer), "ports": draw.list(2, port)});
        let types = self.of(&[&["Ingress"][..], &["Egress"], &["Ingress", "Egress"]]);
        json!({"podSelector": self.selector(), "policyTypes": types, "ingress": self.list(2, rule), "egress": self.list(2, rule)})
    }

    fn pod(&mut self) -> Value {
        json!({"labels": self.labels(), "addresses": [self.pod_address()], "named_ports": self.list(1, Draw::port)})
    }

    fn entry(&mut self) -> (String, Value) {
        let name = format!("{}/{}", self.of(&["shop", "shop", "bank"]), self.of(&["x", "y"]));
        match self.0.below(21) {
            20 => {
                (format!("evicted/{name}"), json!({"node": self.of(&["n1", "n2"]), "addresses": [self.pod_address()]}))
            }
            0..=5 => (format!("service/{name}"), self.service()),
            6..=11 => (format!("endpointslice/{name}"), self.slice()),
            12 => (format!("ingress/{name}"), self.ingress()),
            13 => (format!("secret/{name}"), json!({"chain": self.of(&["a", "b"])})),
            14 | 15 => (format!("networkpolicy/{name}"), self.policy()),
            16 => (format!("pod/{name}"), self.pod()),
            17 => (format!("namespace/{}", self.of(&["shop", "bank"])), self.labels()),
            18 => {
                let n = self.of(&[1, 2]);
                let cidrs = [format!("10.244.{n}.0/24"), format!("fd00:244:0:{n}::/64")];
                let node = json!({"addresses": [format!("192.0.2.{n}")], "pod_cidrs": cidrs[..self.of(&[1, 2])], "zone": self.of(&["a", "b"])});
                (format!("node/n{n}"), node)
            }
            _ => {
                let n = self.of(&[1, 2]);
                let (pods, services) = (["10.244.0.0/16", "fd00:244::/56"], ["10.96.0.0/16", "fd00:96::/112"]);
                (
                    Cluster::SETTINGS.into(),
                    json!({"pod_cidrs": pods[..n], "service_cidrs": services[..n], "dns": "10.96.0.10"}),
                )
            }
        }
    }

    fn change_local(&mut self, worker: &mut Worker) {
        let name = (self.of(&["shop", "bank"]).into(), self.of(&["x", "y"]).into());
        let host_port = |draw: &mut Draw| HostPort {
            protocol: draw.of(&[Protocol::Tcp, Protocol::Udp]),
            host_ip: draw.of(&[None, Some([192, 0, 2, 1].into())]),
            host_port: 8_000,
            pod_port: 80,
        };
        match self.0.below(12) {
            0 => worker.local.has_tunnel = self.flag(),
            1 => worker.local.bridge_is_filtered = self.flag(),
            2 | 3 => drop(worker.local.pods.remove(&name)),
            8..=11 => {
                let address = |draw: &mut Draw| draw.pod_address().to_string().parse::<IpAddr>().unwrap().into();
                worker.local.suspects = (0..self.0.below(4)).map(|_| address(self)).collect();
            }
            _ => {
                let pod: Pod = serde_json::from_value(self.pod()).unwrap();
                worker
                    .local
                    .pods
                    .insert(name, LocalPod { pod, host_ports: self.list(1, host_port), ..LocalPod::default() });
            }
        }
    }
}

#[test]
fn applying_diffs_gives_the_plan_computed_from_scratch() {
    let mut commands = BTreeSet::new();
    for seed in 0..SEEDS {
        let (mut draw, mut worker, mut applied) = (Draw(Rng::new(seed)), Worker::new(), Applied::default());
        for update in 0..UPDATES {
            for _ in 0..=draw.0.below(3) {
                let (key, entry) = draw.entry();
                match draw.0.below(10) {
                    0 | 1 => draw.change_local(&mut worker),
                    2 if key.starts_with("node") || key == Cluster::SETTINGS => {}
                    2 | 3 => worker.remove(&key),
                    _ => worker.set(&key, entry),
                }
            }
            let diff = worker.update();
            let script = nft::script(&diff.rules);
            commands.extend(script.lines().map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" ")));
            applied.apply(diff);

            let mut fresh = Applied::default();
            fresh.apply(Planner::default().update(&worker.cluster, &worker.local, Dirty::default()));
            assert_eq!(applied, fresh, "seed {seed}, update {update}");
        }
        let mut reloaded = Kernel::default();
        reloaded.run(&nft::script(&worker.planner.all_rules()));
        assert_eq!(applied.kernel, reloaded, "seed {seed}");
    }
    assert_eq!(commands.len(), 10, "every kind of command must occur: {commands:?}");
}
