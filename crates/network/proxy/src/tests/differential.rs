//! Sends generated requests straight to a backend and through the proxy, and compares what arrives in both directions.

use super::{Fixture, PATIENCE, Service, listener};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Incoming;
use hyper::{client, server};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use stdx::Rng;
use tokio::net::TcpStream;

const SEEDS: u64 = 60;
/// The largest number of generated headers in a message.
const HEADERS_MAX: u64 = 240;
/// The limit of this test's own clients and servers.
const HEADER_SLOTS: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Protocol {
    Http1,
    Http2,
}

/// The headers and the body of a generated request or response.
#[derive(Clone, Default)]
struct Message {
    headers: HeaderMap,
    pieces: Vec<Bytes>,
    has_length: bool,
}

#[derive(Clone, Default)]
struct Exchange {
    method: Method,
    target: String,
    request: Message,
    status: StatusCode,
    response: Message,
}

/// What arrived. `start` is the method and the target, or the status.
#[derive(Debug, PartialEq)]
struct Seen {
    start: String,
    headers: BTreeMap<String, Vec<Vec<u8>>>,
    body: Bytes,
}

/// The exchange in progress, and the request that the backend received for it.
type Script = Arc<Mutex<(Exchange, Option<Seen>)>>;

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

impl Message {
    fn generate(rng: &mut Rng) -> Message {
        let mut headers = HeaderMap::new();
        for _ in 0..pick(rng, &[0, 3, HEADERS_MAX]) {
            // Some names repeat.
            let name = HeaderName::try_from(format!("x-test-{}", rng.below(HEADERS_MAX))).unwrap();
            headers.append(name, pick(rng, &["", "a", "a, b", "\"quoted\"; q=1", "é"]).as_bytes().try_into().unwrap());
        }
        let mut pieces = Vec::new();
        for _ in 0..rng.below(4) {
            let repeats = pick(rng, &[1, 100, 10_000]);
            pieces.push(rng.suffix(7).repeat(repeats).into());
        }
        Message { headers, pieces, has_length: rng.chance(1, 2) }
    }

    fn body(&self) -> BoxBody<Bytes, Infallible> {
        if self.has_length {
            return Full::new(Bytes::from(self.pieces.concat())).boxed();
        }
        let frames: Vec<_> = self.pieces.iter().cloned().map(Frame::data).map(Ok).collect();
        StreamBody::new(futures::stream::iter(frames)).boxed()
    }
}

impl Exchange {
    fn generate(rng: &mut Rng) -> Exchange {
        let method = pick(rng, &["GET", "GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PROPFIND"]);
        let mut response = Message::generate(rng);
        if method == "HEAD" {
            (response.pieces, response.has_length) = (Vec::new(), true);
        }
        Exchange {
            method: method.parse().unwrap(),
            target: pick(rng, &["/", "/a//b/", "/a%2Fb;c=d", "/a/../b", "/?", "/a?b=%20&b=+&c[]={}|^"]).into(),
            request: Message::generate(rng),
            status: StatusCode::from_u16(pick(rng, &[200, 201, 302, 404, 418, 503])).unwrap(),
            response,
        }
    }
}

async fn seen(start: String, all: &HeaderMap, body: Incoming) -> Seen {
    let mut headers: BTreeMap<String, Vec<Vec<u8>>> = BTreeMap::new();
    for (name, value) in all.iter().filter(|(name, _)| name.as_str().starts_with("x-test-")) {
        headers.entry(name.to_string()).or_default().push(value.as_bytes().to_vec());
    }
    Seen { start, headers, body: body.collect().await.unwrap().to_bytes() }
}

async fn respond(
    request: Request<Incoming>,
    script: Script,
) -> Result<Response<BoxBody<Bytes, Infallible>>, Infallible> {
    let (head, body) = request.into_parts();
    let received = seen(format!("{} {}", head.method, head.uri.path_and_query().unwrap()), &head.headers, body).await;
    let (exchange, slot) = &mut *script.lock();
    *slot = Some(received);
    let mut response = Response::new(exchange.response.body());
    *response.status_mut() = exchange.status;
    *response.headers_mut() = exchange.response.headers.clone();
    Ok(response)
}

async fn backend(protocol: Protocol, script: Script) -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            let (stream, script) = (TokioIo::new(stream), script.clone());
            let service = hyper::service::service_fn(move |request| respond(request, script.clone()));
            if protocol == Protocol::Http2 {
                tokio::spawn(server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service));
            } else {
                let mut builder = server::conn::http1::Builder::new();
                tokio::spawn(builder.max_headers(HEADER_SLOTS).serve_connection(stream, service));
            }
        }
    });
    address
}

async fn send(protocol: Protocol, address: SocketAddr, exchange: &Exchange) -> Response<Incoming> {
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let stream = TokioIo::new(stream);
    let mut request = Request::builder().method(&exchange.method);
    *request.headers_mut().unwrap() = exchange.request.headers.clone();
    if protocol == Protocol::Http2 {
        let (mut sender, connection) = client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        let request = request.uri(format!("http://web.example{}", exchange.target));
        return sender.send_request(request.body(exchange.request.body()).unwrap()).await.unwrap();
    }
    let mut builder = client::conn::http1::Builder::new();
    let (mut sender, connection) = builder.max_headers(HEADER_SLOTS).handshake(stream).await.unwrap();
    tokio::spawn(connection);
    if !exchange.request.has_length {
        request = request.header("transfer-encoding", "chunked");
    }
    let request = request.uri(&exchange.target).header("host", "web.example");
    sender.send_request(request.body(exchange.request.body()).unwrap()).await.unwrap()
}

/// Returns the request as the backend received it, and the response as the client received it.
async fn observe(
    protocol: Protocol,
    address: SocketAddr,
    exchange: &Exchange,
    script: &Script,
) -> (Option<Seen>, Seen) {
    *script.lock() = (exchange.clone(), None);
    let response = tokio::time::timeout(PATIENCE, send(protocol, address, exchange)).await.unwrap();
    let (head, body) = response.into_parts();
    let response = seen(head.status.to_string(), &head.headers, body).await;
    (script.lock().1.take(), response)
}

#[tokio::test]
async fn the_proxy_changes_neither_requests_nor_responses() {
    for (inner, app_protocol) in [(Protocol::Http1, None), (Protocol::Http2, Some("kubernetes.io/h2c"))] {
        let script = Script::default();
        let address = backend(inner, script.clone()).await;
        let proxy = Fixture::of(&[Service { path: "/", app_protocol, backends: &[address] }], PATIENCE.as_secs()).await;
        for seed in 0..SEEDS {
            let exchange = Exchange::generate(&mut Rng::new(seed));
            let direct = observe(inner, address, &exchange, &script).await;
            assert_eq!(direct.0.as_ref().unwrap().body.len(), exchange.request.pieces.concat().len(), "seed {seed}");
            for outer in [Protocol::Http1, Protocol::Http2] {
                let proxied = observe(outer, proxy.address, &exchange, &script).await;
                assert_eq!(proxied, direct, "seed {seed}, {outer:?} to {inner:?}");
            }
        }
    }
}
