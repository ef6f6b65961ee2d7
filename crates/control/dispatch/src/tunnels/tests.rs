//! From workers' reports to the feed.

use super::*;
use crate::feed::Feed;
use objects::{FieldErrors, ValueExt, network};
use state::{Op, Txn};
use std::sync::Arc;

struct Cluster {
    front: Front,
    feed: Feed,
    seen: netplan::Cluster,
    n_updates: usize,
}

fn hello(n: u8, capabilities: &str) -> pb::Hello {
    let status = json!({
        "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}], "conditions": [{"type": "Ready", "status": "True"}],
    });
    let node = json!({"metadata": {"name": format!("n{n}")}, "status": status}).to_string().into();
    pb::Hello {
        boot_id: "b".into(),
        node,
        capabilities: capabilities.split(',').map(String::from).collect(),
        ..Default::default()
    }
}

fn settings(mode: &str) -> Value {
    json!({"metadata": {}, "data": {"podCIDRs": "10.0.0.0/16", "encryption": mode}})
}

impl Cluster {
    async fn new(mode: &str) -> Cluster {
        let (store, clock) = (store::MemoryProposer::store(), Arc::new(|| objects::Timestamp(0)));
        let front = Front::new(store, Arc::new(front::workers::NoWorkers), clock, 1);
        let mut cluster = Cluster { front, feed: Feed::default(), seen: Default::default(), n_updates: 0 };
        cluster.put(network::key(), settings(mode)).await;
        cluster
    }

    fn follow(&mut self, key: Key) {
        for entry in self.feed.update(&self.front.store.view(), Some([key].into())) {
            self.n_updates += 1;
            self.seen.set(&entry.key, Some(&entry.value), &mut Default::default()).unwrap();
        }
    }

    async fn put(&mut self, key: Key, object: Value) {
        let object = objects::record::encode(&object);
        let op = match self.front.store.view().get(&key) {
            Some(old) => Op::Update { key: key.clone(), assumed: old.header.revision, object },
            None => Op::Create { key: key.clone(), object },
        };
        self.front.store.propose(Txn { ops: vec![op], ..Txn::default() }).await.unwrap();
        self.follow(key);
    }

    /// All nodes have the address at which `n1` is seen, so the others are behind NAT.
    async fn report(&mut self, n: u8, key: u8, phase: &str) -> Phase {
        let (name, origin) =
            (format!("n{n}"), Origin { address: [192, 0, 2, n].into(), generation: 0, key_digest: Default::default() });
        let report = pb::Tunnel { public_key: vec![key; 32].into(), phase: phase.into() };
        register(&self.front, (&name, &hello(n, "")), Some(origin), Some(&report)).await.unwrap();
        self.follow(Key::new(registry::NODE, "", &name));
        self.seen.settings.encryption.phase
    }

    async fn join(&mut self, n: u8, capabilities: &str) {
        let (key, hello) = (Key::new(registry::NODE, "", &format!("n{n}")), hello(n, capabilities));
        let node = intake::own_node(&key.name, &hello).unwrap();
        intake::hello(&self.front, self.front.store.view(), &key.name, &hello, node, None).await.unwrap();
        self.follow(key.clone());
        self.report(n, n, "").await;
        crate::addresses::ensure(&self.front, &Default::default(), &key.name).await.unwrap();
        self.follow(key);
    }

    async fn of_two(mode: &str) -> Cluster {
        let mut cluster = Cluster::new(mode).await;
        cluster.join(1, "network,encryption").await;
        cluster.join(2, "network,encryption").await;
        cluster
    }
}

#[tokio::test]
async fn each_phase_waits_for_every_node() {
    let mut cluster = Cluster::of_two("off").await;
    let switches = [
        ("wireguard", [Phase::Accepting, Phase::Sending, Phase::Enforced]),
        ("off", [Phase::Sending, Phase::Accepting, Phase::Off]),
    ];
    for (mode, phases) in switches {
        cluster.put(network::key(), settings(mode)).await;
        for phase in phases {
            assert_eq!(cluster.report(1, 1, &format!("{phase:?}")).await, phase);
            cluster.report(2, 2, &format!("{phase:?}")).await;
        }
    }
    assert!(cluster.seen.nodes.values().all(|node| node.tunnel.is_none()));
}

#[tokio::test]
async fn a_new_worker_costs_one_update_and_gets_a_unique_address() {
    let mut cluster = Cluster::of_two("wireguard").await;
    assert_eq!(cluster.report(2, 2, "Enforced").await, Phase::Enforced);
    assert_eq!(cluster.n_updates, 3, "the settings and two nodes");
    let view = cluster.front.store.view();
    let node = view.get(&Key::new(registry::NODE, "", "n2")).unwrap().value();
    assert_eq!(
        Vec::from_iter(node.items("status.addresses").iter().map(|one| one.text("address"))),
        ["10.0.1.0", "192.0.2.1"]
    );
    let mut status = json!({"hostIP": "192.0.2.1", "podIP": "192.0.2.1"});
    show_pod_addresses(&view, "n2", &mut status);
    assert_eq!(status["podIPs"], json!([{"ip": "10.0.1.0"}]));
}

#[tokio::test]
async fn a_key_cannot_be_taken_and_ends_with_its_certificate() {
    let mut cluster = Cluster::of_two("wireguard").await;
    cluster.report(1, 2, "Enforced").await;
    let (mut secret, mut trust) = (json!({"metadata": {}}), Trust::read(&Value::Null));
    trust.revoke("system:node:n2", objects::Timestamp(5));
    trust.write(&mut secret).unwrap();
    cluster.put(trust::key(), secret).await;
    let keys = cluster.seen.nodes.values().map(|node| node.tunnel.map(|identity| identity.key));
    assert_eq!(Vec::from_iter(keys), [Some(PublicKey([1; 32])), None]);
}

#[tokio::test]
async fn only_an_explicit_value_switches_encryption_off() {
    let view = Cluster::new("wireguard").await.front.store.view();
    for (mode, is_valid) in [("", false), ("off", true)] {
        let mut errors = FieldErrors::default();
        network::validate(&settings(mode), &view, &mut errors);
        assert_eq!(errors.is_empty(), is_valid);
    }
}

#[tokio::test]
async fn a_node_that_is_down_does_not_make_the_next_switch_skip_phases() {
    let (mut cluster, key) = (Cluster::of_two("wireguard").await, Key::new(registry::NODE, "", "n2"));
    cluster.report(2, 2, "Enforced").await;
    let mut node = cluster.front.store.view().get(&key).unwrap().value();
    node["status"]["conditions"][0]["status"] = "Unknown".into();
    cluster.put(key, node).await;
    cluster.put(network::key(), settings("off")).await;
    cluster.report(1, 1, "Off").await;
    cluster.put(network::key(), settings("wireguard")).await;
    assert_eq!(cluster.seen.settings.encryption.phase, Phase::Accepting);
}

#[test]
fn a_host_with_two_addresses_is_known_at_both_in_either_order() {
    let [first, listed, router]: [IpAddr; 3] = [[192, 0, 2, 1], [192, 0, 2, 2], [198, 51, 100, 1]].map(Into::into);
    let links = [first, listed].map(Into::into).into();
    let mut node = model::Node { addresses: vec![listed], links, ..model::Node::default() };
    for (sources, expected, is_behind_nat) in [
        (&[first][..], (first, None), false),
        (&[first, listed, listed], (listed, Some(first)), false),
        (&[listed, first, router], (listed, Some(first)), false),
        (&[router], (router, None), true),
    ] {
        node.tunnel = None;
        for source in sources {
            let (seen_at, also_at) = sightings(&node, node.tunnel, *source);
            node.tunnel = Some(TunnelIdentity { key: PublicKey([1; 32]), seen_at, also_at, generation: 0 });
        }
        assert_eq!(node.tunnel.map(|identity| (identity.seen_at, identity.also_at)), Some(expected), "{sources:?}");
        assert_eq!(node.is_behind_nat(), is_behind_nat, "{sources:?}");
    }
}

#[tokio::test]
async fn a_new_node_is_not_ready_before_its_tunnel_but_a_restarted_one_is() {
    for (mode, name, phase, expected) in [
        ("wireguard", "new", "", "False"),
        ("wireguard", "n2", "", "False"),
        ("wireguard", "n2", "Enforced", "True"),
        ("wireguard", "n1", "", "True"),
        ("off", "new", "", "True"),
    ] {
        let mut cluster = Cluster::of_two(mode).await;
        cluster.report(1, 1, "Enforced").await;
        let mut status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let report = pb::Tunnel { phase: phase.into(), ..pb::Tunnel::default() };
        await_tunnel(&cluster.front.store.view(), name, Some(&report), &mut status);
        assert_eq!(status["conditions"][0]["status"], expected, "{mode} {name} {phase}");
    }
}

#[tokio::test]
async fn no_pod_or_service_has_the_tunnels_port_while_encryption_is_on() {
    let port = mesh::PORT;
    let container = json!({"name": "c", "image": "i:1", "ports": [{"containerPort": 80, "hostPort": port}]});
    for (kind, spec, field) in [
        (registry::POD, json!({"containers": [container]}), "ports[0].hostPort"),
        (
            registry::SERVICE,
            json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]}),
            "ports[0].nodePort",
        ),
        (registry::SERVICE, json!({"type": "LoadBalancer", "ports": [{"port": port}]}), "ports[0].port"),
    ] {
        let object = json!({"metadata": {"namespace": "a", "name": "b"}, "spec": spec});
        let (strategy, view) = (&registry::must(kind).strategy, Cluster::new("wireguard").await.front.store.view());
        let admit = if kind == registry::POD { strategy.admit } else { strategy.allocate };
        let error = admit(&mut object.clone(), None, &view, &mut stdx::Rng::new(1)).unwrap_err();
        assert!(error.message.contains(field) && error.message.contains("encrypted network"), "{error}");

        let (mut plain, mut errors) = (Cluster::new("off").await, FieldErrors::default());
        plain.put(Key::new(kind, "a", "b"), object).await;
        network::validate(&settings("wireguard"), &plain.front.store.view(), &mut errors);
        assert!(errors.0[0].message.contains("a/b uses port 51871"), "{errors:?}");
    }
}

#[tokio::test]
async fn a_pod_on_a_host_behind_nat_has_its_tunnel_address_while_the_node_sends_through_the_tunnel() {
    let (mut cluster, key) = (Cluster::of_two("wireguard").await, Key::new(registry::POD, "a", "on-host"));
    let status = json!({"hostIP": "192.0.2.1", "podIP": "192.0.2.1", "podIPs": [{"ip": "192.0.2.1"}]});
    let metadata = json!({"namespace": "a", "name": "on-host"});
    cluster.put(key.clone(), json!({"metadata": metadata, "spec": {"nodeName": "n2"}, "status": status})).await;
    for (phase, expected) in [("Accepting", "192.0.2.1"), ("Sending", "10.0.1.0"), ("Accepting", "192.0.2.1")] {
        cluster.report(2, 2, phase).await;
        assert_eq!(cluster.front.store.view().get(&key).unwrap().value()["status"]["podIP"], expected);
    }
}

#[tokio::test]
async fn a_node_at_the_masters_site_gets_its_tunnel_address_once_a_remote_one_has_its_private_address() {
    let mut cluster = Cluster::of_two("wireguard").await;
    let (near, address) = (Key::new(registry::NODE, "", "n1"), IpAddr::from([192, 168, 1, 2]));
    for (n, source, expected) in [(1, address, "192.168.1.2"), (2, [192, 0, 2, 2].into(), "10.0.0.0")] {
        let key = Key::new(registry::NODE, "", &format!("n{n}"));
        let mut node = cluster.front.store.view().get(&key).unwrap().value();
        node["status"]["addresses"] = json!([{"type": "InternalIP", "address": address}]);
        cluster.put(key.clone(), node).await;
        let report = pb::Tunnel { public_key: vec![n; 32].into(), phase: "Enforced".into() };
        let origin = Origin { address: source, generation: 0, key_digest: Default::default() };
        register(&cluster.front, (&key.name, &hello(n, "")), Some(origin), Some(&report)).await.unwrap();
        assert_eq!(
            cluster.front.store.view().get(&near).unwrap().value()["status"]["addresses"][0]["address"],
            expected
        );
    }
}
