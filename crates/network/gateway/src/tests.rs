//! From objects to statuses, and to the backend of a request.

use super::*;
use netplan::gateway::{Incoming, Pair, PathChange};
use netplan::routes::Routes;
use objects::ValueExt;

struct Stored(Vec<Arc<Record>>);

impl Objects for Stored {
    fn get(&self, key: &Key) -> Option<&Arc<Record>> {
        self.0.iter().find(|record| record.key == *key)
    }

    fn all(&self, kind: KindId) -> Box<dyn Iterator<Item = &Arc<Record>> + '_> {
        Box::new(self.0.iter().filter(move |record| record.key.kind == kind))
    }
}

fn record(kind: KindId, namespace: &str, name: &str, spec: Value) -> Arc<Record> {
    let json = json!({"metadata": {"name": name}, "spec": spec}).to_string();
    Arc::new(Record::restore(Key::new(kind, namespace, name), objects::Revision(1), json.into()).unwrap())
}

/// The reasons of the route's conditions, and the proxy's routes.
fn resolved(namespace: &str, mut route: Value, grants: &[Value]) -> (String, Routes) {
    let custom = |namespace, name, spec| record(KindId(KindId::CUSTOM.start), namespace, name, spec);
    let stored = Stored(
        [("n", "a"), ("n", "b"), ("other", "c")]
            .map(|(namespace, name)| record(registry::SERVICE, namespace, name, json!({})))
            .into(),
    );
    let class = custom("", CLASS, json!({"controllerName": CONTROLLER}));
    let gateway = custom(
        "n",
        "g",
        json!({"gatewayClassName": CLASS, "listeners": [{"name": "http", "port": 80, "protocol": "HTTP", "hostname": "*.test"}]}),
    );
    route.default_to("parentRefs", json!([{"name": "g", "namespace": "n"}]));
    let (route, grants) = (
        custom(namespace, "r", route),
        grants.iter().map(|grant| custom("other", "grant", grant.clone())).collect::<Vec<_>>(),
    );
    let resolution = resolve_among(
        &stored,
        Kinds {
            classes: vec![&class],
            gateways: vec![&gateway],
            routes: vec![(RouteKind::Http, &route)],
            grants: grants.iter().collect(),
            ..Kinds::default()
        },
    );
    let reasons: Vec<&str> =
        resolution.statuses[1].1["parents"][0].items("conditions").iter().map(|one| one.text("reason")).collect();
    let mut cluster = netplan::Cluster::default();
    cluster.services.extend(
        stored.0.iter().map(|service| ((service.key.namespace.clone(), service.key.name.clone()), Default::default())),
    );
    cluster.gateways = resolution.gateways.clone();
    (reasons.join(" "), Routes::of(&cluster))
}

fn entry(routes: &Routes, target: &str, header: &str) -> Option<Arc<netplan::gateway::Entry>> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    routes
        .find_rule(
            80,
            &Incoming {
                host: "x.y.test",
                method: "GET",
                path,
                query,
                has_header: &|wanted: &Pair| wanted.value == header,
                steps: edge_config::Steps::unlimited(),
            },
        )
        .cloned()
}

fn to(service: &str) -> Value {
    json!([{"name": service, "port": 80}])
}

#[test]
fn the_most_specific_match_wins() {
    let (reasons, routes) = resolved(
        "n",
        json!({"rules": [
            {"backendRefs": to("a")},
            {"matches": [{"path": {"value": "/v2/"}}, {"headers": [{"name": "h", "value": "2"}]}, {"queryParams": [{"name": "q", "value": "a b"}]}], "backendRefs": to("b")},
            {"matches": [{"path": {"type": "Exact", "value": "/v2"}}], "backendRefs": to("a")},
        ]}),
        &[],
    );
    assert_eq!(reasons, "Accepted ResolvedRefs");
    for (target, header, service) in [
        ("/", "", "a"),
        ("/v2/x", "", "b"),
        ("/v2", "", "a"),
        ("/v22", "", "a"),
        ("/", "2", "b"),
        ("/?q=a+b", "", "b"),
        ("/v2/../x", "", "a"),
    ] {
        assert_eq!(entry(&routes, target, header).unwrap().backend(0).unwrap().origin.service, service, "{target}");
    }
    let change = PathChange { replace_prefix_match: Some("/new".into()), ..PathChange::default() };
    for (path, changed) in [("/v2/a%2Fb", "/new/a%2Fb"), ("/v2/../v2/a%20b", "/new/a%20b"), ("/v2/", "/new/")] {
        assert_eq!(entry(&routes, path, "").unwrap().changed_path(&change, path).unwrap(), changed);
    }
}

#[test]
fn weights_divide_the_range_and_another_namespace_needs_a_grant() {
    let backends = json!([{"name": "a", "port": 80, "weight": 3}, {"name": "b", "port": 80, "weight": 0}, {"name": "c", "namespace": "other", "port": 80}]);
    let grant = json!({"from": [{"group": GROUP, "kind": "HTTPRoute", "namespace": "n"}], "to": [{"group": "", "kind": "Service"}]});
    for (grants, reason, shares) in [(vec![], "RefNotPermitted", "aaa-"), (vec![grant], "ResolvedRefs", "aaac")] {
        let (reasons, routes) = resolved("n", json!({"rules": [{"backendRefs": backends}]}), &grants);
        let entry = entry(&routes, "/", "").unwrap();
        let chosen: String =
            (0..4).map(|i| entry.backend(i << 62).map_or("-", |upstream| &upstream.origin.service)).collect();
        assert_eq!((reasons, chosen.as_str()), (format!("Accepted {reason}"), shares));
    }
}

#[test]
fn a_route_with_an_unknown_guard_keeps_its_paths_and_has_no_backend() {
    let unreadable = json!({"type": "RequestRedirect", "requestRedirect": {"port": 70_000}});
    for filter in [json!({"type": "ExtensionRef"}), unreadable] {
        let rule = json!({"filters": [filter], "backendRefs": [{"name": "a", "port": 80}]});
        let (reasons, routes) = resolved("n", json!({"rules": [rule]}), &[]);
        assert_eq!(reasons, "UnsupportedValue ResolvedRefs");
        assert!(entry(&routes, "/", "").unwrap().backend(0).is_none());
    }
}

#[test]
fn a_route_that_is_not_accepted_is_not_served() {
    for (namespace, mut route, reason) in [
        ("other", json!({}), "NotAllowedByListeners"),
        ("n", json!({"hostnames": ["a.example"]}), "NoMatchingListenerHostname"),
        ("n", json!({"parentRefs": [{"name": "g", "sectionName": "none"}]}), "NoMatchingParent"),
        (
            "n",
            json!({"rules": [{"matches": [{"path": {"type": "RegularExpression", "value": "/(?!a)"}}]}]}),
            "UnsupportedValue",
        ),
    ] {
        route.default_to("rules", json!([{}]));
        let (reasons, routes) = resolved(namespace, route, &[]);
        assert_eq!((reasons, entry(&routes, "/", "")), (format!("{reason} ResolvedRefs"), None));
    }
}

#[test]
fn a_host_name_is_served_for_one_namespace() {
    let custom = |namespace, name, spec| record(KindId(KindId::CUSTOM.start), namespace, name, spec);
    let class = custom("", CLASS, json!({"controllerName": CONTROLLER}));
    let spec = json!({"gatewayClassName": CLASS, "listeners": [{"name": "l", "port": 80, "protocol": "HTTP", "hostname": "a.test"}]});
    let gateways = [("n", "old"), ("n", "sibling"), ("other", "new")]
        .map(|(namespace, name)| custom(namespace, name, spec.clone()));
    let stored = Stored(Vec::new());
    let resolution = resolve_among(
        &stored,
        Kinds { classes: vec![&class], gateways: gateways.iter().collect(), ..Kinds::default() },
    );
    let reasons: Vec<&str> = resolution.statuses[1..]
        .iter()
        .map(|(_, status)| status["listeners"][0]["conditions"][0].text("reason"))
        .collect();
    assert_eq!(reasons, ["Accepted", "Accepted", "HostnameConflict"]);
}

#[test]
fn a_listener_with_a_malformed_certificate_is_not_programmed() {
    use base64::Engine;
    let encoded = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
    let pem = |label: &str| encoded(&format!("-----BEGIN {label}-----\r\nAAAA\r\n-----END {label}-----\r\n"));
    for (key, expected) in [
        (pem("PRIVATE KEY"), "Accepted ResolvedRefs Programmed"),
        (encoded("text"), "Accepted InvalidCertificateRef Invalid"),
    ] {
        let secret = json!({"metadata": {"name": "s"}, "data": {"tls.crt": pem("CERTIFICATE"), "tls.key": key}});
        let secret =
            Record::restore(Key::new(registry::SECRET, "n", "s"), objects::Revision(1), secret.to_string().into());
        let custom = |namespace, name, spec| record(KindId(KindId::CUSTOM.start), namespace, name, spec);
        let class = custom("", CLASS, json!({"controllerName": CONTROLLER}));
        let listener =
            json!({"name": "l", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "s"}]}});
        let gateway = custom("n", "g", json!({"gatewayClassName": CLASS, "listeners": [listener]}));
        let stored = Stored(vec![Arc::new(secret.unwrap())]);
        let resolution =
            resolve_among(&stored, Kinds { classes: vec![&class], gateways: vec![&gateway], ..Kinds::default() });
        let (_, status) = resolution.statuses.iter().find(|(record, _)| record.key == gateway.key).unwrap();
        let reasons: Vec<&str> =
            status["listeners"][0].items("conditions").iter().map(|one| one.text("reason")).collect();
        assert_eq!(reasons.join(" "), expected);
        assert_eq!(
            resolution.gateways.values().next().unwrap().listeners.len(),
            1,
            "workers keep the previous certificate"
        );
    }
}

#[test]
fn each_route_kind_attaches_only_to_its_own_protocol() {
    let custom = |name, spec| record(KindId(KindId::CUSTOM.start), "n", name, spec);
    let listeners = json!([
        {"name": "http", "port": 80, "protocol": "HTTP"},
        {"name": "tls", "port": 443, "protocol": "TLS", "tls": {"mode": "Passthrough"}},
        {"name": "tcp", "port": 53, "protocol": "TCP"},
        {"name": "udp", "port": 53, "protocol": "UDP"},
        {"name": "clash", "port": 53, "protocol": "HTTP"},
    ]);
    let gateway = custom("g", json!({"gatewayClassName": CLASS, "listeners": listeners}));
    let route = |name, matches| {
        custom(name, json!({"parentRefs": [{"name": "g"}], "rules": [{"matches": matches, "backendRefs": to(name)}]}))
    };
    let all = [
        (RouteKind::Grpc, route("grpc", json!([{"method": {"method": "Get"}}]))),
        (RouteKind::Http, route("http", json!([{"path": {"type": "RegularExpression", "value": "/v[0-9]+"}}]))),
        (RouteKind::Tls, route("tls", json!([]))),
        (RouteKind::Tcp, route("tcp", json!([]))),
        (RouteKind::Udp, route("udp", json!([]))),
    ];
    let routes = all.iter().map(|(kind, record)| (*kind, record)).collect();
    let stored = Stored(Vec::new());
    let resolution = resolve_among(&stored, Kinds { gateways: vec![&gateway], routes, ..Kinds::default() });
    let status = &resolution.statuses.last().unwrap().1;
    assert_eq!(status["listeners"][4]["conditions"][0]["reason"], "ProtocolConflict");

    let mut cluster = netplan::Cluster::default();
    cluster.gateways = resolution.gateways;
    let routes = Routes::of(&cluster);
    let name =
        |entry: Option<&Arc<netplan::gateway::Entry>>| entry.map_or("-".into(), |entry| entry.route.1.1.to_string());
    for (port, path, expected) in
        [(80, "/a.B/Get", "grpc"), (80, "/v12", "http"), (80, "/v1/x", "-"), (443, "/", "tls"), (53, "/", "tcp")]
    {
        assert_eq!(name(routes.find_rule(port, &Incoming::get("a.test", path))), expected, "{port} {path}");
    }
    assert_eq!(name(routes.find_udp_rule(53)), "udp");
}

#[test]
fn a_backend_with_an_invalid_tls_policy_receives_nothing() {
    let custom = |name, spec| record(KindId(KindId::CUSTOM.start), "n", name, spec);
    let gateway = custom("g", json!({"listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}]}));
    let route = custom("r", json!({"parentRefs": [{"name": "g"}], "rules": [{"backendRefs": to("a")}]}));
    let stored = Stored(vec![record(registry::SERVICE, "n", "a", json!({}))]);
    for (validation, is_served) in [
        (json!({"hostname": "a.test", "wellKnownCACertificates": "System"}), true),
        (json!({"hostname": "a.test", "caCertificateRefs": [{"kind": "ConfigMap", "name": "missing"}]}), false),
    ] {
        let policy = custom("p", json!({"targetRefs": [{"kind": "Service", "name": "a"}], "validation": validation}));
        let routes = vec![(RouteKind::Http, &route)];
        let kinds = Kinds { gateways: vec![&gateway], routes, policies: vec![&policy], ..Kinds::default() };
        let resolution = resolve_among(&stored, kinds);
        let listener = &resolution.gateways.values().next().unwrap().listeners[0];
        let backend = &listener.rules[0].backends[0];
        assert_eq!((backend.service.is_some(), backend.tls.is_some()), (is_served, is_served));
    }
}

#[test]
fn a_route_with_too_many_combinations_is_not_accepted() {
    let reasons = |n_hosts: usize| {
        let hostnames = Vec::from_iter((0..n_hosts).map(|number| format!("h{number}.test")));
        let rule = json!({"matches": vec![json!({"path": {"value": "/a"}}); 128], "backendRefs": to("a")});
        resolved("n", json!({"hostnames": hostnames, "rules": [rule]}), &[]).0
    };
    assert_eq!([reasons(16), reasons(16 * 64)], ["Accepted ResolvedRefs", "UnsupportedValue ResolvedRefs"]);
}
