//! How requests are spread over the endpoints of Services.

use super::{Fixture, GET, PATIENCE, Service, listener, read_head};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// A backend that names itself in a header. It never completes the response to `/slow`.
async fn pod(name: &'static str) -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let length = u8::from(read_head(&mut stream).await.starts_with("GET /slow"));
            let head =
                format!("HTTP/1.1 200 OK\r\nConnection: close\r\nPod: {name}\r\nContent-Length: {length}\r\n\r\n");
            stream.write_all(head.as_bytes()).await.unwrap();
            open.push(stream);
        }
    });
    address
}

/// Returns the name of the pod that responded, and the connection.
async fn get(fixture: &Fixture, path: &str) -> (String, TcpStream) {
    let mut stream = fixture.open(&GET.replacen('/', path, 1)).await;
    let head = read_head(&mut stream).await;
    (head.lines().find_map(|line| line.strip_prefix("pod: ")).expect(&head).into(), stream)
}

#[tokio::test]
async fn alternating_between_two_services_reaches_every_pod() {
    let page = Service { path: "/", app_protocol: None, backends: &[pod("page-1").await, pod("page-2").await] };
    let api = Service { path: "/api", app_protocol: None, backends: &[pod("api-1").await, pod("api-2").await] };
    let fixture = Fixture::of(&[page, api], PATIENCE.as_secs()).await;
    let mut shares: BTreeMap<String, u32> = BTreeMap::new();
    // An uneven pattern would hide a counter that the Services share.
    for path in ["/", "/api"].repeat(40) {
        *shares.entry(get(&fixture, path).await.0).or_default() += 1;
    }
    assert_eq!(shares.values().collect::<Vec<_>>(), [&20; 4], "{shares:?}");
}

#[tokio::test]
async fn a_pod_with_a_response_in_progress_is_passed_over() {
    let web = Service { path: "/", app_protocol: None, backends: &[pod("one").await, pod("two").await] };
    let fixture = Fixture::of(&[web], PATIENCE.as_secs()).await;
    let (busy, _open) = get(&fixture, "/slow").await;
    for _ in 0..6 {
        assert_ne!(get(&fixture, "/").await.0, busy);
    }
}
