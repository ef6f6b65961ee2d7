//! Routes one request, passes it through its filters, and forwards it.

use super::body::{Body, Upload};
use super::call::{BAD_RULE, Call, Failure, Stop, TOO_LARGE};
use super::connection::Client;
use super::lookup::{self, BAD_HOST, NO_ROUTE};
use super::send::{self, BACKEND_FAILED, NO_ENDPOINTS, Preference, Sent};
use super::{access_log, choice, filters, headers};
use http::header::{CONTENT_TYPE, EXPECT, ORIGIN, SERVER, SET_COOKIE};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use netplan::entry::{self, Entry};
use netplan::gateway::Retry;
use netplan::routes::{Scheme, Upstream};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::Semaphore;

/// How often a waiting request looks for an endpoint.
const WAIT_STEP_MS: u32 = 20;
/// A request with a larger body, or one of unknown size, is not retried.
const RETRY_BYTES_MAX: u64 = 64 << 10;
const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);
/// Further copies are dropped while this many are in progress.
static MIRRORS: Semaphore = Semaphore::const_new(1_024);

const NO_TUNNELS: Failure = (StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported\n");
const OTHER_CODING: Failure = (StatusCode::NOT_IMPLEMENTED, "only the transfer coding chunked is supported\n");
const BAD_BODY: Failure = (StatusCode::BAD_REQUEST, "the body of the request is incomplete\n");
const TIMED_OUT: Failure = (StatusCode::GATEWAY_TIMEOUT, "the backend did not respond in time\n");

pub(super) async fn handle(request: Request<Incoming>, client: &Arc<Client>) -> Response<Body> {
    client.progress();
    stdx::contain::panic_if_planted(stdx::contain::Unit::Connection, request.uri().path());
    let mut line = None;
    let mut response = route(request, client, &mut line).await.unwrap_or_else(|failure| *Stop::from(failure).0);
    response.headers_mut().entry(SERVER).or_insert(HeaderValue::from_static("balsa"));
    if let Some(line) = line {
        client.shared.access_log.write(line, &response);
    }
    response
}

/// Finds the route again until its Service has an endpoint, or the timeout has passed.
async fn wait_for_endpoints(
    mut entry: Arc<Entry>,
    client: &Client,
    host: &str,
    path: &str,
) -> Result<Arc<Entry>, Failure> {
    let mut waited_ms = 0;
    while let Some(upstream) =
        entry.backend(0).filter(|one| one.waits && one.targets.is_empty() && one.outside.is_none())
    {
        if waited_ms >= upstream.timeout_seconds * 1_000 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(WAIT_STEP_MS.into())).await;
        client.progress();
        waited_ms += WAIT_STEP_MS;
        entry = client.shared.routes.read().find_ingress(&entry::Incoming::get(host, path)).cloned().ok_or(NO_ROUTE)?;
    }
    Ok(entry)
}

async fn route(
    mut request: Request<Incoming>,
    client: &Arc<Client>,
    line: &mut Option<Box<access_log::Line>>,
) -> Result<Response<Body>, Failure> {
    if request.method() == Method::CONNECT {
        return Err(NO_TUNNELS);
    }
    if headers::has_other_coding(request.headers()) {
        return Err(OTHER_CODING);
    }
    let is_http2 = request.version() == Version::HTTP_2;
    let protocol = if is_http2 { None } else { headers::upgrade(request.headers()) };
    let upgrade = protocol.is_some().then(|| hyper::upgrade::on(&mut request));
    let (mut head, incoming) = request.into_parts();
    let authority = lookup::authority(&head).ok_or(BAD_HOST)?;
    let host = lookup::host_name(&authority).ok_or(BAD_HOST)?;
    let (behind_proxy, logs_by_default) = {
        let routes = client.shared.routes.read();
        if let Some(response) = routes.challenge(client.door.port, &host, head.uri.path()) {
            return Ok(Response::new(Body::fixed(response.to_string())));
        }
        let settings = &routes.settings;
        let behind_proxy =
            settings.trusts(client.address).then(|| headers::client_address(&head.headers, client.address, settings));
        (behind_proxy, settings.access_log)
    };
    let found = lookup::find(client, &host, &head).await;
    if found.as_ref().ok().and_then(|entry| entry.access_log).unwrap_or(logs_by_default) {
        *line =
            Some(access_log::Line::new(&head, &host, behind_proxy.unwrap_or(client.address), found.as_deref().ok()));
    }
    let entry = found?;
    // First, so that the client's `Connection` header cannot remove what a filter adds.
    headers::prepare(&mut head.headers, authority.clone(), (client, behind_proxy), protocol, is_http2);
    let origin = if entry.filters.is_empty() && entry.shares.iter().all(|share| share.filters.is_empty()) {
        None
    } else {
        head.headers.get(ORIGIN).cloned()
    };
    let mut call = Call {
        client,
        host: &host,
        uri: head.uri.clone(),
        address: behind_proxy.unwrap_or(client.address),
        is_https: client.door.is_tls
            || (behind_proxy.is_some() && head.headers.get(headers::PROTO).is_some_and(|proto| proto == "https")),
        head,
        body_bytes_max: u64::MAX,
        groups: Vec::new(),
        mirrors: Vec::new(),
        cookies: Vec::new(),
        permit: None,
    };
    let (mut incoming, expects) = (Some(incoming), call.head.headers.contains_key(EXPECT));
    let forwarded = forward(&entry, &mut call, (&mut incoming, upgrade), origin.as_ref()).await;
    let mut response = forwarded.unwrap_or_else(|stop| *stop.0);
    // Some clients drop a response if their upload is cut off.
    if !expects && let Some(unread) = incoming {
        send::discard(unread);
    }
    filters::apply_to_response(&entry.filters, origin.as_ref(), response.headers_mut());
    for cookie in call.cookies {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    response.body_mut().permit = call.permit;
    Ok(response)
}

async fn forward(
    entry: &Arc<Entry>,
    call: &mut Call<'_>,
    (incoming, upgrade): (&mut Option<Incoming>, Option<OnUpgrade>),
    origin: Option<&HeaderValue>,
) -> Result<Response<Body>, Stop> {
    filters::apply(&entry.filters, entry, call).await?;
    let explicit = choice::explicit(entry, call).await?;
    let (share, preference) = choice::choose(entry, explicit, call).ok_or(BAD_RULE)?;
    let exchanged = async {
        filters::apply(&share.filters, entry, call).await?;
        let mut upstream = choice::side(share.upstream.as_ref().ok_or(BAD_RULE)?.as_arc(), preference).clone();
        let client = call.client;
        let mut pending = client.shared.counts.receive(&upstream.origin);
        let result = async {
            if upstream.waits && upstream.targets.is_empty() {
                let _in_progress = client.begin(upstream.timeout_seconds);
                crate::awaited::announce(&upstream.origin);
                let found = Box::pin(wait_for_endpoints(entry.clone(), client, call.host, call.uri.path())).await?;
                upstream = found.backend(0).cloned().ok_or(NO_ENDPOINTS)?;
            }
            exchange(entry, (&upstream, preference), call, (incoming, upgrade)).await
        };
        let result = result.await;
        pending.status = Some(result.as_ref().map_or_else(|(status, _)| *status, Response::status).as_u16());
        Ok::<_, Stop>(result?)
    };
    let mut response = exchanged.await.unwrap_or_else(|stop| *stop.0);
    filters::apply_to_response(&share.filters, origin, response.headers_mut());
    Ok(response)
}

async fn exchange(
    entry: &Entry,
    (upstream, preference): (&Upstream, Preference),
    call: &mut Call<'_>,
    (incoming, upgrade): (&mut Option<Incoming>, Option<OnUpgrade>),
) -> Result<Response<Body>, Failure> {
    let (client, head) = (call.client, &mut call.head);
    let in_progress = client.begin(upstream.timeout_seconds);
    let is_grpc = |ty: &HeaderValue| ty == "application/grpc" || ty.as_bytes().starts_with(b"application/grpc+");
    let carries_grpc = head.version == Version::HTTP_2 && head.headers.get(CONTENT_TYPE).is_some_and(is_grpc);
    let scheme =
        Scheme::new(upgrade.is_none() && (carries_grpc || upstream.scheme.is_http2()), upstream.scheme.is_tls());
    let (mut body, mut upload) = (Body::default(), None);
    if let Some(incoming) = incoming.take().filter(|incoming| !incoming.is_end_stream()) {
        let state: &Arc<Upload> = upload.insert(Arc::default());
        body = Body::request(incoming, client.begin(upstream.timeout_seconds), state.clone(), call.body_bytes_max);
        if entry.retry.is_some() && body.size_hint().exact().is_some_and(|size| size <= RETRY_BYTES_MAX) {
            body = Body::fixed(Box::pin(body.collect()).await.map_err(|_| BAD_BODY)?.to_bytes());
        }
    }
    let mut request = Request::new(body);
    (*request.method_mut(), *request.uri_mut()) = (head.method.clone(), std::mem::take(&mut head.uri));
    *request.headers_mut() = std::mem::take(&mut head.headers);
    if upgrade.is_some() {
        call.mirrors.clear();
    }
    for mirror in call.mirrors.drain(..) {
        let body = request.body_mut().copy();
        send_copy(send::with_body(&request, body), mirror, client.clone());
    }
    let attempt = Attempt { upstream, scheme, preference, client, upload: upload.as_deref() };
    let sent = match &entry.retry {
        Some(retry) => Box::pin(attempt.with_retries(request, retry)).await?,
        None => attempt.once(request).await?,
    };
    client.progress();
    if sent.response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(tunnel(sent.response, upgrade.ok_or(BACKEND_FAILED)?, client.clone()));
    }
    if headers::has_other_coding(sent.response.headers()) {
        return Err((StatusCode::BAD_GATEWAY, OTHER_CODING.1));
    }
    let (target, mut response) = (sent.target, sent.into_response(Some(in_progress)));
    headers::remove_hop_by_hop(response.headers_mut());
    if preference != Preference::Endpoint(target) {
        choice::remember(entry, target, call.is_https, response.headers_mut());
    }
    *response.version_mut() = Version::HTTP_11;
    Ok(response)
}

/// Sends a mirrored request, and ignores the result.
fn send_copy(request: Request<Body>, upstream: Arc<Upstream>, client: Arc<Client>) {
    let Ok(permit) = MIRRORS.try_acquire() else { return };
    listeners::boundary::spawn(tokio::time::timeout(MIRROR_TIMEOUT, async move {
        let _permit = permit;
        if let Ok(sent) = send::send(request, &upstream, upstream.scheme, Preference::LeastLoad, &client).await {
            send::discard(sent.into_response(None).into_body());
        }
    }));
}

struct Attempt<'a> {
    upstream: &'a Upstream,
    scheme: Scheme,
    preference: Preference,
    client: &'a Client,
    upload: Option<&'a Upload>,
}

impl Attempt<'_> {
    /// Without a deadline, the timeout counts from the last piece of the request's body.
    async fn once(&self, request: Request<Body>) -> Result<Sent, Failure> {
        let upstream = self.upstream;
        let mut sent = std::pin::pin!(send::send(request, upstream, self.scheme, self.preference, self.client));
        let limit =
            upstream.deadline_ms.map_or(Duration::from_secs(upstream.timeout_seconds.into()), Duration::from_millis);
        loop {
            match tokio::time::timeout(limit, &mut sent).await {
                Ok(Err(_)) if self.upload.is_some_and(|upload| upload.is_too_large.load(Relaxed)) => {
                    return Err(TOO_LARGE);
                }
                Ok(result) => return result,
                Err(_) if upstream.deadline_ms.is_some() => return Err(TIMED_OUT),
                Err(_) if self.upload.is_some_and(|upload| upload.moved.swap(false, Relaxed)) => {}
                Err(_) => return Err(TIMED_OUT),
            }
        }
    }

    async fn with_retries(&self, request: Request<Body>, retry: &Retry) -> Result<Sent, Failure> {
        let attempts = async {
            for _ in 0..retry.attempts {
                let Some(body) = request.body().try_clone() else { break };
                match self.once(send::with_body(&request, body)).await {
                    Ok(sent) if !retry.codes.contains(&sent.response.status().as_u16()) => return Ok(sent),
                    Ok(sent) => send::discard(sent.into_response(None).into_body()),
                    Err(_) => {}
                }
                self.client.progress();
                tokio::time::sleep(Duration::from_millis(retry.backoff_ms)).await;
                self.client.progress();
            }
            self.once(request).await
        };
        match retry.total_ms {
            Some(ms) => tokio::time::timeout(Duration::from_millis(ms), attempts).await.map_err(|_| TIMED_OUT)?,
            None => attempts.await,
        }
    }
}

/// Joins the two connections of an upgrade. It has no idle limit, and counts as a client connection.
fn tunnel(mut response: Response<Incoming>, downstream: OnUpgrade, client: Arc<Client>) -> Response<Body> {
    let upstream = hyper::upgrade::on(&mut response);
    listeners::boundary::spawn(async move {
        if let Ok((downstream, upstream)) = tokio::try_join!(downstream, upstream) {
            drop(tokio::io::copy_bidirectional(&mut TokioIo::new(downstream), &mut TokioIo::new(upstream)).await);
        }
        drop(client);
    });
    response.map(|_| Body::default())
}
