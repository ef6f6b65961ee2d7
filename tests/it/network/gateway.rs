//! Gateways and HTTPRoutes. The definitions here have no schemas, so the defaults of the real ones are absent.

use super::http::Request;
use super::ingress::certificate;
use super::lab::{Lab, object, service};
use serde_json::{Value, json};
use testkit::eventually;

pub(super) const API: &str = "gateway.networking.k8s.io/v1";

fn definition(kind: &str, plural: &str, scope: &str) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let version =
        json!({"name": "v1", "served": true, "storage": true, "subresources": {"status": {}}, "schema": schema});
    let spec = json!({"group": "gateway.networking.k8s.io", "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": [version]});
    let metadata = json!({"annotations": {"api-approved.kubernetes.io": "unapproved, for a test"}});
    object(
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        &format!("{plural}.gateway.networking.k8s.io"),
        json!({"metadata": metadata, "spec": spec}),
    )
}

pub(super) fn install(lab: &Lab) {
    lab.apply(&[
        definition("Gateway", "gateways", "Namespaced"),
        definition("HTTPRoute", "httproutes", "Namespaced"),
        definition("GatewayClass", "gatewayclasses", "Cluster"),
    ]);
    lab.wait_for("gatewayclass", "balsa", "Accepted", |class| class["status"]["conditions"][0]["status"] == "True");
}

pub(super) fn routes(lab: &Lab) {
    install(lab);
    let (ca, secret) = certificate("gateway-tls", "gateway.test");
    let listeners = json!([
        {"name": "http", "port": 80, "protocol": "HTTP", "hostname": "gateway.test"},
        {"name": "https", "port": 8443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "gateway-tls"}]}},
    ]);
    let (to, prefix) = (
        |n: u8, weight: u8| json!({"name": format!("gateway-{n}"), "port": 80, "weight": weight}),
        |path: &str| json!([{"path": {"value": path}}]),
    );
    let rewrite =
        json!({"type": "URLRewrite", "urlRewrite": {"hostname": "inner.test", "path": {"replacePrefixMatch": "/new"}}});
    let add =
        json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"add": [{"name": "x-added", "value": "1"}]}});
    let rules = json!([
        {"backendRefs": [to(1, 3), to(2, 1)]},
        {"matches": [{"headers": [{"name": "X-Version", "value": "2"}]}], "backendRefs": [to(2, 1)]},
        {"matches": prefix("/old"), "filters": [rewrite, add], "backendRefs": [to(1, 1)]},
        {"matches": prefix("/login"), "filters": [{"type": "RequestRedirect", "requestRedirect": {"scheme": "https", "port": 8443, "statusCode": 301}}]},
        {"matches": prefix("/broken"), "backendRefs": [to(3, 1)]},
    ]);
    lab.apply(&[1, 2].map(|n| service(&format!("gateway-{n}"), json!({"selector": {"name": format!("web-{n}")}}))));
    lab.apply(&[
        secret,
        object(API, "Gateway", "edge", json!({"spec": {"gatewayClassName": "balsa", "listeners": listeners}})),
        object(API, "HTTPRoute", "site", json!({"spec": {"parentRefs": [{"name": "edge"}], "rules": rules}})),
    ]);
    let gateway = lab.wait_for("gateway", "edge", "Programmed", |one| {
        one["status"]["conditions"][1]["status"] == "True" && one["status"]["listeners"][0]["attachedRoutes"] == 1
    });
    eventually("the status of the route", || {
        assert_eq!(lab.get("httproute", "site")["status"]["parents"][0]["conditions"][1]["reason"], "BackendNotFound");
    });

    let ip: std::net::IpAddr = gateway["status"]["addresses"][0]["value"].as_str().unwrap().parse().unwrap();
    let (client, plain, get) = (lab.outside(), (ip, 80).into(), |path| Request::get("gateway.test", path));
    let rewritten = get("/old/page?q=1").wait_for(&client, plain, 200);
    assert_eq!(
        [&rewritten["path"], &rewritten["headers"]["host"], &rewritten["headers"]["x-added"]],
        ["/new/page?q=1", "inner.test", "1"]
    );
    assert_eq!(
        Request { headers: &[("x-version", "2")], ca: Some(&ca), ..get("/") }.wait_for(&client, (ip, 8443).into(), 200)
            ["pod"],
        "web-2"
    );
    let n_first = (0..100).filter(|_| get("/").wait_for(&client, plain, 200)["pod"] == "web-1").count();
    assert!((72..=78).contains(&n_first), "{n_first} of 100");
    let redirect = get("/login?next=a").send(&client, plain).unwrap();
    assert_eq!(
        (redirect.status, redirect.headers["location"].to_str().unwrap()),
        (301, "https://gateway.test:8443/login?next=a")
    );
    get("/broken").wait_for(&client, plain, 500);
    lab.delete("httproute", "site");
    get("/").wait_for(&client, plain, 404);
    lab.delete("gateway", "edge");
}
