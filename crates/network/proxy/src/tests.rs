//! The proxy on loopback, in front of local backends.

mod annotations;
mod balancing;
mod differential;
mod endpoint_annotations;
mod features;
mod headers;
mod steering;
mod tls_annotations;
mod waiting;

use super::*;
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper_util::rt::{TokioExecutor, TokioIo};
use netplan::{Cluster, Dirty};
use serde_json::json;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PATIENCE: Duration = Duration::from_secs(20);

struct Fixture {
    address: SocketAddr,
    _running: (Task, Proxy),
}

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Reads up to the end of an HTTP head, or of the stream.
async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let Ok(byte) = tokio::time::timeout(PATIENCE, stream.read_u8()).await.unwrap() else { break };
        head.push(byte);
    }
    String::from_utf8(head).unwrap()
}

/// A backend that responds with the head of each request. It accepts an upgrade and then echoes.
async fn echo() -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let head = read_head(&mut stream).await;
            if let Some(upgrade) = head.lines().find(|line| line.starts_with("upgrade:")) {
                let response = format!("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\n{upgrade}\r\n\r\n");
                stream.write_all(response.as_bytes()).await.unwrap();
                let (mut reader, mut writer) = stream.split();
                drop(tokio::io::copy(&mut reader, &mut writer).await);
            } else {
                let response =
                    format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{head}", head.len());
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        }
    });
    address
}

/// A Service that `web.example/PATH` is routed to.
struct Service<'a> {
    path: &'a str,
    app_protocol: Option<&'a str>,
    backends: &'a [SocketAddr],
}

impl Fixture {
    /// Routes `web.example` to the backends, with a timeout of one second.
    async fn new(backends: &[SocketAddr]) -> Fixture {
        Fixture::of(&[Service { path: "/", app_protocol: None, backends }], 1).await
    }

    async fn of(services: &[Service<'_>], timeout_seconds: u64) -> Fixture {
        let mut cluster = Cluster::default();
        let mut set = |key: &str, entry: serde_json::Value| {
            cluster.set(key, Some(entry.to_string().as_bytes()), &mut Dirty::default()).unwrap();
        };
        let mut paths = Vec::new();
        for (number, service) in services.iter().enumerate() {
            let name = format!("web-{number}");
            set(&format!("service/shop/{name}"), json!({"ports": [{"port": 80, "appProtocol": service.app_protocol}]}));
            paths.push(json!({"host": "web.example", "path": service.path, "backend": {"service": name, "port": 80}}));
            for backend in service.backends {
                let endpoint = json!({"address": backend.ip(), "ready": true, "serving": true, "terminating": false});
                let slice = json!({"service": name, "ports": [{"port": backend.port()}], "endpoints": [endpoint]});
                set(&format!("endpointslice/shop/{}", backend.port()), slice);
            }
        }
        set("ingress/shop/web", json!({"timeout_seconds": timeout_seconds, "paths": paths}));
        let (mut proxy, (listener, address)) = (Proxy::new(Ports::default()), listener().await);
        assert!(proxy.set_routes(Arc::new(Routes::of(&cluster))).is_empty());
        Fixture { address, _running: (proxy.serve(listener, 80).unwrap(), proxy) }
    }

    async fn open(&self, request: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        // The proxy may close the connection before a request that it rejects is complete.
        drop(stream.write_all(request.as_bytes()).await);
        stream
    }

    async fn status(&self, request: &str) -> String {
        read_head(&mut self.open(request).await).await.split(' ').nth(1).unwrap_or("closed").into()
    }
}

const GET: &str = "GET / HTTP/1.1\r\nHost: web.example\r\n\r\n";

#[tokio::test]
async fn the_backend_learns_the_client_from_the_proxy_alone() {
    let fixture = Fixture::new(&[echo().await]).await;
    let request = "GET /a?b=%20 HTTP/1.1\r\nHost: WEB.example:80\r\nX-Forwarded-For: 192.0.2.66\r\nConnection: x-hop\r\nX-Hop: 1\r\nX-Kept: 1\r\n\r\n";
    let mut stream = fixture.open(request).await;
    let head = read_head(&mut stream).await;
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("\nserver: balsa\r"), "{head}");
    let seen = read_head(&mut stream).await;
    for part in [
        "GET /a?b=%20 HTTP/1.1\r\n",
        "\nhost: WEB.example:80\r",
        "x-forwarded-for: 127.0.0.1\r",
        "x-forwarded-proto: http\r",
        "x-kept: 1",
    ] {
        assert!(seen.contains(part), "{part} is not in {seen}");
    }
    assert!(!seen.contains("192.0.2.66") && !seen.contains("x-hop"), "{seen}");
}

#[tokio::test]
async fn each_failure_has_its_status() {
    let (closed, (_silent, silent)) = (listener().await.1, listener().await);
    assert_eq!(Fixture::new(&[]).await.status(GET).await, "503");
    assert_eq!(Fixture::new(&[closed]).await.status(GET).await, "502");
    assert_eq!(Fixture::new(&[silent]).await.status(GET).await, "504");
    assert_eq!(Fixture::new(&[closed]).await.status(&GET.replace("web.", "other.")).await, "404");
}

#[tokio::test]
async fn a_request_passes_over_an_endpoint_that_refuses_connections() {
    let working = echo().await;
    let closed = listener().await.1;
    let fixture = Fixture::new(&[working, closed]).await;
    for _ in 0..8 {
        assert_eq!(fixture.status("POST / HTTP/1.1\r\nHost: web.example\r\nContent-Length: 0\r\n\r\n").await, "200");
    }
}

#[tokio::test]
async fn malformed_and_silent_clients_do_not_affect_others() {
    let fixture = Fixture::new(&[echo().await]).await;
    let _silent = [fixture.open("").await, fixture.open("GET / HTTP/1.1\r\nHo").await];
    let cases = [
        ("\u{1}\u{2} nonsense\r\n\r\n", "400"),
        ("GET / HTTP/1.1\r\n\r\n", "400"),
        ("GET / HTTP/1.1\r\nHost: web.example\r\nHost: other.example\r\n\r\n", "400"),
        ("POST / HTTP/1.1\r\nHost: web.example\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", "400"),
        ("CONNECT web.example:80 HTTP/1.1\r\nHost: web.example\r\n\r\n", "405"),
        ("POST / HTTP/1.1\r\nHost: web.example\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", "501"),
        (GET, "200"),
        ("GET /?q=\"a\" HTTP/1.1\r\nHost: web.example\r\n\r\n", "200"),
    ];
    for (request, status) in cases {
        assert_eq!(fixture.status(request).await, status, "{request:?}");
    }
    let with_headers = |count| GET.replace("Host", &format!("{}Host", "X-Many: 1\r\n".repeat(count)));
    assert_eq!(fixture.status(&with_headers(connection::HEADERS_MAX - 1)).await, "200");
    assert_eq!(fixture.status(&with_headers(connection::HEADERS_MAX)).await, "431");
    let unfinished = format!("GET / HTTP/1.1\r\nX-Long: {}", "a".repeat(connection::HEAD_BYTES_MAX));
    assert_eq!(fixture.status(&unfinished[..connection::HEAD_BYTES_MAX]).await, "431");
}

#[tokio::test]
async fn a_websocket_outlives_the_request_timeout() {
    let fixture = Fixture::new(&[echo().await]).await;
    let mut stream =
        fixture.open("GET / HTTP/1.1\r\nHost: web.example\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n").await;
    assert!(read_head(&mut stream).await.starts_with("HTTP/1.1 101"));
    tokio::time::sleep(Duration::from_secs(5)).await;
    stream.write_all(b"ping\r\n\r\n").await.unwrap();
    assert_eq!(read_head(&mut stream).await, "ping\r\n\r\n");
}

#[tokio::test]
async fn an_upgrade_is_passed_on_unless_it_would_bypass_the_routes() {
    let fixture = Fixture::new(&[echo().await]).await;
    let request = |protocol| GET.replace("Host", &format!("Connection: Upgrade\r\nUpgrade: {protocol}\r\nHost"));
    for protocol in ["SPDY/3.1", "tcp", "tailscale-control-protocol"] {
        let mut stream = fixture.open(&request(protocol)).await;
        let head = read_head(&mut stream).await;
        assert!(head.starts_with("HTTP/1.1 101") && head.contains(&format!("upgrade: {protocol}\r")), "{head}");
        stream.write_all(b"ping\r\n\r\n").await.unwrap();
        assert_eq!(read_head(&mut stream).await, "ping\r\n\r\n");
    }
    for protocol in ["h2c", "H2C", "websocket, h2c", "websocket h2c", "HTTP/2.0", "TLS/1.2", ""] {
        assert_eq!(fixture.status(&request(protocol)).await, "200", "{protocol}");
    }
}

#[tokio::test]
async fn grpc_reaches_the_backend_over_http2_with_its_trailers() {
    let (backend, address) = listener().await;
    tokio::spawn(async move {
        let service = hyper::service::service_fn(|request: Request<hyper::body::Incoming>| async {
            assert_eq!(request.headers()["te"], "trailers");
            let data = request.into_body().collect().await.unwrap().to_bytes();
            let trailers = HeaderMap::from_iter([("grpc-status".try_into().unwrap(), 0.into())]);
            let frames = [Frame::data(data), Frame::trailers(trailers)].map(Ok::<_, Infallible>);
            Ok::<_, Infallible>(Response::new(StreamBody::new(futures::stream::iter(frames))))
        });
        let stream = TokioIo::new(backend.accept().await.unwrap().0);
        hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await
    });
    let fixture = Fixture::new(&[address]).await;
    let stream = TokioIo::new(fixture.open("").await);
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let request = Request::post("http://web.example/Echo/Say")
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let response = sender.send_request(request.body(Full::new(Bytes::from("hello"))).unwrap()).await.unwrap();
    let body = response.into_body().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
    assert_eq!(body.to_bytes(), "hello");
}

#[tokio::test]
async fn a_namespace_with_its_share_of_connections_gets_no_more() {
    let fixture = Fixture::new(&[echo().await]).await;
    let slots = &fixture._running.1.shared.shares.connections;
    let take_all = |namespace: &str| Vec::from_iter(std::iter::from_fn(|| slots.try_take(namespace.into())));
    let of_another = take_all("hostile");
    assert_eq!((of_another.len(), fixture.status(GET).await.as_str()), (8_192, "200"));
    drop(of_another);
    let own = [take_all("shop"), take_all("hostile")];
    assert_eq!(fixture.status(GET).await, "503");
    drop(own);
}
