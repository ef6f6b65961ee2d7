//! The ingress proxy on ports 80 and 443 of every worker.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/ingress.

use super::http::Request;
use super::lab::{Lab, balancer_ips, object, service};
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use testkit::eventually;

pub(super) fn ingress(name: &str, spec: Value) -> Value {
    object("networking.k8s.io/v1", "Ingress", name, json!({"spec": spec}))
}

/// A rule whose paths are (type, path, Service).
pub(super) fn rule(host: &str, paths: &[(&str, &str, &str)]) -> Value {
    let path = |(ty, path, service): &(&str, &str, &str)| {
        let backend = json!({"service": {"name": service, "port": {"number": 80}}});
        json!({"pathType": ty, "path": path, "backend": backend})
    };
    json!({"host": host, "http": {"paths": paths.iter().map(path).collect::<Vec<_>>()}})
}

/// Returns a new CA, and a Secret with its certificate for `host`.
pub(super) fn certificate(secret: &str, host: &str) -> (String, Value) {
    let authority = pki::Authority::generate(secret).unwrap();
    // Only this role gets a server certificate.
    let issued = authority.issue(authz::Role::Master, host, &[host.into()]).unwrap();
    let data = json!({"tls.crt": issued.certificate, "tls.key": issued.key});
    let secret = object("v1", "Secret", secret, json!({"type": "kubernetes.io/tls", "stringData": data}));
    (authority.credential.certificate, secret)
}

/// Every address of every worker, in ascending order.
fn proxies(lab: &Lab) -> Vec<IpAddr> {
    lab.families.iter().flat_map(|family| lab.workers.iter().map(|worker| lab.node_ip(*worker, *family))).collect()
}

/// Creates the Services `PREFIX-1` and `PREFIX-2`, each for one of the `WEB` pods.
fn backends(lab: &Lab, prefix: &str) {
    lab.apply(&[1, 2].map(|n| service(&format!("{prefix}-{n}"), json!({"selector": {"name": format!("web-{n}")}}))));
}

pub(super) fn rules(lab: &Lab) {
    backends(lab, "site");
    let mut named_port = rule("named.test", &[("Prefix", "/", "site-2")]);
    named_port["http"]["paths"][0]["backend"]["service"]["port"] = json!({"name": "http"});
    let paths = [
        ("Prefix", "/app", "site-1"),
        ("Prefix", "/app/admin/", "site-2"),
        ("Exact", "/app/exact", "site-2"),
        ("Prefix", "/idle", "site-idle"),
    ];
    let rules = json!([rule("paths.test", &paths), rule("*.wild.test", &[("Prefix", "/", "site-1")]), named_port]);
    let foreign = json!({"ingressClassName": "other", "rules": [rule("foreign.test", &[("Prefix", "/", "site-1")])]});
    lab.apply(&[
        service("site-idle", json!({"selector": {"app": "nothing"}})),
        ingress("foreign", foreign),
        ingress("site", json!({"ingressClassName": "balsa", "rules": rules})),
    ]);
    // The expected result is the name of a pod or an HTTP status.
    let cases = [
        ("paths.test", "/app", "web-1"),
        ("paths.test", "/app/page?query=a%20b", "web-1"),
        ("PATHS.test:80", "/app/", "web-1"),
        ("paths.test", "/application", "404"),
        ("paths.test", "/app/admin", "web-2"),
        ("paths.test", "/app/admin/users", "web-2"),
        ("paths.test", "/app/exact", "web-2"),
        ("paths.test", "/app/exact/", "web-1"),
        ("paths.test", "/", "404"),
        ("paths.test", "/idle", "503"),
        ("a.wild.test", "/any", "web-1"),
        ("a.b.wild.test", "/", "404"),
        ("wild.test", "/", "404"),
        ("named.test", "/", "web-2"),
        ("foreign.test", "/", "404"),
    ];
    let (outside, pod) = (lab.outside(), lab.in_pod("client-3"));
    let proxies = proxies(lab);
    for (client, ip) in proxies.iter().map(|ip| (&outside, *ip)).chain([(&pod, proxies[0]), (&pod, proxies[2])]) {
        eventually("the Ingress rules", || {
            cases.iter().try_for_each(|(host, path, expected)| {
                let response = Request::get(host, path).send(client, (ip, 80).into())?;
                let is_right = match response.status {
                    200 => response.body["pod"] == *expected && response.body["path"] == *path,
                    status => status.to_string() == *expected,
                };
                is_right.then_some(()).ok_or(format!("{ip} {host}{path}: expected {expected}, got {response:?}"))
            })
        });
    }
    lab.wait_for("ingress", "site", "the workers' addresses", |ingress| balancer_ips(ingress) == proxies);
    assert_eq!(balancer_ips(&lab.get("ingress", "foreign")), [] as [IpAddr; 0]);
    lab.delete("ingress", "site");
    for ip in proxies {
        Request::get("paths.test", "/app").wait_for(&outside, (ip, 80).into(), 404);
    }
}

pub(super) fn forwarded_headers(lab: &Lab) {
    backends(lab, "headers");
    let (ca, secret) = certificate("headers", "headers.test");
    let tls = json!([{"hosts": ["headers.test"], "secretName": "headers"}]);
    let rules = json!([rule("headers.test", &[("Prefix", "/", "headers-1")])]);
    lab.apply(&[secret, ingress("headers", json!({"rules": rules, "tls": tls}))]);
    let headers = [("x-forwarded-for", "203.0.113.9"), ("x-forwarded-proto", "gopher"), ("x-custom", "kept")];
    for family in &lab.families {
        for (ca, proto, port, is_http2) in
            [(None, "http", 80, false), (Some(ca.as_str()), "https", 443, false), (Some(&ca), "https", 443, true)]
        {
            let request = Request { headers: &headers, ca, is_http2, ..Request::get("headers.test", "/") };
            let body = request.wait_for(&lab.outside(), (lab.node_ip(3, *family), port).into(), 200);
            let client = lab.outside_ip(*family).to_string();
            for (name, expected) in [
                ("host", "headers.test"),
                ("x-forwarded-host", "headers.test"),
                ("x-forwarded-for", &client),
                ("x-real-ip", &client),
                ("x-forwarded-proto", proto),
                ("x-forwarded-port", &port.to_string()),
                ("x-custom", "kept"),
            ] {
                assert_eq!(body["headers"][name], expected, "{name} over {proto} (HTTP/2: {is_http2}): {body}");
            }
        }
    }
}

/// Each certificate has its own CA, so a successful handshake identifies the certificate.
pub(super) fn tls(lab: &Lab) {
    backends(lab, "secure");
    let ((ca_one, one), (ca_two, two)) = (certificate("one", "one.test"), certificate("two", "*.two.test"));
    let spec = json!({
        "tls": [{"hosts": ["one.test"], "secretName": "one"}, {"hosts": ["*.two.test"], "secretName": "two"}],
        "rules": [rule("one.test", &[("Prefix", "/", "secure-1")]), rule("a.two.test", &[("Prefix", "/", "secure-2")])],
    });
    lab.apply(&[one, two, ingress("secure", spec)]);
    let (outside, proxies) = (lab.outside(), proxies(lab).into_iter().map(|ip| SocketAddr::new(ip, 443)));
    let check_served = |host: &str, ca: &str, pod: &str| {
        for (proxy, is_http2) in proxies.clone().flat_map(|proxy| [(proxy, false), (proxy, true)]) {
            let request = Request { ca: Some(ca), is_http2, ..Request::get(host, "/") };
            assert_eq!(request.wait_for(&outside, proxy, 200)["pod"], pod, "{host} at {proxy}");
        }
    };
    let check_rejected = |host: &str, ca: &str| {
        for proxy in proxies.clone() {
            let result = Request { ca: Some(ca), ..Request::get(host, "/") }.send(&outside, proxy);
            assert!(result.as_ref().is_err_and(|error| error.contains("invalid peer certificate")), "{result:?}");
        }
    };
    check_served("one.test", &ca_one, "web-1");
    check_served("a.two.test", &ca_two, "web-2");
    check_rejected("unknown.test", &ca_one);

    let (ca_renewed, renewed) = certificate("one", "one.test");
    lab.apply(&[renewed]);
    check_served("one.test", &ca_renewed, "web-1");
    check_rejected("one.test", &ca_one);
    check_served("a.two.test", &ca_two, "web-2");
}
