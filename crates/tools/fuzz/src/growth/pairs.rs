//! One large part that many small ones refer to. Both grow with `n`, so a copy for each reference grows with its square.

use super::annotations::ingress;
use super::pipeline::{create, create_gateway_object};
use api::Request;
use base64::Engine;
use objects::{Value, ValueExt, json, registry};

pub(super) type Pair = (&'static str, fn(usize) -> Vec<Request>);

pub(super) const PAIRS: [Pair; 14] = [
    ("a ConfigMap in the volumes of many pods", |n| {
        with_pods(config_map(n), n, json!({"volumes": [{"name": "v", "configMap": {"name": "big"}}]}))
    }),
    ("an image pull Secret of many pods", |n| {
        with_pods(secret("a", &text(n)), n, json!({"imagePullSecrets": [{"name": "big"}]}))
    }),
    ("a ConfigMap in many variables", |n| {
        let variable =
            |i| json!({"name": format!("V{i}"), "valueFrom": {"configMapKeyRef": {"name": "big", "key": "small"}}});
        with_pods(config_map(n), 1, json!({"containers": [{"name": "c", "image": "i", "env": many(n, variable)}]}))
    }),
    ("the labels of a pod in many matchLabelKeys", |n| {
        let keys = many(n, |i| format!("k{i}").into());
        let spread = json!({"maxSkew": 1, "topologyKey": "z", "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": {}, "matchLabelKeys": keys});
        let mut pod = pod(0, json!({"topologySpreadConstraints": [spread]}));
        pod.set("metadata.labels", (0..n).map(|i| (format!("k{i}"), "v")).collect::<Value>());
        vec![create(registry::POD, pod)]
    }),
    ("a NetworkPolicy that selects many pods", |n| {
        let from = many(n, |i| json!({"ipBlock": {"cidr": format!("198.18.{}.{}/32", i / 100, i % 100 * 2)}}));
        let policy = json!({"metadata": {"name": "big"}, "spec": {"podSelector": {}, "ingress": [{"from": from}]}});
        with_pods(create(registry::NETWORK_POLICY, policy), n, json!({}))
    }),
    ("the ports of a Service in the paths of an Ingress", |n| {
        let ports = many(n, |i| json!({"name": format!("p{i}"), "port": i + 1}));
        let service = json!({"metadata": {"name": "big"}, "spec": {"clusterIP": "None", "ports": ports}});
        let path = |i| json!({"path": format!("/{i}"), "pathType": "Exact", "backend": {"service": {"name": "big", "port": {"number": i + 1}}}});
        let ingress = json!({"metadata": {"name": "i"}, "spec": {"rules": [{"http": {"paths": many(n, path)}}]}});
        vec![create(registry::SERVICE, service), create(registry::INGRESS, ingress)]
    }),
    ("a certificate of many Ingresses", |n| with_ingresses(certificate(n), n, json!({}))),
    ("a client CA of many Ingresses", |n| {
        with_ingresses(
            secret("ca.crt", &pem("CERTIFICATE", n)),
            n,
            json!({"nginx.ingress.kubernetes.io/auth-tls-secret": "big"}),
        )
    }),
    ("a password file of many Ingresses", |n| {
        let file: String = (0..40 * n).map(|i| format!("user{i}:{{PLAIN}}password\n")).collect();
        let prefix = "nginx.ingress.kubernetes.io";
        with_ingresses(
            secret("auth", &file),
            n,
            json!({format!("{prefix}/auth-type"): "basic", format!("{prefix}/auth-secret"): "big"}),
        )
    }),
    ("a certificate of many Gateway listeners", |n| {
        let tls = json!({"certificateRefs": [{"name": "big"}]});
        let listener = |i| json!({"name": format!("l{i}"), "port": 443, "protocol": "HTTPS", "hostname": format!("h{i}.example"), "tls": tls});
        let class = json!({"metadata": {"name": "c"}, "spec": {"controllerName": gateway::CONTROLLER}});
        let gateway =
            json!({"metadata": {"name": "g"}, "spec": {"gatewayClassName": "c", "listeners": many(n, listener)}});
        vec![certificate(n), create_gateway_object("gatewayclasses", class), create_gateway_object("gateways", gateway)]
    }),
    ("a counted repetition in many paths", |n| {
        ingress(n, |i| format!("/{i}/([a-c]x|y){{300}}"), &[("use-regex", "true")])
    }),
    ("a long allow list of many paths", |n| {
        let networks = Vec::from_iter((0..5 * n).map(|i| format!("2001:db8:{i:x}::/48"))).join(",");
        ingress(n, |i| format!("/{i}"), &[("allowlist-source-range", &networks)])
    }),
    ("a large filter of many matches", |n| {
        let filter = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "x", "value": "x".repeat(400 * n)}]}});
        with_route(
            json!({"rules": [{"matches": many(n, |i| json!({"path": {"value": format!("/{i}")}})), "filters": [filter]}]}),
        )
    }),
    ("a large filter of many host names", |n| {
        let filter = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "x", "value": "x".repeat(400 * n)}]}});
        with_route(json!({"hostnames": many(n, |i| format!("h{i}.example").into()), "rules": [{"filters": [filter]}]}))
    }),
];

fn many(n: usize, item: impl Fn(usize) -> Value) -> Value {
    (0..n).map(item).collect()
}

fn text(n: usize) -> String {
    "QUJD".repeat(n * 512)
}

fn pem(label: &str, n: usize) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", text(n))
}

fn config_map(n: usize) -> Request {
    create(registry::CONFIG_MAP, json!({"metadata": {"name": "big"}, "data": {"large": text(n), "small": "a"}}))
}

fn secret(key: &str, content: &str) -> Request {
    let data = json!({key: base64::engine::general_purpose::STANDARD.encode(content)});
    create(registry::SECRET, json!({"metadata": {"name": "big"}, "data": data}))
}

fn certificate(n: usize) -> Request {
    let mut request = secret("tls.crt", &pem("CERTIFICATE", n));
    request.body.value["stringData"] = json!({"tls.key": pem("PRIVATE KEY", 1)});
    request
}

fn pod(i: usize, mut spec: Value) -> Value {
    spec.default_to("containers", json!([{"name": "c", "image": "i"}]));
    spec.set("automountServiceAccountToken", false);
    json!({"metadata": {"name": format!("p{i}")}, "spec": spec})
}

fn with_route(mut spec: Value) -> Vec<Request> {
    let class = json!({"metadata": {"name": "c"}, "spec": {"controllerName": gateway::CONTROLLER}});
    let listeners = json!([{"name": "l", "port": 80, "protocol": "HTTP"}]);
    let gateway = json!({"metadata": {"name": "g"}, "spec": {"gatewayClassName": "c", "listeners": listeners}});
    spec.set("parentRefs", json!([{"name": "g"}]));
    let objects = [
        ("gatewayclasses", class),
        ("gateways", gateway),
        ("httproutes", json!({"metadata": {"name": "r"}, "spec": spec})),
    ];
    objects.map(|(plural, object)| create_gateway_object(plural, object)).into()
}

fn with_pods(large: Request, n: usize, spec: Value) -> Vec<Request> {
    std::iter::once(large).chain((0..n).map(|i| create(registry::POD, pod(i, spec.clone())))).collect()
}

fn with_ingresses(large: Request, n: usize, annotations: Value) -> Vec<Request> {
    let ingress = |i| {
        let (host, backend) = (format!("h{i}.example"), json!({"service": {"name": "s", "port": {"number": 80}}}));
        let rule = json!({"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
        let spec = json!({"rules": [rule], "tls": [{"hosts": [host], "secretName": "big"}]});
        create(
            registry::INGRESS,
            json!({"metadata": {"name": format!("i{i}"), "annotations": annotations}, "spec": spec}),
        )
    };
    std::iter::once(large).chain((0..n).map(ingress)).collect()
}
