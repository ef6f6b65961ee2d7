//! Which Ingress rule a request matches.

use super::Worker;
use crate::routes::Routes;
use objects::{Value, json};

/// The Service `sN` has the one endpoint 10.244.2.N.
fn routes(ingresses: &[Value]) -> Routes {
    let mut worker = Worker::new();
    for n in 1..6 {
        let spec = json!({"clusterIPs": [format!("10.96.1.{n}")], "ports": [{"port": 80}]});
        worker.service(&format!("s{n}"), spec, json!([{"addresses": [format!("10.244.2.{n}")]}]));
    }
    for (i, ingress) in ingresses.iter().enumerate() {
        worker.set(&format!("ingress/shop/i{i}"), ingress);
    }
    Routes::of(&worker.cluster)
}

fn rule(host: &str, path: &str, exact: bool, n: u8) -> Value {
    json!({"host": host, "path": path, "exact": exact, "backend": {"service": format!("s{n}"), "port": 80}})
}

fn found(routes: &Routes, host: &str, path: &str) -> Option<u8> {
    routes
        .find(host, path)
        .map(|upstream| upstream.targets[0].ip().to_string().rsplit('.').next().unwrap().parse().unwrap())
}

#[test]
fn the_longest_path_wins_and_prefixes_match_whole_segments() {
    let paths = [rule("", "/a", false, 1), rule("", "/a/b/", false, 2), rule("", "/a/b", true, 3)];
    let routes = routes(&[json!({"paths": paths})]);
    let cases = [
        ("/a", Some(1)),
        ("/a/", Some(1)),
        ("/ab", None),
        ("/a/bc", Some(1)),
        ("/a/b/", Some(2)),
        ("/a/b/c", Some(2)),
        ("/a/b", Some(3)),
        ("/", None),
    ];
    for (path, expected) in cases {
        assert_eq!(found(&routes, "any", path), expected, "{path}");
    }
}

#[test]
fn a_path_is_matched_as_the_backend_reads_it() {
    let routes = routes(&[json!({"paths": [rule("", "/public", false, 1), rule("", "/admin", false, 2)]})]);
    for path in ["/public/../admin", "/public/%2e%2E/admin", "//admin", "/%61dmin"] {
        assert_eq!(found(&routes, "any", path), Some(2), "{path}");
    }
    assert_eq!(found(&routes, "any", "/public/../secret"), None);
}

#[test]
fn a_wildcard_covers_one_label_and_the_default_backend_the_rest() {
    let paths = [rule("*.example", "/", false, 1), rule("a.example", "/", false, 2)];
    let routes = routes(&[json!({"paths": paths, "default_backend": {"service": "s3", "port": 80}})]);
    for (host, expected) in [("b.example", 1), ("a.example", 2), ("c.b.example", 3), ("example", 3)] {
        assert_eq!(found(&routes, host, "/"), Some(expected), "{host}");
    }
}

#[test]
fn the_older_ingress_wins_a_conflict() {
    let ingress = |created: i64, n: u8| json!({"created": created, "paths": [rule("a.example", "/", false, n)]});
    assert_eq!(found(&routes(&[ingress(2, 1), ingress(1, 2)]), "a.example", "/"), Some(2));
}

#[test]
fn a_host_that_is_named_only_for_tls_is_closed_to_other_namespaces() {
    let mut worker = Worker::new();
    worker.service(
        "s1",
        json!({"clusterIPs": ["10.96.1.1"], "ports": [{"port": 80}]}),
        json!([{"addresses": ["10.244.2.1"]}]),
    );
    let tls = json!([{"hosts": ["a.example"], "secret_name": "s"}]);
    worker.set("ingress/shop/own", json!({"tls": tls, "default_backend": {"service": "s1", "port": 80}}));
    worker.set("ingress/other/any", json!({"paths": [rule("", "/", false, 2)]}));
    let routes = Routes::of(&worker.cluster);
    let namespace = |host| routes.find_ingress(&crate::entry::Incoming::get(host, "/")).unwrap().route.1.0.to_string();
    assert_eq!([namespace("a.example"), namespace("b.example")], ["shop", "other"]);
}

#[test]
fn a_certificate_or_a_challenge_leaves_the_shards_of_other_hosts_alone() {
    let mut worker = Worker::new();
    for name in ["a", "b"] {
        let tls = json!([{"hosts": [format!("{name}.test")], "secretName": name}]);
        worker.set(&format!("ingress/shop/{name}"), json!({"tls": tls}));
    }
    worker.update();
    worker.set("challenges/order", json!([]));
    worker.set("secret/shop/a", json!({"chain": "a"}));
    assert!(!worker.dirty.ingresses);
    assert_eq!(worker.dirty.shards, Some([crate::shards::id_of("a.test")].into()));
}
