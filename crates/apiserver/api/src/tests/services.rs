//! Allocation of cluster IPs and node ports.

use super::*;

fn service(name: &str, spec: Value) -> Request {
    let mut body = json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}});
    objects::patch::merge_patch(&mut body, &json!({"spec": spec})).unwrap();
    request(Verb::Create, "services", "", body)
}

fn patch(name: &str, spec: Value) -> Request {
    Request { patch: Some(Patch::Merge), ..request(Verb::Patch, "services", name, json!({"spec": spec})) }
}

impl Cluster {
    fn with_network(data: Value) -> Cluster {
        let mut cluster = Cluster::new();
        cluster.object(&request(Verb::Create, "namespaces", "", json!({"metadata": {"name": "kube-system"}})));
        let settings = json!({"metadata": {"name": "balsa-network"}, "data": data});
        cluster
            .object(&Request { namespace: "kube-system".into(), ..request(Verb::Create, "configmaps", "", settings) });
        cluster
    }

    /// The names of the claims: addresses, then ports.
    fn claims(&self) -> Vec<String> {
        let view = self.view();
        let claims = [registry::IP_ADDRESS, registry::NODE_PORT_CLAIM].map(|kind| view.list(kind, "", None));
        claims.into_iter().flatten().map(|claim| claim.key.name.to_string()).collect()
    }
}

#[test]
fn claims_are_made_and_released_with_the_service() {
    let mut cluster = Cluster::new();
    let spec = json!({"type": "NodePort", "clusterIP": "10.96.0.50", "ports": [{"port": 80, "nodePort": 30_080}]});
    let mut dry = service("a", spec.clone());
    dry.options.dry_run = true;
    cluster.object(&dry);
    assert_eq!(cluster.claims(), [""; 0]);
    cluster.object(&service("a", spec));
    assert_eq!(cluster.claims(), ["10.96.0.50", "30080"]);
    cluster.object(&patch("a", json!({"type": "ClusterIP"})));
    assert_eq!(cluster.claims(), ["10.96.0.50"]);
    cluster.object(&request(Verb::Delete, "services", "a", Value::Null));
    assert_eq!(cluster.claims(), [""; 0]);
}

#[test]
fn a_value_that_is_taken_or_reserved_is_rejected() {
    let mut cluster = Cluster::new();
    let port = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30_080}]});
    cluster.object(&service("a", json!({"clusterIP": "10.96.0.50"})));
    cluster.object(&service("b", port.clone()));
    for spec in [
        json!({"clusterIP": "10.96.0.50"}),
        json!({"clusterIP": "10.96.0.1"}),
        json!({"clusterIP": "10.96.0.10"}),
        port,
    ] {
        let status = cluster.run(&service("c", spec)).unwrap_err();
        assert!(status.code == 422 && status.message.contains("already allocated"), "{}", status.message);
    }
}

#[test]
fn a_full_range_is_reported_and_a_freed_value_is_used_again() {
    let mut cluster = Cluster::with_network(json!({"serviceCIDRs": "10.96.0.0/28", "nodePortRange": "30000-30001"}));
    let mut create = |name: &str, ty: &str| {
        cluster.run(&service(name, json!({"type": ty}))).map(drop).map_err(|status| status.message)
    };
    assert_eq!([create("p0", "NodePort"), create("p1", "NodePort")], [Ok(()), Ok(())]);
    assert!(create("p2", "NodePort").unwrap_err().contains("widen nodePortRange"));
    // Of 14 addresses, two are reserved and two are in use.
    (0..10).for_each(|i| create(&format!("s{i}"), "ClusterIP").unwrap());
    assert!(create("full", "ClusterIP").unwrap_err().contains("widen serviceCIDRs"));
    let freed = cluster.object(&request(Verb::Get, "services", "p0", Value::Null));
    cluster.object(&request(Verb::Delete, "services", "p0", Value::Null));
    assert_eq!(cluster.object(&service("again", json!({"type": "NodePort"}))).at("spec"), freed.at("spec"));
}

#[test]
fn two_writes_that_draw_the_same_address_get_different_ones() {
    let mut cluster = Cluster::new();
    let late = service("late", json!({}));
    let mut context = Context { now: NOW, rng: &mut Rng::new(1) };
    let Step::Propose(txn, pending) = step(&late, &cluster.view(), &mut context) else { panic!("a create proposes") };
    let first = cluster.object(&service("first", json!({})));
    let outcome = cluster.commit(txn);
    assert!(matches!(concluded(&late, pending, outcome), Err(None)), "the write is retried");
    assert_ne!(cluster.object(&late).at("spec.clusterIP"), first.at("spec.clusterIP"));
    assert_eq!(cluster.claims().len(), 2);
}

#[test]
fn a_dual_stack_service_gets_an_address_of_each_family() {
    let mut cluster = Cluster::with_network(json!({"serviceCIDRs": "10.96.0.0/16,fd00:96::/112"}));
    cluster.object(&service("a", json!({"clusterIP": "fd00:96::50"})));
    let both = cluster.object(&patch("a", json!({"ipFamilyPolicy": "PreferDualStack"})));
    assert_eq!(both.at("spec.ipFamilies"), &json!(["IPv6", "IPv4"]));
    assert_eq!((both.text("spec.clusterIP"), cluster.claims().len()), ("fd00:96::50", 2));
}

#[test]
fn an_external_ip_cannot_capture_a_load_balancer_or_a_reserved_port_of_a_node() {
    let mut cluster =
        Cluster::with_network(json!({"loadBalancerPool": "192.0.2.200-192.0.2.209", "podCIDRs": "10.244.0.0/16"}));
    let node =
        json!({"metadata": {"name": "n"}, "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}});
    cluster.object(&request(Verb::Create, "nodes", "", node.clone()));
    cluster.object(&Request { subresource: "status".into(), ..request(Verb::Update, "nodes", "n", node) });
    let subset = json!({"addresses": [{"ip": "192.0.2.2"}], "ports": [{"port": 6_443}]});
    cluster.object(&request(
        Verb::Create,
        "endpoints",
        "",
        json!({"metadata": {"name": "kubernetes"}, "subsets": [subset]}),
    ));
    let spec = |address: &str, port: u16| json!({"externalIPs": [address], "ports": [{"port": port}]});
    cluster.object(&service("a", spec("192.0.2.1", 8_080)));
    cluster.object(&service("b", spec("192.0.2.50", 80)));
    for request in [
        service("c", spec("192.0.2.200", 8_080)),
        service("c", spec("10.244.1.5", 8_080)),
        service("c", spec("192.0.2.1", 443)),
        service("c", spec("192.0.2.2", 6_443)),
        patch("a", spec("192.0.2.1", 22)),
    ] {
        assert!(cluster.run(&request).unwrap_err().message.contains("spec.externalIPs[0]"));
    }
}
