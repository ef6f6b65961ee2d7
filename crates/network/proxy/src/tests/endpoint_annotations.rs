//! The annotations that choose an endpoint, and those that limit the wait for it.

use super::annotations::{Extras, check, fixed, proxy_with, send};
use super::{Fixture, GET, listener, read_head};
use objects::json;
use std::collections::BTreeSet;
use std::net::SocketAddr;

async fn proxy(annotations: &str, backends: &[SocketAddr]) -> Fixture {
    proxy_with(json!({}), &[("/", "extra", annotations)], Extras { port: 80, backends, secret: &[] }).await
}

/// The statuses of twenty requests.
async fn statuses(fixture: &Fixture, request: impl Fn(usize) -> String) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    for number in 0..20 {
        seen.insert(send(fixture, &request(number)).await[9..12].to_string());
    }
    seen
}

#[tokio::test]
async fn a_cookie_or_a_hash_key_keeps_its_endpoint() {
    let backends = [fixed("201 A").await, fixed("202 B").await];
    let fixture = proxy("affinity=cookie session-cookie-name=s", &backends).await;
    assert_eq!(statuses(&fixture, |_| "GET /".into()).await.len(), 2);
    let first = send(&fixture, "GET /").await;
    let cookie = first.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap();
    assert_eq!(statuses(&fixture, |_| format!("GET /|Cookie: a=b; {cookie}")).await, [first[9..12].into()].into());

    let fixture = proxy("upstream-hash-by=$request_uri", &backends).await;
    assert_eq!(statuses(&fixture, |_| "GET /same".into()).await.len(), 1);
    assert_eq!(statuses(&fixture, |number| format!("GET /{number}")).await.len(), 2);
}

#[tokio::test]
async fn a_silent_backend_meets_the_read_and_send_timeouts() {
    let (_silent, address) = listener().await;
    for annotation in ["proxy-read-timeout=1", "proxy-send-timeout=1"] {
        assert_eq!(proxy(annotation, &[address]).await.status(GET).await, "504", "{annotation}");
    }
}

#[tokio::test]
async fn the_connect_timeout_applies_to_a_backend_with_a_full_queue() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let full = socket.listen(0).unwrap();
    let _queued = tokio::net::TcpStream::connect(full.local_addr().unwrap()).await.unwrap();
    // Three attempts of 1 s end before the request's timeout, and three of the default 2 s do not.
    let backends = [full.local_addr().unwrap()];
    let short = proxy("proxy-connect-timeout=1 proxy-read-timeout=5", &backends).await;
    let default = proxy("proxy-read-timeout=5", &backends).await;
    assert_eq!(tokio::join!(short.status(GET), default.status(GET)), ("502".into(), "504".into()));
}

#[tokio::test]
async fn a_client_has_only_so_many_requests_in_progress() {
    let (backend, address) = listener().await;
    let fixture = proxy("limit-connections=1", &[address]).await;
    let _first = fixture.open(GET).await;
    let mut received = backend.accept().await.unwrap().0;
    read_head(&mut received).await;
    check(&fixture, "GET /", 503, "").await;
}
