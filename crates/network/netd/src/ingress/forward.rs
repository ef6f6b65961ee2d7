//! Routes one request, and sends it to an endpoint of its Service.

use super::body::Body;
use super::connection::Client;
use super::pool::{Lease, Sender};
use super::{Door, filters, headers};
use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use netplan::routes::{Scheme, Upstream};
use std::borrow::Cow;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Endpoints that are tried for one request.
const ATTEMPTS_MAX: usize = 3;
/// How often a waiting request looks for an endpoint.
const WAIT_STEP_MS: u32 = 50;

/// A response of the proxy itself.
type Failure = (StatusCode, &'static str);

const BAD_HOST: Failure = (StatusCode::BAD_REQUEST, "the request must have exactly one valid Host header\n");
const NO_ROUTE: Failure = (StatusCode::NOT_FOUND, "no Ingress rule matches this host and path\n");
const BAD_RULE: Failure = (StatusCode::INTERNAL_SERVER_ERROR, "the HTTPRoute rule has no valid backend or filter\n");
const NO_TUNNELS: Failure = (StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported\n");
const NO_ENDPOINTS: Failure = (StatusCode::SERVICE_UNAVAILABLE, "the Service has no ready endpoints\n");
const CLOSED: Failure =
    (StatusCode::SERVICE_UNAVAILABLE, "the Ingress has an access restriction that is not supported\n");
const BACKEND_FAILED: Failure = (StatusCode::BAD_GATEWAY, "the connection to the backend failed\n");
const TIMED_OUT: Failure = (StatusCode::GATEWAY_TIMEOUT, "the backend did not respond in time\n");

pub(super) async fn handle(request: Request<Incoming>, client: &Arc<Client>) -> Response<Body> {
    client.progress();
    let mut pending = None;
    let response = forward(request, client, &mut pending).await.unwrap_or_else(|(status, text)| {
        let mut response = Response::new(Body::fixed(text));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        response
    });
    pending.iter_mut().for_each(|pending| pending.status = Some(response.status().as_u16()));
    response
}

/// The authority that the client asked for. An absolute request target takes precedence (RFC 9112, section 3.2.2).
fn authority(request: &Request<Incoming>) -> Option<HeaderValue> {
    let mut hosts = request.headers().get_all(HOST).iter();
    match (request.uri().authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) => None,
        (Some(authority), ..) => HeaderValue::from_str(authority.as_str()).ok(),
        (None, Some(host), _) => Some(host.clone()),
        (None, None, _) => (request.version() == Version::HTTP_10).then(|| HeaderValue::from_static("")),
    }
}

/// The host of an authority in lower case, without the port and a final dot.
fn host_name(authority: &HeaderValue) -> Option<Cow<'_, str>> {
    let text = authority.to_str().ok().filter(|text| !text.starts_with('.') && !text.contains(['@', '/', ' ']))?;
    let host = text.rsplit_once(':').filter(|(_, port)| !port.contains(']')).map_or(text, |(host, _)| host);
    let host = host.trim_end_matches('.');
    Some(if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        host.to_ascii_lowercase().into()
    } else {
        host.into()
    })
}

async fn forward<'a>(
    mut request: Request<Incoming>,
    client: &'a Arc<Client>,
    pending: &mut Option<super::counts::Pending<'a>>,
) -> Result<Response<Body>, Failure> {
    if request.method() == Method::CONNECT {
        return Err(NO_TUNNELS);
    }
    let authority = authority(&request).ok_or(BAD_HOST)?;
    let host = host_name(&authority).ok_or(BAD_HOST)?;
    let find = |path: &str| {
        client
            .shared
            .routes
            .read()
            .find(&host, path)
            .filter(|_| Door::INGRESS.contains(&client.door))
            .cloned()
            .ok_or(NO_ROUTE)
    };
    let rule = filters::find(&client.shared.routes.read(), client.door, &host, &request);
    let mut upstream = match &rule {
        Some(rule) if let Some(to) = &rule.filters.request_redirect => {
            return filters::redirect(rule, to, client.door, &host, request.uri()).ok_or(BAD_RULE);
        }
        Some(rule) => rule.backend(filters::draw()).cloned().ok_or(BAD_RULE)?,
        None => find(request.uri().path())?,
    };
    *pending = Some(client.shared.counts.receive(&upstream.origin));
    let (in_progress, mut waited_ms) = (client.begin(upstream.timeout_seconds), 0);
    while upstream.targets.is_empty() {
        if !upstream.waits || waited_ms >= upstream.timeout_seconds * 1_000 {
            return Err(if upstream.is_closed { CLOSED } else { NO_ENDPOINTS });
        }
        tokio::time::sleep(Duration::from_millis(WAIT_STEP_MS.into())).await;
        client.progress();
        (upstream, waited_ms) = (find(request.uri().path())?, waited_ms + WAIT_STEP_MS);
    }
    let is_http2 = request.version() == Version::HTTP_2;
    let is_websocket = !is_http2 && headers::asks_for_websocket(request.headers());
    let upgrade = is_websocket.then(|| hyper::upgrade::on(&mut request));
    let is_grpc = |ty: &HeaderValue| ty == "application/grpc" || ty.as_bytes().starts_with(b"application/grpc+");
    let scheme = match upstream.scheme {
        Scheme::Http if is_http2 && request.headers().get(CONTENT_TYPE).is_some_and(is_grpc) => Scheme::H2c,
        Scheme::H2c if is_websocket => Scheme::Http,
        scheme => scheme,
    };
    let (mut head, incoming) = request.into_parts();
    let mut rewritten_host = None;
    if let Some((rule, to)) = rule.as_ref().map(|rule| (rule, &rule.filters.url_rewrite)) {
        head.uri = filters::target(rule, to, &head.uri).parse().map_err(|_| BAD_RULE)?;
        rewritten_host = to.hostname.as_ref().and_then(|host| HeaderValue::try_from(host).ok());
    }
    head.uri = target_uri(head.uri, rewritten_host.as_ref().unwrap_or(&authority), scheme).ok_or(BAD_HOST)?;
    head.version = if scheme == Scheme::H2c { Version::HTTP_2 } else { Version::HTTP_11 };
    headers::prepare(&mut head.headers, authority, client, is_websocket, is_http2);
    if let Some(host) = rewritten_host {
        head.headers.insert(HOST, host);
    }
    rule.iter().for_each(|rule| filters::change_headers(&rule.filters.request_header_modifier, &mut head.headers));
    if scheme == Scheme::H2c {
        head.headers.remove(HOST);
    }
    let moved = (!incoming.is_end_stream()).then(Arc::<AtomicBool>::default);
    let body = match &moved {
        Some(moved) => Body::request(incoming, client.begin(upstream.timeout_seconds), moved.clone()),
        None => Body::default(),
    };
    let mut sent = std::pin::pin!(send(Request::from_parts(head, body), &upstream, scheme, client));
    // The timeout counts from the last piece of the request's body.
    let (response, lease) = loop {
        let limit =
            upstream.deadline_ms.map_or(Duration::from_secs(upstream.timeout_seconds.into()), Duration::from_millis);
        match tokio::time::timeout(limit, &mut sent).await {
            Ok(result) => break result?,
            Err(_) if upstream.deadline_ms.is_some() => return Err(TIMED_OUT),
            Err(_) if moved.as_ref().is_some_and(|moved| moved.swap(false, Ordering::Relaxed)) => {}
            Err(_) => return Err(TIMED_OUT),
        }
    };
    client.progress();
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(tunnel(response, upgrade.ok_or(BACKEND_FAILED)?, client.clone()));
    }
    let (mut head, incoming) = response.into_parts();
    headers::remove_hop_by_hop(&mut head.headers);
    rule.iter().for_each(|rule| filters::change_headers(&rule.filters.response_header_modifier, &mut head.headers));
    head.version = Version::HTTP_11;
    Ok(Response::from_parts(head, Body::response(incoming, in_progress, lease)))
}

/// HTTP/1.1 sends the path alone, and HTTP/2 also the scheme and authority.
fn target_uri(uri: Uri, authority: &HeaderValue, scheme: Scheme) -> Option<Uri> {
    if scheme != Scheme::H2c && uri.authority().is_none() {
        return Some(uri);
    }
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    match scheme {
        Scheme::H2c => Uri::builder().scheme("http").authority(authority.as_bytes()).path_and_query(path).build().ok(),
        Scheme::Http | Scheme::Https => path.parse().ok(),
    }
}

/// Sends the request. Another endpoint is tried if the request was not sent, or if it is idempotent and has no body.
async fn send(
    mut request: Request<Body>,
    upstream: &Upstream,
    scheme: Scheme,
    client: &Client,
) -> Result<(Response<Incoming>, Option<Lease>), Failure> {
    let first = match upstream.sticky {
        true => sticky_choice(upstream, client),
        false => client.pool.next_turn(),
    };
    for attempt in 0..ATTEMPTS_MAX {
        let target = (upstream.targets[first.wrapping_add(attempt) % upstream.targets.len()], scheme);
        let pooled = if attempt == 0 { client.pool.reuse(target) } else { None };
        let sender = match pooled {
            Some(sender) => sender,
            None => match Box::pin(client.pool.connect(target)).await {
                Ok(sender) => sender,
                Err(error) => {
                    tracing::debug!(backend = %target.0, %error, "cannot connect to a backend");
                    continue;
                }
            },
        };
        let copy = (request.method().is_idempotent() && request.body().is_end_stream()).then(|| without_body(&request));
        let (result, lease) = match sender {
            Sender::Http1(mut lease) => (lease.sender.try_send_request(request).await, Some(lease)),
            Sender::Http2(mut sender) => (sender.try_send_request(request).await, None),
        };
        match result {
            Ok(response) => return Ok((response, lease)),
            Err(mut error) => {
                tracing::debug!(backend = %target.0, error = %error.error(), "a request to a backend failed");
                request = error.take_message().or(copy).ok_or(BACKEND_FAILED)?;
            }
        }
    }
    Err(BACKEND_FAILED)
}

/// Rendezvous hashing: a client keeps its endpoint while other endpoints come and go, on every worker.
fn sticky_choice(upstream: &Upstream, client: &Client) -> usize {
    let weight = |at: &usize| {
        let mut hasher = DefaultHasher::new();
        (client.address, upstream.targets[*at]).hash(&mut hasher);
        hasher.finish()
    };
    (0..upstream.targets.len()).max_by_key(weight).unwrap_or(0)
}

fn without_body(request: &Request<Body>) -> Request<Body> {
    let mut copy = Request::new(Body::default());
    (*copy.method_mut(), *copy.uri_mut()) = (request.method().clone(), request.uri().clone());
    (*copy.version_mut(), *copy.headers_mut()) = (request.version(), request.headers().clone());
    copy
}

/// Joins the two connections of a WebSocket. It has no idle limit, and counts as a client connection.
fn tunnel(mut response: Response<Incoming>, downstream: OnUpgrade, client: Arc<Client>) -> Response<Body> {
    let upstream = hyper::upgrade::on(&mut response);
    tokio::spawn(async move {
        if let Ok((downstream, upstream)) = tokio::try_join!(downstream, upstream) {
            drop(tokio::io::copy_bidirectional(&mut TokioIo::new(downstream), &mut TokioIo::new(upstream)).await);
        }
        drop(client);
    });
    response.map(|_| Body::default())
}
