//! The request headers that the proxy sets, removes and trusts.

use super::annotations::{proxy, send};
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
