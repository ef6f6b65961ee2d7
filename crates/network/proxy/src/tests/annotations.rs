//! The annotations of ingress-nginx, from the stored Ingress to real connections.

use super::{Fixture, echo, listener, read_head};
use crate::{Ports, Proxy};
use base64::Engine;
use netplan::routes::Routes;
use netplan::{Cluster, Dirty, interned, project};
use objects::strategy::Objects;
use objects::{Key, KindId, Record, Revision, Value, json, registry};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The Secret `users`.
struct Stored(Arc<Record>);

impl Objects for Stored {
    fn get(&self, key: &Key) -> Option<&Arc<Record>> {
        (self.0.key == *key).then_some(&self.0)
    }

    fn all(&self, _: KindId) -> Box<dyn Iterator<Item = &Arc<Record>> + '_> {
        Box::new(std::iter::empty())
    }
}

fn record(kind: KindId, name: &str, object: &Value) -> Record {
    Record::restore(Key::new(kind, "shop", name), Revision(1), object.to_string().into()).unwrap()
}

/// A backend that always sends this status and these headers.
pub(super) async fn fixed(head: &'static str) -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            read_head(&mut stream).await;
            let response = format!("HTTP/1.1 {head}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    address
}

/// Each Ingress is (path, Service, `NAME=VALUE` annotations separated by spaces).
pub(super) async fn proxy(settings: Value, ingresses: &[(&str, &str, &str)]) -> Fixture {
    proxy_with(settings, ingresses, Extras { port: 80, ..Extras::default() }).await
}

#[derive(Default)]
pub(super) struct Extras<'a> {
    /// 80 or 443.
    pub(super) port: u16,
    /// The endpoints of the Service `extra`.
    pub(super) backends: &'a [SocketAddr],
    /// More keys of the Secret.
    pub(super) secret: &'a [(&'a str, &'a str)],
}

pub(super) async fn proxy_with(settings: Value, ingresses: &[(&str, &str, &str)], extras: Extras<'_>) -> Fixture {
    let (mut proxy, (listener, address)) = (Proxy::new(Ports::default()), listener().await);
    assert!(proxy.set_routes(routes(settings, ingresses, &extras).await).is_empty());
    Fixture { address, _running: (proxy.serve(listener, extras.port).unwrap(), proxy) }
}

pub(super) async fn routes(settings: Value, ingresses: &[(&str, &str, &str)], extras: &Extras<'_>) -> Arc<Routes> {
    let mut cluster = Cluster::default();
    let mut set =
        |key: &str, entry: Value| cluster.set(key, Some(entry.to_string().as_bytes()), &mut Dirty::default()).unwrap();
    set(Cluster::SETTINGS, json!({"edge": settings}));
    let services = [
        ("web", echo().await),
        ("yes", fixed("202 Yes\r\nX-User: ann").await),
        ("no", fixed("401 No\r\nSet-Cookie: a=b").await),
    ];
    for (name, backend) in services.into_iter().chain(extras.backends.iter().map(|backend| ("extra", *backend))) {
        let endpoint = json!({"address": backend.ip(), "ready": true, "serving": true, "terminating": false});
        set(&format!("service/shop/{name}"), json!({"ports": [{"port": 80}]}));
        set(
            &format!("endpointslice/shop/{}", backend.port()),
            json!({"service": name, "ports": [{"port": backend.port()}], "endpoints": [endpoint]}),
        );
    }
    for (name, guests) in [("private", ""), ("login", "shop")] {
        let backend = fixed("202 Yes").await;
        let endpoints = json!([{"address": backend.ip(), "ready": true, "serving": true, "terminating": false}]);
        set(&format!("service/closed/{name}"), json!({"ports": [{"port": 80}], "proxy_guests": guests}));
        let slice = json!({"service": name, "ports": [{"port": backend.port()}], "endpoints": endpoints});
        set(&format!("endpointslice/closed/{name}"), slice);
    }
    set("networkpolicy/closed/all", json!({"policyTypes": ["Ingress"]}));
    set("service/shop/alias", json!({"external_name": "yes.shop.svc.cluster.local"}));
    let keys = extras.secret.iter().copied().chain([("auth", "ann:{PLAIN}secret\r\n")]);
    let data: Value = keys.map(|(key, text)| (key, base64::engine::general_purpose::STANDARD.encode(text))).collect();
    let stored = Stored(record(registry::SECRET, "users", &json!({"metadata": {}, "data": data})).into());
    for (number, (path, service, annotations)) in ingresses.iter().enumerate() {
        let pairs = annotations.split(' ').filter_map(|pair| pair.split_once('='));
        // The tests use plain HTTP, which an Ingress for ingress-nginx redirects by default.
        let is_for_nginx = pairs.clone().any(|(name, _)| !name.contains('/'));
        let pairs = is_for_nginx.then_some(("ssl-redirect", "false")).into_iter().chain(pairs);
        let key =
            |name: &str| if name.contains('/') { name.into() } else { format!("nginx.ingress.kubernetes.io/{name}") };
        let annotations: Value = pairs.map(|(name, value)| (key(name), value)).collect();
        let path = json!({"path": path, "backend": {"service": {"name": service, "port": {"number": 80}}}});
        // Only the first Ingress has `tls`.
        let tls = if number == 0 { json!([{"hosts": ["web.example"]}]) } else { json!([]) };
        let spec = json!({"rules": [{"host": "web.example", "http": {"paths": [path]}}], "tls": tls});
        let object = json!({"metadata": {"namespace": "shop", "annotations": annotations}, "spec": spec});
        let ingress = project::ingress(&record(registry::INGRESS, "i", &object), &object, &stored);
        set(&format!("ingress/shop/{number}"), json!(ingress));
    }
    // The routes reach the edge process in this encoding.
    Arc::new(interned::decode(&interned::encode(&Routes::of(&cluster)).unwrap()).unwrap())
}

/// `request` is a method and a target, and headers after `|`. Returns the complete response.
pub(super) async fn send(fixture: &Fixture, request: &str) -> String {
    let (line, headers) = request
        .split_once('|')
        .map_or((request, String::new()), |(line, rest)| (line, rest.replace('|', "\r\n") + "\r\n"));
    let mut stream =
        fixture.open(&format!("{line} HTTP/1.1\r\nHost: web.example\r\nConnection: close\r\n{headers}\r\n")).await;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

pub(super) async fn check(fixture: &Fixture, request: &str, status: u16, part: &str) {
    let response = send(fixture, request).await;
    assert!(
        response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(part),
        "{request}: expected {status} and {part}: {response}"
    );
}

#[tokio::test]
async fn each_annotation_has_its_effect() {
    const BASIC: &str = "auth-type=basic auth-secret=users auth-realm=\"R";
    const PREFLIGHT: &str = "OPTIONS /|Origin: https://x.a.test|Access-Control-Request-Method: PUT";
    for (annotations, request, status, part) in [
        ("ssl-redirect=true", "GET /a?b", 308, "location: https://web.example/a?b\r"),
        ("force-ssl-redirect=true", "GET /|X-Forwarded-Proto: https", 308, "location: https://web.example/\r"),
        ("permanent-redirect=https://b.test$request_uri", "GET /a?b", 301, "location: https://b.test/a?b\r"),
        ("permanent-redirect=https://b.test permanent-redirect-code=308", "GET /", 308, ""),
        ("temporal-redirect=https://b.test temporal-redirect-code=307", "GET /", 307, "location: https://b.test\r"),
        ("app-root=/app", "GET /", 302, "location: /app\r"),
        ("upstream-vhost=inner x-forwarded-prefix=/p", "GET /", 200, "\nhost: inner\r"),
        ("x-forwarded-prefix=/p", "GET /", 200, "x-forwarded-prefix: /p\r"),
        ("proxy-body-size=1k", "POST /|Content-Length: 1025|Expect: 100-continue", 413, ""),
        ("backend-protocol=FCGI", "GET /", 503, ""),
        ("enable-cors=true", PREFLIGHT, 204, "access-control-allow-origin: *\r"),
        ("enable-cors=true cors-allow-origin=https://*.a.test", PREFLIGHT, 204, "allow-origin: https://x.a.test\r"),
        ("enable-cors=true cors-allow-methods=PUT cors-max-age=5", PREFLIGHT, 204, "allow-methods: PUT\r"),
        ("enable-cors=true cors-expose-headers=X-A", "GET /", 200, "expose-headers: X-A\r"),
        ("whitelist-source-range=10.0.0.0/8", "GET /|X-Forwarded-For: 10.0.0.1", 403, ""),
        ("allowlist-source-range=10.0.0.0/8,127.0.0.1", "GET /", 200, ""),
        ("allowlist-source-range=127.0.0.1/99", "GET /", 503, ""),
        ("denylist-source-range=127.0.0.0/8", "GET /", 403, ""),
        (BASIC, "GET /", 401, "www-authenticate: Basic realm=\"\\\"R\"\r"),
        (BASIC, "GET /|Authorization: Basic YW5uOnNlY3JldA==", 200, ""),
        (BASIC, "GET /|Authorization: Basic YW5uOndyb25n", 401, ""),
        ("auth-type=basic auth-secret=missing", "GET /", 503, ""),
        ("auth-type=basic auth-secret=other/users", "GET /", 503, ""),
        ("auth-type=basic auth-secret=users satisfy=any allowlist-source-range=127.0.0.1", "GET /", 200, ""),
        ("auth-type=basic auth-secret=users satisfy=any allowlist-source-range=10.0.0.1", "GET /", 401, ""),
        ("auth-url=http://yes.shop.svc/a auth-response-headers=X-User", "GET /|X-User: eve", 200, "x-user: ann\r"),
        ("auth-url=http://no.shop.svc", "GET /", 401, ""),
        (
            "auth-url=http://no.shop.svc auth-signin=https://$host/in",
            "GET /a",
            302,
            "/in?rd=http%3A%2F%2Fweb.example%2Fa\r",
        ),
        ("auth-url=http://missing.shop.svc", "GET /", 500, ""),
        ("auth-url=http://private.closed.svc", "GET /", 500, "allow-proxy-from"),
        ("auth-url=http://login.closed.svc", "GET /", 200, ""),
        ("auth-url=http://127.0.0.1:1", "GET /", 500, "reserved address"),
        ("auth-tls-secret=users", "GET /", 503, ""),
        ("configuration-snippet=deny", "GET /", 503, ""),
        (
            "affinity=cookie session-cookie-name=r session-cookie-max-age=9",
            "GET /",
            200,
            "; Path=/; Max-Age=9; HttpOnly\r",
        ),
        ("rewrite-target=/", "GET /app.js", 200, "GET /app.js HTTP"),
        ("rewrite-target=/new", "GET /app.js", 200, "GET /new HTTP"),
        ("upstream-vhost=$service_name.$namespace.svc:80", "GET /", 200, "\nhost: web.shop.svc:80\r"),
        (
            "temporal-redirect=https://b.test/$arg_to$is_args$args",
            "GET /?TO=a/b",
            302,
            "location: https://b.test/a%2Fb?TO=a/b\r",
        ),
        ("auth-url=http://yes.$namespace.svc?a", "GET /", 200, ""),
        ("auth-url=http://no.shop.svc auth-always-set-cookie=true", "GET /", 401, "set-cookie: a=b\r"),
        ("auth-url=http://no.shop.svc auth-signin=/in", "GET /", 302, "set-cookie: a=b\r"),
        ("auth-url=http://yes.shop.svc auth-cache-key=$remote_user auth-keepalive=16", "GET /", 200, ""),
        ("auth-realm=x enable-global-auth=false auth-tls-verify-client=off", "GET /", 200, ""),
        ("auth-signin=https://b.test", "GET /", 503, ""),
        ("auth-response-headers=X-User", "GET /", 503, ""),
        ("enable-global-auth=true", "GET /", 503, ""),
        ("auth-secret=users", "GET /", 503, ""),
        ("auth-tls-verify-client=on", "GET /", 503, ""),
        ("enable-cors=true", "OPTIONS /", 204, "access-control-max-age: 1728000\r"),
        ("enable-cors=true cors-allow-headers=*", "GET /", 200, "access-control-allow-headers: *\r"),
        ("enable-cors=true cors-allow-origin=https://*.test", PREFLIGHT, 200, "OPTIONS / HTTP"),
        ("ssl-passthrough=true", "GET /", 308, ""),
    ] {
        check(&proxy(json!({}), &[("/", "web", annotations)]).await, request, status, part).await;
    }
}

#[tokio::test]
async fn paths_are_rewritten_and_a_restricted_path_never_falls_to_a_broader_one() {
    let ingresses = [
        ("/api(/|$)(.*)", "web", "rewrite-target=/v1/$2"),
        ("/", "web", ""),
        ("/admin", "web", "denylist-source-range=127.0.0.1"),
        ("/private/(?!open)", "web", "use-regex=true"),
        ("/alias", "alias", ""),
        ("/old/(.*)", "web", "use-regex=true permanent-redirect=https://b.test/$1"),
        ("/(v[0-9])/(.*)", "web", "rewrite-target=/$2 x-forwarded-prefix=/$1"),
        ("/user/(.*)", "web", "rewrite-target=/show?id=$1"),
    ];
    let fixture = proxy(json!({}), &ingresses).await;
    check(&fixture, "GET /API/a%20b?c=d", 200, "GET /v1/a%20b?c=d HTTP").await;
    check(&fixture, "GET /api/m%FCller%0Ab", 200, "GET /v1/m%FCller%0Ab HTTP").await;
    check(&fixture, "GET /old/a/b", 301, "location: https://b.test/a/b\r").await;
    check(&fixture, "GET /v2/a", 200, "x-forwarded-prefix: /v2\r").await;
    check(&fixture, "GET /user/a%26b", 200, "GET /show?id=a%26b HTTP").await;
    for (request, status) in [("GET /other", 200), ("GET /ADMIN/x", 403), ("GET /private/x", 503), ("GET /alias", 202)]
    {
        check(&fixture, request, status, "").await;
    }
}

#[tokio::test]
async fn an_older_ingress_with_an_invalid_canary_value_receives_nothing() {
    let fixture = proxy(json!({}), &[("/", "no", "canary=yes canary-weight=100"), ("/", "yes", "")]).await;
    check(&fixture, "GET /", 202, "").await;
}

#[tokio::test]
async fn a_canary_receives_only_the_requests_that_it_selects() {
    let canary = "canary=true canary-weight=0 canary-by-header=X-New canary-by-cookie=new";
    let fixture = proxy(json!({}), &[("/", "yes", canary), ("/", "web", "")]).await;
    for (request, status) in [
        ("GET /", 200),
        ("GET /|X-New: always", 202),
        ("GET /|Cookie: a=b; new=always", 202),
        ("GET /|X-New: never|Cookie: new=always", 200),
    ] {
        check(&fixture, request, status, "").await;
    }
    let fixture =
        proxy(json!({}), &[("/", "web", ""), ("/", "yes", "canary=true canary-weight=500 canary-weight-total=500")])
            .await;
    check(&fixture, "GET /", 202, "").await;
}

#[tokio::test]
async fn a_rate_limit_applies_to_each_client_behind_a_trusted_proxy() {
    let settings = json!({"trusted_proxies": ["127.0.0.1/32"]});
    let fixture = proxy(settings, &[("/", "web", "limit-rpm=1 limit-burst-multiplier=1")]).await;
    for (client, status) in [(1, 200), (1, 200), (1, 503), (2, 200)] {
        let part = if status == 200 { format!("x-real-ip: 192.0.2.{client}\r") } else { "rate limit".into() };
        check(&fixture, &format!("GET /|X-Forwarded-For: 10.0.0.1, 192.0.2.{client}"), status, &part).await;
    }
}

#[tokio::test]
async fn the_proxy_protocol_names_the_client_in_the_access_log() {
    let settings = json!({"trusted_proxies": ["127.0.0.1/32"], "proxy_protocol": true, "access_log": true});
    let fixture = proxy(settings, &[("/", "web", "allowlist-source-range=192.0.2.7")]).await;
    let path = std::env::temp_dir().join(format!("balsa-access-{}.log", std::process::id()));
    fixture._running.1.log_to(path.clone());
    check(&fixture, "PROXY TCP4 192.0.2.7 192.0.2.1 1 80\r\nGET /a|User-Agent: \"x", 200, "").await;
    let logged = async {
        loop {
            match std::fs::read(&path).ok().and_then(|text| serde_json::from_slice::<Value>(&text).ok()) {
                Some(line) => return line,
                None => tokio::time::sleep(std::time::Duration::from_millis(10)).await,
            }
        }
    };
    let line = tokio::time::timeout(super::PATIENCE, logged).await.unwrap();
    std::fs::remove_file(path).unwrap();
    assert_eq!(
        json!([line["client"], line["target"], line["userAgent"], line["status"]]),
        json!(["192.0.2.7", "/a", "\"x", 200])
    );
}

#[tokio::test]
async fn a_costly_pattern_matches_in_its_turn_or_fails_closed() {
    let ingresses = [("/a.*b.{2000}(.)", "web", "rewrite-target=/$1"), ("/", "no", "")];
    let fixture = proxy(json!({}), &ingresses).await;
    check(&fixture, &format!("GET /ab{}z", "c".repeat(2_000)), 200, "GET /z HTTP").await;
    check(&fixture, &format!("GET /ab{}", "c".repeat(20_000)), 414, "regular expressions").await;
    check(&fixture, &format!("GET /b{}", "c".repeat(20_000)), 401, "").await;
}

#[tokio::test]
async fn annotations_reach_as_far_as_in_ingress_nginx() {
    const PROTECTED: &str = "ssl-redirect=true auth-type=basic auth-secret=users";
    let ingresses = [
        ("/app", "web", "app-root=/app affinity=cookie"),
        ("/admin", "web", PROTECTED),
        ("/.well-known/acme-challenge/a", "web", PROTECTED),
        ("/.well-known/acme-challenge/b", "web", "auth-url=http://no.shop.svc denylist-source-range=127.0.0.1"),
        ("/moved", "web", "auth-url=http://no.shop.svc permanent-redirect=https://b.test"),
    ];
    let fixture = proxy(json!({}), &ingresses).await;
    check(&fixture, "GET /app/a", 200, "; Path=/app; HttpOnly\r").await;
    for (path, status) in [
        ("/", 302),
        ("/a/..", 302),
        ("/other", 404),
        ("/admin", 308),
        ("/.well-known/acme-challenge/a", 200),
        ("/.well-known/acme-challenge/a/../../../admin", 308),
        ("/.well-known/acme-challenge/b", 403),
        ("/moved", 301),
    ] {
        check(&fixture, &format!("GET {path}"), status, "").await;
    }
}

#[tokio::test]
async fn a_query_argument_cannot_lead_out_of_a_rewrite_target() {
    let fixture = proxy(json!({}), &[("/a", "web", "rewrite-target=/public/$arg_d/file?")]).await;
    for (argument, status) in [("x", 200), ("..", 403), ("%2E%2e", 403), ("../admin", 403)] {
        check(&fixture, &format!("GET /a?d={argument}"), status, "").await;
    }
}

#[tokio::test]
async fn a_prefix_of_nginx_also_serves_its_directory_and_its_encoded_form() {
    const OPEN: &str = "allowlist-source-range=127.0.0.0/8";
    let fixture = proxy(json!({}), &[("/docs/", "web", OPEN), ("/my%20files", "web", OPEN)]).await;
    for (path, status) in [("/docs", 200), ("/docs/a", 200), ("/docsx", 404), ("/my%20files", 200)] {
        check(&fixture, &format!("GET {path}"), status, "").await;
    }
}
