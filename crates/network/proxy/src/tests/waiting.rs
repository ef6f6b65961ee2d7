//! Requests that wait for an endpoint while the routes change.

use super::annotations::{Extras, proxy, routes};
use super::{PATIENCE, echo, read_head};
use objects::json;

const WAITS: &str = "balsa.dev/wait-for-endpoints=true";
const BASIC: &str = "auth-type=basic auth-secret=users";

/// The response to a request for `/app` that starts to wait under `before`. Then its Service gets an endpoint.
async fn response(before: &str, after: &[(&str, &str, &str)]) -> String {
    let mut fixture = proxy(json!({}), &[("/app", "extra", &format!("{WAITS} {before}")), ("/", "web", BASIC)]).await;
    let mut stream = fixture.open("GET /app HTTP/1.1\r\nHost: web.example\r\n\r\n").await;
    let counts = fixture._running.1.counts();
    let is_waiting = async {
        while counts.all().is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(PATIENCE, is_waiting).await.unwrap();
    let extras = Extras { backends: &[echo().await], ..Extras::default() };
    fixture._running.1.set_routes(routes(json!({}), after, &extras).await);
    let head = read_head(&mut stream).await;
    assert!(counts.all().values().all(|count| count.received == 1));
    if head.starts_with("HTTP/1.1 200") { read_head(&mut stream).await } else { head }
}

#[tokio::test]
async fn a_waiting_request_passes_the_filters_of_its_new_route() {
    let limited = "limit-connections=1 rewrite-target=/old";
    for (before, after, expected) in [
        ("", ("/", "web", BASIC), "HTTP/1.1 401"),
        ("", ("/app", "extra", BASIC), "HTTP/1.1 401"),
        ("", ("/app", "extra", "denylist-source-range=127.0.0.1"), "HTTP/1.1 403"),
        ("", ("/other", "extra", ""), "HTTP/1.1 404"),
        (limited, ("/app", "extra", "limit-connections=1"), "GET /app HTTP"),
    ] {
        let response = response(before, &[after]).await;
        assert!(response.starts_with(expected), "{after:?}: {response}");
    }
}
