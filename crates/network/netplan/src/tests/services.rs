//! The rules and environment variables of Services.

use super::Worker;
use crate::{environment, nft};
use expect_test::expect;
use objects::{Value, json};

fn web(extra: Value) -> Value {
    let mut spec = json!({"clusterIPs": ["10.96.0.20"], "ports": [{"name": "http", "port": 80}]});
    spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    spec
}

/// The targets that the rules of a Service with these endpoints name.
fn targets(extra: Value, endpoints: Value) -> Vec<u8> {
    let mut worker = Worker::new();
    worker.service("web", web(extra), endpoints);
    let script = nft::script(&worker.update().rules);
    (1..10).filter(|host| script.contains(&format!("10.244.2.{host} . 8080"))).collect()
}

#[test]
fn changing_one_endpoint_changes_one_element() {
    let mut worker = Worker::new();
    let endpoints = |last: &str| json!([{"addresses": ["10.244.2.1"]}, {"addresses": [last]}]);
    worker.service("web", web(json!({})), endpoints("10.244.2.2"));
    worker.update();
    worker.service("web", web(json!({})), endpoints("10.244.2.3"));
    expect![[r#"
        delete element ip balsa any_address_2 { 10.96.0.20 . tcp . 80 . 1 }
        add element ip balsa any_address_2 { 10.96.0.20 . tcp . 80 . 1 : 10.244.2.3 . 8080 }
    "#]]
    .assert_eq(&nft::script(&worker.update().rules));
}

#[test]
fn terminating_endpoints_are_used_only_when_none_is_ready() {
    let ready = json!({"addresses": ["10.244.2.1"]});
    let leaving =
        json!({"addresses": ["10.244.2.2"], "conditions": {"ready": false, "serving": true, "terminating": true}});
    let unready = json!({"addresses": ["10.244.2.3"], "conditions": {"ready": false}});
    assert_eq!(targets(json!({}), json!([ready, leaving, unready])), [1]);
    assert_eq!(targets(json!({}), json!([leaving, unready])), [2]);
    assert_eq!(targets(json!({}), json!([unready])), [0; 0]);
}

#[test]
fn a_traffic_distribution_falls_back_and_a_local_policy_does_not() {
    let here = json!({"addresses": ["10.244.2.1"], "nodeName": "n1", "zone": "a"});
    let near = json!({"addresses": ["10.244.2.2"], "nodeName": "n2", "zone": "a"});
    let far = json!({"addresses": ["10.244.2.3"], "nodeName": "n3", "zone": "b"});
    let prefer = |what: &str| json!({"trafficDistribution": what});
    assert_eq!(targets(prefer("PreferSameNode"), json!([here, near, far])), [1]);
    assert_eq!(targets(prefer("PreferSameNode"), json!([near, far])), [2]);
    assert_eq!(targets(prefer("PreferClose"), json!([here, near, far])), [1, 2]);
    assert_eq!(targets(prefer("PreferSameZone"), json!([far])), [3]);
    assert_eq!(targets(json!({"internalTrafficPolicy": "Local"}), json!([here, near])), [1]);
    assert_eq!(targets(json!({"internalTrafficPolicy": "Local"}), json!([near])), [0; 0]);
}

#[test]
fn an_external_ip_cannot_capture_a_cluster_ip_or_a_pod() {
    let mut worker = Worker::new();
    worker.service(
        "web",
        web(json!({"externalIPs": ["10.96.0.1", "10.244.2.7", "192.0.2.9"]})),
        json!([{"addresses": ["10.244.2.1"]}]),
    );
    let script = nft::script(&worker.update().rules);
    assert!(script.contains("192.0.2.9 . tcp . 80") && !script.contains("10.96.0.1 . tcp"), "{script}");
    assert!(!script.contains("10.244.2.7"), "{script}");
}

#[test]
fn containers_get_variables_for_the_services_of_their_namespace() {
    let mut worker = Worker::new();
    worker.service("my-web", web(json!({})), json!([]));
    worker.service("headless", json!({"clusterIPs": ["None"], "ports": [{"port": 80}]}), json!([]));
    let lines = |namespace: &str, links: bool| {
        let variables = environment::variables(&worker.cluster, namespace, links);
        variables.iter().map(|(name, value)| format!("{name}={value}\n")).collect::<Vec<_>>().concat()
    };
    expect![[r#"
        MY_WEB_SERVICE_HOST=10.96.0.20
        MY_WEB_SERVICE_PORT=80
        MY_WEB_PORT=tcp://10.96.0.20:80
        MY_WEB_SERVICE_PORT_HTTP=80
        MY_WEB_PORT_80_TCP=tcp://10.96.0.20:80
        MY_WEB_PORT_80_TCP_PROTO=tcp
        MY_WEB_PORT_80_TCP_PORT=80
        MY_WEB_PORT_80_TCP_ADDR=10.96.0.20
    "#]]
    .assert_eq(&lines("shop", true));
    assert_eq!(lines("shop", false) + &lines("bank", true), "");
}

#[test]
fn the_source_ranges_annotation_applies_if_the_field_is_empty() {
    let annotations = json!({"service.beta.kubernetes.io/load-balancer-source-ranges": "192.0.2.0/25, 192.0.2.128/26"});
    let ranges = |field: Value| {
        let service = json!({"metadata": {"annotations": annotations}, "spec": {"loadBalancerSourceRanges": field}});
        format!("{:?}", crate::project::service(&service).external.unwrap().source_ranges)
    };
    assert_eq!(ranges(json!([])), "[192.0.2.0/25, 192.0.2.128/26]");
    assert_eq!(ranges(json!(["198.51.100.0/24"])), "[198.51.100.0/24]");
}

#[test]
fn an_external_ip_cannot_capture_the_way_to_the_masters() {
    for (master, is_served) in [("192.0.2.9:80", false), ("0.0.0.0:80", false), ("192.0.2.9:6443", true)] {
        let mut worker = Worker::new();
        worker.local.masters = vec![master.parse().unwrap()];
        worker.service("web", web(json!({"externalIPs": ["192.0.2.9"]})), json!([{"addresses": ["10.244.2.1"]}]));
        let diff = worker.update();
        assert_eq!(
            [nft::script(&diff.rules).contains("192.0.2.9"), diff.problems.is_empty()],
            [is_served; 2],
            "{master}"
        );
    }
}

#[test]
fn pods_reach_a_local_service_through_a_node_without_endpoints() {
    let mut worker = Worker::new();
    let spec =
        json!({"type": "NodePort", "externalTrafficPolicy": "Local", "ports": [{"port": 80, "nodePort": 30_080}]});
    worker.service("web", web(spec), json!([{"addresses": ["10.244.2.1"], "nodeName": "n2"}]));
    let script = nft::script(&worker.update().rules);
    assert!(script.contains("ip saddr @nodes meta mark set") && script.contains("nodes { 192.0.2.1"), "{script}");
}

#[test]
fn all_ports_lead_to_the_healthy_endpoints_or_else_to_any() {
    use objects::compose::{ALL_PORTS, PREFER_READY};
    let annotated =
        json!({"metadata": {"annotations": {ALL_PORTS: "true", PREFER_READY: "true"}}, "spec": web(json!({}))});
    let unhealthy = json!({"addresses": ["10.244.2.1"], "conditions": {"ready": true, "serving": false}});
    for (endpoints, host) in [(json!([unhealthy]), 1), (json!([unhealthy, {"addresses": ["10.244.2.2"]}]), 2)] {
        let mut worker = Worker::new();
        worker.service("web", web(json!({})), endpoints);
        worker.set("service/shop/web", crate::project::service(&annotated));
        let script = nft::script(&worker.update().rules);
        super::kernel::Kernel::default().run(&script);
        assert!(script.contains(&format!("all_ports_1 {{ 10.96.0.20 . 0 : 10.244.2.{host} }}")), "{script}");
    }
}

#[test]
fn the_address_of_ingresses_leads_to_the_configured_port_of_the_proxy() {
    let script = |namespace: &str| {
        let mut worker = Worker::new();
        worker.local.ingress_ports.insert(80, 8_081);
        let service = json!({
            "metadata": {"namespace": namespace, "annotations": {"balsa.dev/gateway": "balsa.dev/ingress"}},
            "spec": web(json!({})), "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.200"}]}},
        });
        worker.set(&format!("service/{namespace}/balsa-ingress"), crate::project::service(&service));
        nft::script(&worker.update().rules)
    };
    assert!(script("kube-system").contains("192.0.2.200 . tcp . 80 . 0 : 192.0.2.1 . 8081"));
    assert!(!script("shop").contains("8081"));
}

#[test]
fn pods_reach_the_api_where_their_worker_does() {
    let (mut worker, mut kernel) = (Worker::new(), super::kernel::Kernel::default());
    let ports = |port: u16| json!([{"name": "https", "port": port}]);
    let endpoints =
        ["10.0.0.1", "10.0.0.2"].map(|ip| json!({"address": ip, "ready": true, "serving": true, "terminating": false}));
    worker.set("service/default/kubernetes", json!({"cluster_ips": ["10.96.0.1"], "ports": ports(443)}));
    let slice = json!({"service": "kubernetes", "ports": ports(6_443), "endpoints": endpoints});
    worker.set("endpointslice/default/kubernetes", slice);
    for (reached, expected, n_problems) in [
        (&[][..], [true, true, false], 0),
        (&["10.0.0.2:6443", "203.0.113.1:7443"], [false, true, false], 0),
        (&["203.0.113.1:7443"], [false, false, true], 0),
        (&["[2001:db8::9]:6443"], [true, true, false], 1),
    ] {
        worker.local.api = reached.iter().map(|address| address.parse().unwrap()).collect();
        let diff = worker.update();
        kernel.run(&nft::script(&diff.rules));
        let targets = ["10.0.0.1 . 6443", "10.0.0.2 . 6443", "203.0.113.1 . 7443"];
        let found = targets.map(|target| format!("{kernel:?}").contains(target));
        assert_eq!((found, diff.problems.len()), (expected, n_problems), "{reached:?}");
    }
}
