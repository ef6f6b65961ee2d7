//! Endpoints, EndpointSlices, load balancer addresses and Ingress status.

use super::*;
use objects::kinds::service::ANNOUNCED_BY;

impl Cluster {
    fn with_services(settings: Value) -> Cluster {
        let mut cluster = Cluster::new();
        cluster.create(registry::NAMESPACE, json!({"metadata": {"name": "kube-system"}}));
        cluster.create(
            registry::CONFIG_MAP,
            json!({"metadata": {"namespace": "kube-system", "name": "balsa-network"}, "data": settings}),
        );
        cluster.poll();
        cluster
    }

    fn service(&mut self, name: &str, more: Value) -> Key {
        let mut service = json!({"metadata": {"name": name, "namespace": "default"}, "spec": {"selector": {"app": "a"}, "ports": [{"port": 80}]}});
        objects::patch::merge_patch(&mut service, &json!({"spec": more})).unwrap();
        self.create(registry::SERVICE, service);
        Key::new(registry::SERVICE, "default", name)
    }

    /// A ready pod with the label `app=a` and the address 10.244.0.N.
    fn backend(&mut self, n: u8, spec: Value) -> Key {
        let key = self.pod(&format!("p{n}"), json!({"metadata": {"labels": {"app": "a"}}, "spec": spec}));
        self.change(&key, |pod| {
            pod.set("status", json!({"podIP": format!("10.244.0.{n}"), "podIPs": [{"ip": format!("10.244.0.{n}")}]}))
        });
        self.run_pod(&key);
        key
    }

    /// A node with the address 192.0.2.N that runs the network daemon.
    fn entry_node(&mut self, n: u8) -> Key {
        let key = self.node(&format!("n{n}"));
        self.change(&key, |node| {
            node.set("metadata.annotations", json!({"balsa.dev/capabilities": "feed,network,ingress"}));
            edge_config::ports::set(node, &[80, 443]);
            node.set("status.addresses", json!([{"type": "InternalIP", "address": format!("192.0.2.{n}")}]));
        });
        key
    }

    fn slices(&mut self, service: &str) -> Vec<Value> {
        self.settle().view().slices_of("default", service).map(|slice| slice.value()).collect()
    }

    /// `ADDRESS:PORT` and the true conditions of each endpoint.
    fn endpoints(&mut self, service: &str) -> Vec<String> {
        let mut lines = Vec::new();
        for slice in self.slices(service) {
            lines.extend(slice.items("endpoints").iter().map(|endpoint| {
                let held =
                    ["ready", "serving", "terminating"].into_iter().filter(|name| endpoint["conditions"][name] == true);
                let target = format!("{}:{}", endpoint["addresses"][0].as_str().unwrap(), slice["ports"][0]["port"]);
                held.fold(target, |line, name| line + " " + name)
            }));
        }
        lines.sort();
        lines
    }

    fn balanced_at(&mut self, key: &Key) -> Vec<String> {
        let object = self.settle().get(key).unwrap();
        object.items("status.loadBalancer.ingress").iter().map(|entry| entry.text("ip").into()).collect()
    }
}

#[test]
fn endpoints_follow_the_readiness_labels_and_deletion_of_pods() {
    let mut cluster = Cluster::with_services(json!({}));
    cluster.entry_node(1);
    let service = cluster.service("web", json!({}));
    let pods = [1, 2, 3, 4].map(|n| cluster.backend(n, json!({"nodeName": "n1"})));
    assert_eq!(cluster.endpoints("web").len(), 4);
    cluster.change(&pods[1], |pod| api::set_condition(pod, json!({"type": "Ready", "status": "False"})));
    cluster.delete(&pods[2], "");
    cluster.change(&pods[3], |pod| pod.set("metadata.labels.app", "b"));
    assert_eq!(
        cluster.endpoints("web"),
        ["10.244.0.1:80 ready serving", "10.244.0.2:80", "10.244.0.3:80 serving terminating"]
    );
    let endpoints = Key { kind: registry::ENDPOINTS, ..service.clone() };
    let subset = cluster.get(&endpoints).unwrap()["subsets"][0].clone();
    assert_eq!((subset.items("addresses").len(), subset["notReadyAddresses"][0].text("ip")), (1, "10.244.0.2"));
    cluster.delete(&service, "");
    assert_eq!((cluster.slices("web").len(), cluster.get(&endpoints)), (0, None));
}

#[test]
fn the_pods_of_a_terminating_namespace_leave_their_services() {
    let mut cluster = Cluster::with_services(json!({}));
    cluster.entry_node(1);
    cluster.service("web", json!({}));
    cluster.backend(1, json!({"nodeName": "n1"}));
    assert_eq!(cluster.endpoints("web"), ["10.244.0.1:80 ready serving"]);
    let now = cluster.now.rfc3339();
    cluster.change(&Key::new(registry::NAMESPACE, "", "default"), |one| {
        one.set("metadata.deletionTimestamp", now.as_str())
    });
    assert_eq!(cluster.endpoints("web"), ["10.244.0.1:80 serving terminating"]);
}

#[test]
fn a_named_target_port_is_resolved_in_each_pod() {
    let mut cluster = Cluster::with_services(json!({}));
    cluster.service("web", json!({"ports": [{"port": 80, "targetPort": "http"}]}));
    for (n, port) in [(1, 8_080), (2, 9_090)] {
        cluster.backend(
            n,
            json!({"containers": [{"name": "c", "image": "i:1", "ports": [{"name": "http", "containerPort": port}]}]}),
        );
    }
    assert_eq!(cluster.endpoints("web"), ["10.244.0.1:8080 ready serving", "10.244.0.2:9090 ready serving"]);
}

#[test]
fn a_slice_has_at_most_a_hundred_endpoints_and_one_change_rewrites_one_slice() {
    let mut cluster = Cluster::with_services(json!({}));
    let pods: Vec<Key> = (1..=210).map(|n| cluster.backend(n, json!({}))).collect();
    cluster.service("web", json!({}));
    let before = cluster.slices("web");
    let mut sizes: Vec<usize> = before.iter().map(|slice| slice.items("endpoints").len()).collect();
    sizes.sort();
    assert_eq!(sizes, [10, 100, 100]);
    cluster.remove(&pods[0]);
    assert_eq!(cluster.slices("web").iter().filter(|slice| !before.contains(slice)).count(), 1);
}

#[test]
fn the_endpoints_of_a_service_without_a_selector_are_mirrored() {
    let mut cluster = Cluster::with_services(json!({}));
    let service = cluster.service("db", json!({"selector": null}));
    let subsets = json!([{"addresses": [{"ip": "192.0.2.50"}], "ports": [{"port": 5_432}]}]);
    cluster
        .create(registry::ENDPOINTS, json!({"metadata": {"name": "db", "namespace": "default"}, "subsets": subsets}));
    assert_eq!(cluster.endpoints("db"), ["192.0.2.50:5432 ready"]);
    cluster.delete(&Key { kind: registry::ENDPOINTS, ..service }, "");
    assert_eq!(cluster.endpoints("db"), [""; 0]);
}

#[test]
fn a_service_that_loses_its_selector_keeps_its_slices_until_they_are_deleted() {
    let mut cluster = Cluster::with_services(json!({}));
    let service = cluster.service("db", json!({}));
    cluster.backend(1, json!({}));
    let slice = cluster.slices("db").remove(0);
    cluster.patch(&service, json!({"spec": {"selector": null}}));
    cluster.delete(&Key { kind: registry::ENDPOINTS, ..service }, "");
    assert_eq!(cluster.endpoints("db"), ["10.244.0.1:80 ready serving"]);
    cluster.delete(&Key::new(registry::ENDPOINT_SLICE, "default", slice.text("metadata.name")), "");
    assert_eq!(cluster.endpoints("db"), [""; 0]);
}

#[test]
fn the_api_service_leads_to_the_live_masters() {
    let mut cluster = Cluster::with_services(json!({}));
    cluster.facts.masters = Some(vec![([192, 0, 2, 1], 6_443).into(), ([192, 0, 2, 2], 6_443).into()]);
    cluster.poll();
    assert_eq!(cluster.endpoints("kubernetes"), ["192.0.2.1:6443 ready", "192.0.2.2:6443 ready"]);
    cluster.facts.masters.as_mut().unwrap().pop();
    cluster.delete(&Key::new(registry::SERVICE, "default", "kubernetes"), "");
    assert_eq!(cluster.later(1_000).endpoints("kubernetes"), ["192.0.2.1:6443 ready"]);
}

#[test]
fn the_api_service_gives_workers_the_public_addresses_of_the_live_masters() {
    let mut cluster = Cluster::with_services(json!({}));
    cluster.facts.masters = Some(vec![([192, 0, 2, 1], 6_443).into()]);
    for addresses in [&["203.0.113.1:6443", "m2.example:16443"][..], &[]] {
        cluster.facts.public_addresses = addresses.iter().map(ToString::to_string).collect();
        cluster.poll();
        let service = cluster.get(&Key::new(registry::SERVICE, "default", "kubernetes")).unwrap();
        assert_eq!(netplan::project::service(&service).public_masters, addresses);
    }
}

#[test]
fn a_load_balancer_waits_for_a_free_address_of_the_pool() {
    let mut cluster = Cluster::with_services(json!({"loadBalancerPool": "192.0.2.200-192.0.2.200"}));
    cluster.entry_node(1);
    let first = cluster.service("a", json!({"type": "LoadBalancer"}));
    assert_eq!(cluster.balanced_at(&first), ["192.0.2.200"]);
    let second = cluster.service("b", json!({"type": "LoadBalancer"}));
    assert_eq!(cluster.balanced_at(&second), [""; 0]);
    assert!(cluster.reasons().contains("SyncLoadBalancerFailed"), "{}", cluster.reasons());
    cluster.delete(&first, "");
    assert_eq!(cluster.balanced_at(&second), ["192.0.2.200"]);
}

#[test]
fn another_node_announces_the_address_of_a_failed_node() {
    let mut cluster = Cluster::with_services(json!({"loadBalancerPool": "192.0.2.200-192.0.2.209"}));
    let (service, _) = (cluster.service("a", json!({"type": "LoadBalancer"})), cluster.entry_node(1));
    let announcer =
        |cluster: &mut Cluster| cluster.settle().get(&service).unwrap().annotation(ANNOUNCED_BY).map(String::from);
    assert_eq!(announcer(&mut cluster).as_deref(), Some("n1"));
    cluster.entry_node(2);
    assert_eq!(announcer(&mut cluster).as_deref(), Some("n1"));
    cluster.silent_ms.insert("n1".into(), 1);
    assert_eq!(announcer(cluster.jump(60_000)).as_deref(), Some("n2"));
    assert_eq!(cluster.balanced_at(&service), ["192.0.2.200"]);
}

#[test]
fn a_local_address_is_announced_while_its_last_pod_drains() {
    let mut cluster = Cluster::with_services(json!({"loadBalancerPool": "192.0.2.200-192.0.2.209"}));
    cluster.entry_node(1);
    cluster.entry_node(2);
    let service = cluster.service("a", json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}));
    let announcer =
        |cluster: &mut Cluster| cluster.settle().get(&service).unwrap().annotation(ANNOUNCED_BY).map(String::from);
    let draining = cluster.backend(1, json!({"nodeName": "n1"}));
    assert_eq!(announcer(&mut cluster).as_deref(), Some("n1"));
    cluster.delete(&draining, "");
    assert_eq!(announcer(&mut cluster).as_deref(), Some("n1"));

    let ready = cluster.backend(2, json!({"nodeName": "n2"}));
    assert_eq!(announcer(&mut cluster).as_deref(), Some("n2"));
    cluster.remove(&ready);
    assert_eq!(announcer(&mut cluster).as_deref(), Some("n1"));
    cluster.change(&draining, |pod| api::set_condition(pod, json!({"type": "Ready", "status": "False"})));
    assert_eq!(announcer(&mut cluster), None);
}

#[test]
fn without_a_pool_one_service_gets_a_port_of_the_nodes() {
    let mut cluster = Cluster::with_services(json!({}));
    cluster.entry_node(1);
    let first = cluster.service("a", json!({"type": "LoadBalancer"}));
    assert_eq!(cluster.balanced_at(&first), ["192.0.2.1"]);
    let second = cluster.later(1_000).service("b", json!({"type": "LoadBalancer"}));
    let ssh = cluster.service("c", json!({"type": "LoadBalancer", "ports": [{"port": 22}]}));
    assert_eq!([cluster.balanced_at(&second), cluster.balanced_at(&ssh)], [[""; 0]; 2]);
}

#[test]
fn a_waiting_service_does_not_take_port_80_when_an_ingress_is_replaced() {
    let mut cluster = Cluster::with_services(json!({}));
    cluster.entry_node(1);
    let add_ingress = |cluster: &mut Cluster, name: &str| {
        let spec = json!({"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}});
        cluster.create(registry::INGRESS, json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec}));
        Key::new(registry::INGRESS, "default", name)
    };
    let old = add_ingress(&mut cluster, "old");
    let waiting = cluster.later(1_000).service("a", json!({"type": "LoadBalancer", "ports": [{"port": 80}]}));
    let new = add_ingress(cluster.later(1_000), "new");
    cluster.delete(&old, "");
    assert_eq!(cluster.balanced_at(&waiting), [""; 0]);
    cluster.delete(&new, "");
    assert_eq!(cluster.balanced_at(&waiting), ["192.0.2.1"]);

    // It now keeps the port, also while no node is ready.
    add_ingress(cluster.later(1_000), "newest");
    cluster.remove(&Key::new(registry::NODE, "", "n1"));
    assert_eq!(cluster.balanced_at(&waiting), [""; 0]);
    cluster.entry_node(2);
    assert_eq!(cluster.balanced_at(&waiting), ["192.0.2.2"]);
}

#[test]
fn an_older_service_does_not_take_a_port_by_an_update() {
    let mut cluster = Cluster::with_services(json!({}));
    cluster.entry_node(1);
    let old = cluster.service("a", json!({"type": "LoadBalancer", "ports": [{"port": 81}]}));
    let new = cluster.later(1_000).service("b", json!({"type": "LoadBalancer", "ports": [{"port": 82}]}));
    cluster.settle().change(&old, |service| service["spec"]["ports"][0]["port"] = 82.into());
    assert_eq!(cluster.balanced_at(&old), [""; 0]);
    assert_eq!(cluster.balanced_at(&new), ["192.0.2.1"]);
    cluster.change(&new, |service| service["spec"]["ports"][0]["port"] = 81.into());
    assert_eq!([cluster.balanced_at(&old), cluster.balanced_at(&new)], [["192.0.2.1"]; 2]);
}

#[test]
fn an_ingress_gets_the_addresses_of_the_workers_and_an_event_for_a_missing_backend() {
    let mut cluster = Cluster::with_services(json!({}));
    cluster.entry_node(1);
    let spec = json!({"defaultBackend": {"service": {"name": "missing", "port": {"number": 80}}}});
    cluster.create(registry::INGRESS, json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec}));
    let ingress = Key::new(registry::INGRESS, "default", "web");
    assert_eq!(cluster.balanced_at(&ingress), ["192.0.2.1"]);
    assert!(!cluster.reasons().contains("NotFullyServed"));
    assert!(cluster.later(5_000).reasons().contains("NotFullyServed"));
    cluster.entry_node(2);
    assert_eq!(cluster.balanced_at(&ingress), ["192.0.2.1", "192.0.2.2"]);
}

#[test]
fn a_service_cidr_adds_addresses_and_stays_while_they_are_used() {
    let mut cluster = Cluster::with_services(json!({"podCIDRs": "10.244.0.0/16"}));
    cluster.poll();
    let mut add = |name: &str, cidr: &str| {
        cluster.add(registry::SERVICE_CIDR, name, json!({"spec": {"cidrs": [cidr]}}), json!({}));
        Key::new(registry::SERVICE_CIDR, "", name)
    };
    let (more, clash) = (add("more", "10.50.0.0/24"), add("clash", "10.244.1.0/24"));
    assert!(conditions(&cluster.get(&clash).unwrap()).contains("overlaps the pod network"));
    let routed = objects::network::Settings::of(&cluster.view()).routed_cidrs();
    assert_eq!(format!("{routed:?}"), "[10.96.0.0/16, 10.50.0.0/24]");

    let service = cluster.service("s", json!({"clusterIP": "10.50.0.9"}));
    let deleted = json!({"metadata": {"deletionTimestamp": cluster.now.rfc3339()}});
    assert!(conditions(&cluster.patch(&more, deleted).later(20_000).get(&more).unwrap()).contains("Terminating"));
    cluster.remove(&service);
    assert!(cluster.jump(20_000).get(&more).is_none());
}

#[test]
fn ingresses_can_share_an_address_that_moves_to_a_node_with_a_proxy() {
    let mut cluster = Cluster::with_services(json!({"loadBalancerPool": "192.0.2.200-192.0.2.209"}));
    cluster.poll();
    let add_node = |cluster: &mut Cluster, n, ports: &[u32]| {
        let key = cluster.entry_node(n);
        cluster.change(&key, |node| {
            let capabilities = "feed,network,ingress";
            node.set("metadata.annotations", json!({"balsa.dev/capabilities": capabilities}));
            edge_config::ports::set(node, ports);
        });
    };
    add_node(&mut cluster, 1, &[80, 443]);
    let spec = json!({"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}});
    cluster.create(registry::INGRESS, json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec}));
    let metadata = json!({"namespace": "kube-system", "name": "balsa-edge"});
    cluster.create(registry::CONFIG_MAP, json!({"metadata": metadata, "data": {"ingressAddress": "192.0.2.205"}}));
    let ingress = Key::new(registry::INGRESS, "default", "web");
    let service = Key::new(registry::SERVICE, "kube-system", "balsa-ingress");
    assert_eq!(cluster.balanced_at(&ingress), ["192.0.2.205"]);

    add_node(&mut cluster, 2, &[]);
    add_node(&mut cluster, 3, &[80, 443]);
    cluster.silent_ms.insert("n1".into(), 1);
    assert_eq!(cluster.jump(60_000).settle().get(&service).unwrap().annotation(ANNOUNCED_BY), Some("n3"));
    assert_eq!(cluster.balanced_at(&ingress), ["192.0.2.205"]);

    cluster.remove(&objects::edge::key());
    assert_eq!(cluster.balanced_at(&ingress), ["192.0.2.3"]);
    assert_eq!(cluster.get(&service), None);
}

#[test]
fn a_node_behind_nat_announces_an_address_only_if_no_other_can() {
    let mut cluster = Cluster::with_services(json!({"loadBalancerPool": "192.0.2.200-192.0.2.209"}));
    cluster.entry_node(1);
    cluster.change(&Key::new(registry::NODE, "", "n1"), |node| {
        let tunnel = json!({"key": "A".repeat(43) + "=", "seen_at": "203.0.113.1", "generation": 0});
        node["metadata"]["annotations"][netplan::registration::ANNOTATION] = tunnel.to_string().into();
    });
    let service = cluster.service("a", json!({"type": "LoadBalancer"}));
    assert_eq!(cluster.settle().get(&service).unwrap().annotation(ANNOUNCED_BY), Some("n1"));
    cluster.entry_node(2);
    assert_eq!(cluster.settle().get(&service).unwrap().annotation(ANNOUNCED_BY), Some("n2"));
}

#[test]
fn a_pool_address_is_announced_by_a_node_on_its_network() {
    let mut cluster = Cluster::with_services(json!({"loadBalancerPool": "10.0.5.200-10.0.5.209"}));
    let nodes = [1, 2, 3, 4].map(|n| cluster.entry_node(n));
    let service = cluster.service("a", json!({"type": "LoadBalancer"}));
    for (on_network, elsewhere) in [(2, 0), (0, 2), (3, 0), (1, 3)] {
        for (i, links) in [(on_network, "192.0.2.1/24,10.0.5.1/24"), (elsewhere, "192.0.2.1/24")] {
            cluster
                .change(&nodes[i], |node| node["metadata"]["annotations"][objects::kinds::node::LINKS] = links.into());
        }
        let announcer = cluster.settle().get(&service).unwrap().annotation(ANNOUNCED_BY).map(String::from);
        assert_eq!(announcer.as_deref(), Some(nodes[on_network].name.as_str()));
    }
}

#[test]
fn a_public_address_is_published_and_the_private_one_still_serves() {
    let mut cluster = Cluster::with_services(json!({}));
    let (node, service) =
        (cluster.entry_node(1), cluster.service("a", json!({"type": "LoadBalancer", "ports": [{"port": 81}]})));
    let spec = json!({"defaultBackend": {"service": {"name": "a", "port": {"number": 81}}}});
    cluster.create(registry::INGRESS, json!({"metadata": {"name": "a", "namespace": "default"}, "spec": spec}));
    let addresses = [("InternalIP", "10.0.0.1"), ("ExternalIP", "203.0.113.1"), ("ExternalDNS", "shop.example")];
    for (n_addresses, published, served) in
        [(3, "203.0.113.1", "[203.0.113.1, 10.0.0.1]"), (1, "10.0.0.1", "[10.0.0.1]")]
    {
        let listed = addresses[..n_addresses].iter().map(|(ty, address)| json!({"type": ty, "address": address}));
        cluster.change(&node, |node| node.set("status.addresses", Value::from_iter(listed.clone())));
        for key in [&service, &Key::new(registry::INGRESS, "default", "a")] {
            assert_eq!(cluster.balanced_at(key), [published]);
            let object = cluster.get(key).unwrap();
            assert_eq!(object["status"]["loadBalancer"]["ingress"][0]["hostname"] == "shop.example", n_addresses == 3);
        }
        let external = netplan::project::service(&cluster.get(&service).unwrap()).external.unwrap();
        assert_eq!(format!("{:?}", external.load_balancer_ips), served);
    }
}

#[test]
fn the_address_of_a_suspected_node_moves_to_the_reporter_and_nothing_is_evicted() {
    let mut cluster = Cluster::with_services(json!({"loadBalancerPool": "192.0.2.200-192.0.2.209"}));
    let (service, _) = (cluster.service("a", json!({"type": "LoadBalancer"})), cluster.entry_node(1));
    let pod = cluster.backend(1, json!({"nodeName": "n1"}));
    let suspect = |cluster: &mut Cluster, node: &str, by: Option<&str>| {
        let patch = json!({"metadata": {"annotations": {netplan::suspicion::SUSPECTED_BY: by}}});
        cluster.patch(&Key::new(registry::NODE, "", node), patch);
        cluster.settle().get(&service).unwrap().annotation(ANNOUNCED_BY).unwrap().to_string()
    };
    assert_eq!(suspect(&mut cluster, "n1", Some("n3")), "n1", "the last candidate keeps it");
    assert_eq!(suspect(&mut cluster, "n1", None), "n1");
    for n in 2..=5 {
        cluster.entry_node(n);
    }
    assert_eq!(suspect(&mut cluster, "n1", Some("n3")), "n3");
    assert_eq!(suspect(&mut cluster, "n3", Some("n4")), "n4");
    assert_eq!(suspect(&mut cluster, "n1", None), "n4");
    assert!(cluster.later(3_000).view().get(&pod).is_some_and(|pod| pod.header.ready && pod.header.deletion.is_none()));
}

#[test]
fn a_load_balancer_does_not_take_the_port_of_a_program_of_a_host() {
    let mut cluster = Cluster::new();
    let node = cluster.node("a");
    let annotate = |ports: &str| json!({"metadata": {"annotations": {objects::kinds::node::HOST_PORTS: ports}}});
    cluster.patch(&node, annotate("25/TCP,2222/TCP"));
    let spec = json!({"type": "LoadBalancer", "ports": [{"port": 2222}]});
    cluster.create(registry::SERVICE, json!({"metadata": {"name": "git", "namespace": "default"}, "spec": spec}));
    let holds = |cluster: &mut Cluster| {
        cluster
            .field(&Key::new(registry::SERVICE, "default", "git"), "status.conditions")
            .to_string()
            .contains("2222/TCP")
    };
    assert!(!holds(cluster.settle()) && cluster.reasons().contains("SyncLoadBalancerFailed"));
    assert!(holds(cluster.patch(&node, annotate("25/TCP"))));
    assert!(holds(cluster.patch(&node, annotate("2222/TCP"))), "a later program does not take the site down");
}

#[test]
fn a_new_pod_gets_traffic_after_its_first_seconds_unless_it_is_needed() {
    let mut cluster = Cluster::with_services(json!({}));
    let service = cluster.service("web", json!({}));
    cluster.change(&service, |one| one.set("metadata.annotations", json!({objects::compose::MIN_READY_SECONDS: "6"})));
    let old = cluster.backend(1, json!({}));
    assert_eq!(cluster.endpoints("web"), ["10.244.0.1:80 ready serving"]);
    cluster.later(10_000).backend(2, json!({}));
    assert_eq!(cluster.endpoints("web"), ["10.244.0.1:80 ready serving", "10.244.0.2:80"]);
    assert_eq!(cluster.later(6_000).endpoints("web"), ["10.244.0.1:80 ready serving", "10.244.0.2:80 ready serving"]);
    cluster.backend(3, json!({}));
    cluster.remove(&old);
    cluster.remove(&Key::new(registry::POD, "default", "p2"));
    assert_eq!(cluster.endpoints("web"), ["10.244.0.3:80 ready serving"]);
}

fn move_to_cloud(cluster: &mut Cluster, node: &Key) {
    use objects::kinds::node::{CAPABILITIES, CAPABILITY_CLOUD};
    let capabilities = format!("{},{CAPABILITY_CLOUD}", cluster.get(node).unwrap().annotation(CAPABILITIES).unwrap());
    cluster.patch(node, json!({"metadata": {"annotations": {CAPABILITIES: capabilities}}}));
}

#[test]
fn with_a_cloud_provider_only_a_service_of_the_built_in_class_gets_an_address() {
    let mut cluster = Cluster::with_services(json!({}));
    let node = cluster.entry_node(1);
    move_to_cloud(&mut cluster, &node);
    let plain = cluster.service("a", json!({"type": "LoadBalancer"}));
    let class = objects::kinds::service::LOAD_BALANCER_CLASS;
    let built_in = cluster.service("b", json!({"type": "LoadBalancer", "loadBalancerClass": class}));
    assert_eq!((cluster.balanced_at(&plain).len(), cluster.balanced_at(&built_in).len()), (0, 1));
    cluster.change(&plain, |one| one.set("status.loadBalancer.ingress", json!([{"ip": "203.0.113.9"}])));
    assert_eq!(cluster.balanced_at(&plain), ["203.0.113.9"]);
}

#[test]
fn a_service_keeps_its_address_until_the_cloud_provider_claims_it() {
    for settings in [json!({}), json!({"loadBalancerPool": "192.0.2.200-192.0.2.200"})] {
        let mut cluster = Cluster::with_services(settings);
        let node = cluster.entry_node(1);
        let service = cluster.service("a", json!({"type": "LoadBalancer"}));
        let before = cluster.balanced_at(&service);
        move_to_cloud(&mut cluster, &node);
        assert!(before.len() == 1 && cluster.balanced_at(&service) == before);
        for label in [json!(""), Value::Null] {
            let labels = json!({"node.kubernetes.io/exclude-from-external-load-balancers": label});
            cluster.patch(&node, json!({"metadata": {"labels": labels}})).settle();
        }
        assert_eq!(cluster.balanced_at(&service), before, "no node was eligible for a moment");
        cluster.change(&service, |one| {
            one.set("metadata.finalizers", json!(["service.kubernetes.io/load-balancer-cleanup"]));
            one.set("status.loadBalancer.ingress", json!([{"ip": "203.0.113.9"}]));
        });
        assert_eq!(cluster.balanced_at(&service), ["203.0.113.9"]);
        let class = objects::kinds::service::LOAD_BALANCER_CLASS;
        let next = cluster.service("b", json!({"type": "LoadBalancer", "loadBalancerClass": class}));
        assert_eq!(cluster.balanced_at(&next), before, "the port or the address is free again");
        cluster.remove(&node);
        assert_eq!(cluster.balanced_at(&service), ["203.0.113.9"], "the cloud has scaled to zero");
    }
}
