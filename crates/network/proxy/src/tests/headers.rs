//! The request headers that the proxy sets, removes and trusts.

use super::annotations::{Extras, proxy, proxy_with, send};
use objects::json;

/// `expected` lists lines, or their starts, that the response has. One after `!` must be absent.
async fn check(annotations: &str, headers: &str, expected: &[&str]) {
    let response = send(&proxy(json!({}), &[("/", "web", annotations)]).await, &format!("GET /|{headers}")).await;
    for line in expected {
        let is_present = response.contains(&format!("\n{}", line.trim_start_matches('!')));
        assert_eq!(is_present, !line.starts_with('!'), "{annotations}: {line}: {response}");
    }
}

const ANY: &str = "proxy-read-timeout=5";

#[tokio::test]
async fn a_client_cannot_forge_a_header_under_another_spelling() {
    let sent = "X_Forwarded_For: a|X.Real.IP: a|ssl_client_subject_dn: a|X-Scheme: https|api_key: a";
    let forged = ["!x_forwarded_for", "!x.real.ip", "!ssl_client", "x-scheme: http\r"];
    for (annotations, other) in
        [("", "api_key"), (ANY, "!api_key"), ("balsa.dev/underscores-in-headers=true", "api_key")]
    {
        check(annotations, sent, &[&forged[..], &[other]].concat()).await;
    }
}

#[tokio::test]
async fn an_annotated_ingress_gets_the_headers_of_ingress_nginx() {
    let added = ["x-request-id: ", "x-forwarded-scheme: http\r", "x-original-forwarded-for: 192.0.2.9\r"];
    check(ANY, "X-Forwarded-For: 192.0.2.9", &added).await;
    check(ANY, "X-Request-ID: own|X-Original-Forwarded-Host: a", &["x-request-id: own\r", "!x-original-forwarded"])
        .await;
    check("", "X-Forwarded-For: 192.0.2.9", &["!x-request-id", "!x-forwarded-scheme", "!x-original-forwarded"]).await;
}

#[tokio::test]
async fn strict_transport_security_is_sent_only_over_https() {
    let fixture =
        proxy(json!({"trusted_proxies": ["127.0.0.1/32"]}), &[("/", "web", "balsa.dev/hsts=max-age=5")]).await;
    for (request, expected) in [("GET /", false), ("GET /|X-Forwarded-Proto: https", true)] {
        assert_eq!(send(&fixture, request).await.contains("strict-transport-security: max-age=5\r"), expected);
    }
}

#[tokio::test]
async fn the_backend_gets_no_password_and_only_the_servers_identity() {
    const PASSWORD: &str = "Authorization: Basic YW5uOnNlY3JldA==";
    const BASIC: &str = "auth-type=basic auth-secret=users";
    check(BASIC, PASSWORD, &["host", "!authorization"]).await;
    check(&format!("{BASIC} satisfy=any allowlist-source-range=127.0.0.1"), PASSWORD, &["host", "!authorization"])
        .await;
    check(ANY, PASSWORD, &["authorization"]).await;
    let external =
        "auth-url=http://yes.shop.svc auth-response-headers=X-User,X-Role balsa.dev/underscores-in-headers=true";
    check(external, "X_User: eve|X-Role: admin", &["x-user: ann\r", "!x_user", "!x-role"]).await;
}

#[tokio::test]
async fn the_authentication_server_gets_the_clients_credentials() {
    let (server, address) = super::listener().await;
    let annotations =
        "auth-url=http://extra.shop.svc/a auth-response-headers=Authorization auth-request-redirect=/home";
    let extras = Extras { port: 80, backends: &[address], secret: &[] };
    let fixture = proxy_with(json!({}), &[("/", "web", annotations)], extras).await;
    let _client =
        fixture.open(&super::GET.replace("Host", "Authorization: Bearer t\r\nX-Forwarded-Method: PUT\r\nHost")).await;
    let seen = super::read_head(&mut server.accept().await.unwrap().0).await;
    for line in ["authorization: Bearer t\r", "x-auth-request-redirect: /home\r", "x-forwarded-method: GET\r"] {
        assert!(seen.contains(line), "{line}: {seen}");
    }
}
