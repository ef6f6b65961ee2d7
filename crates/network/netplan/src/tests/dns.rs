//! The records of the cluster's zone.

use super::Worker;
use crate::dns::{Lookup, Record, Zone};
use objects::json;

fn zone() -> Zone {
    let mut worker = Worker::new();
    let ports = json!([{"name": "http", "port": 80}]);
    worker.service("web", json!({"clusterIPs": ["10.96.0.20", "fd00:96::20"], "ports": ports}), json!([]));
    let endpoints = json!([
        {"addresses": ["10.244.1.2"], "hostname": "db-0"},
        {"addresses": ["10.244.1.3"]},
        {"addresses": ["10.244.1.4"], "hostname": "db-2", "conditions": {"ready": false}},
    ]);
    worker.service("db", json!({"clusterIPs": ["None"], "ports": ports}), endpoints);
    worker.service("out", json!({"type": "ExternalName", "externalName": "example.com."}), json!([]));
    let mut zone = Zone::default();
    zone.apply(worker.update().records);
    zone.networks = vec!["10.96.0.0/16".parse().unwrap()];
    zone
}

fn addresses(texts: &[&str]) -> Vec<Record> {
    texts.iter().map(|text| Record::Address(text.parse().unwrap())).collect()
}

fn service(port: u16, name: &str) -> Record {
    Record::Service { port, target: format!("{name}.shop.svc.cluster.local").into() }
}

#[test]
fn a_service_has_address_service_and_pointer_records() {
    let zone = zone();
    let all = [addresses(&["10.96.0.20", "fd00:96::20"]), vec![service(80, "web")]].concat();
    assert_eq!(zone.lookup("web.shop.svc.cluster.local"), Lookup::Found(all.into()));
    assert_eq!(zone.lookup("_http._tcp.web.shop.svc.cluster.local"), Lookup::Found(vec![service(80, "web")].into()));
    let pointer = Record::Pointer("web.shop.svc.cluster.local".into());
    assert_eq!(zone.lookup_address("fd00:96::20".parse().unwrap()), Lookup::Found(vec![pointer].into()));
    assert_eq!(
        zone.lookup("out.shop.svc.cluster.local"),
        Lookup::Found(vec![Record::Alias("example.com".into())].into())
    );
}

#[test]
fn a_headless_service_lists_its_ready_endpoints() {
    let zone = zone();
    let targets = vec![service(8080, "10-244-1-3.db"), service(8080, "db-0.db")];
    let all = [addresses(&["10.244.1.2", "10.244.1.3"]), targets.clone()].concat();
    assert_eq!(zone.lookup("db.shop.svc.cluster.local"), Lookup::Found(all.into()));
    assert_eq!(zone.lookup("_http._tcp.db.shop.svc.cluster.local"), Lookup::Found(targets.into()));
    assert_eq!(zone.lookup("db-0.db.shop.svc.cluster.local"), Lookup::Found(addresses(&["10.244.1.2"]).into()));
    assert_eq!(zone.lookup("db-2.db.shop.svc.cluster.local"), Lookup::NoSuchName);
}

#[test]
fn a_name_is_empty_missing_or_foreign() {
    let zone = zone();
    assert_eq!(zone.lookup("shop.svc.cluster.local"), Lookup::Found(Vec::new().into()));
    assert_eq!(zone.lookup("sho.svc.cluster.local"), Lookup::NoSuchName);
    assert_eq!(zone.lookup("10-1-2-3.any.pod.cluster.local"), Lookup::Found(addresses(&["10.1.2.3"]).into()));
    assert_eq!(zone.lookup("mycluster.local"), Lookup::Foreign);
    assert_eq!(zone.lookup_address([10, 96, 0, 99].into()), Lookup::NoSuchName);
    assert_eq!(zone.lookup_address([192, 0, 2, 1].into()), Lookup::Foreign);
}

#[test]
fn a_pod_in_several_services_resolves_back_to_its_host_name() {
    let (mut worker, mut zone) = (Worker::new(), Zone::default());
    let headless = json!({"clusterIPs": ["None"], "ports": [{"port": 80}]});
    worker.service("all", headless.clone(), json!([{"addresses": ["10.244.1.2"]}]));
    worker.service("db", headless, json!([{"addresses": ["10.244.1.2"], "hostname": "db-0"}]));
    zone.apply(worker.update().records);
    let expected = Record::Pointer("db-0.db.shop.svc.cluster.local".into());
    assert_eq!(zone.lookup_address("10.244.1.2".parse().unwrap()), Lookup::Found(vec![expected].into()));
}

#[test]
fn the_name_of_the_registry_is_not_forwarded() {
    let zone = zone();
    let found = ["balsa.internal", "a.balsa.internal", "other.internal"].map(|name| zone.lookup(name));
    assert_eq!(found, [Lookup::NoSuchName, Lookup::NoSuchName, Lookup::Foreign]);
}

#[test]
fn a_service_has_the_further_names_that_no_service_can_have() {
    let mut worker = Worker::new();
    let annotations = json!({objects::compose::DNS_NAMES: "my_db, db.internal,2nd,web,no name"});
    let service = json!({"metadata": {"annotations": annotations}, "spec": {"clusterIPs": ["10.96.0.20"]}});
    worker.set("service/shop/my-db", crate::project::service(&service));
    let mut zone = Zone::default();
    zone.apply(worker.update().records);
    let own = Lookup::Found(addresses(&["10.96.0.20"]).into());
    let resolves = |name: &str| zone.lookup(&format!("{name}.shop.svc.cluster.local")) == own;
    assert_eq!(["my_db", "db.internal", "2nd", "web", "no name"].map(resolves), [true, true, true, false, false]);
}
