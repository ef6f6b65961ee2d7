//! Routes one request, passes it through its filters, and forwards it.

use super::body::Body;
use super::call::{BAD_RULE, Call, Failure, Stop};
use super::connection::Client;
use super::counts::Pending;
use super::exchange::{OTHER_CODING, exchange};
use super::lookup::{self, BAD_HOST};
use super::send::{self, NO_ENDPOINTS};
use super::{access_log, awaited, choice, filters, headers};
use http::header::{CONNECTION, EXPECT, ORIGIN, SERVER, SET_COOKIE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use netplan::entry::Entry;
use netplan::routes::Upstream;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often a waiting request looks for new routes.
const WAIT_STEP: Duration = Duration::from_millis(20);

const TOO_MANY_CONNECTIONS: Failure = (StatusCode::SERVICE_UNAVAILABLE, "the namespace has too many connections\n");
const NO_TUNNELS: Failure = (StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported\n");

/// What a request keeps if it starts again with another route.
struct Kept<'a> {
    body: Option<Incoming>,
    upgrade: Option<OnUpgrade>,
    pending: Option<Pending<'a>>,
    waiting_since: Option<Instant>,
}

#[expect(clippy::large_enum_variant, reason = "a box would cost each request an allocation")]
enum Outcome {
    Response(Response<Body>),
    /// The request has waited for an endpoint, and must now pass the filters of this entry.
    RouteChanged(Arc<Entry>),
}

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
    let (head, incoming) = request.into_parts();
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
    let (mut entry, expects) = (found?, head.headers.contains_key(EXPECT));
    let mut kept = Kept { body: Some(incoming), upgrade, pending: None, waiting_since: None };
    let (mut head, mut permit) = (head, None);
    loop {
        if !client.count_for(&entry.route.1.0) {
            let mut response = *Stop::from(TOO_MANY_CONNECTIONS).0;
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            return Ok(response);
        }
        let original = entry.may_wait().then(|| Box::new(head.clone()));
        // First, so that the client's `Connection` header cannot remove what a filter adds.
        headers::remove_forged(&mut head.headers, entry.header_rules);
        let forwarded = headers::Forwarded::of(&head.headers, entry.header_rules);
        headers::prepare(&mut head.headers, authority.clone(), (client, behind_proxy), protocol.clone(), is_http2);
        let has_filters = !entry.filters.is_empty() || entry.shares.iter().any(|share| !share.filters.is_empty());
        let origin = if has_filters { head.headers.get(ORIGIN).cloned() } else { None };
        let mut call = Call::new(client, entry.clone(), &host, head, behind_proxy, permit);
        forwarded.add_to(&mut call.head.headers, call.is_https);
        let outcome = forward(&entry, &mut call, &mut kept, original.as_deref(), origin.as_ref()).await;
        let mut response = match outcome.unwrap_or_else(|stop| Outcome::Response(*stop.0)) {
            Outcome::Response(response) => response,
            Outcome::RouteChanged(next) => {
                permit = if next.route == entry.route { call.permit } else { None };
                (entry, head) = (next, *original.ok_or(NO_ENDPOINTS)?);
                continue;
            }
        };
        // Some clients drop a response if their upload is cut off.
        if !expects && let Some(unread) = kept.body {
            send::discard(unread);
        }
        if let Some(pending) = &mut kept.pending {
            pending.status = Some(response.status().as_u16());
        }
        filters::apply_to_response(&entry.filters, call.is_https, origin.as_ref(), response.headers_mut());
        if call.always_sets_cookies || response.status().as_u16() < 400 {
            response.headers_mut().extend(call.cookies.into_iter().map(|cookie| (SET_COOKIE, cookie)));
        }
        response.body_mut().permit = call.permit;
        return Ok(response);
    }
}

/// `original` is the head that the client sent, if the request may wait.
async fn forward<'a>(
    entry: &Arc<Entry>,
    call: &mut Call<'a>,
    kept: &mut Kept<'a>,
    original: Option<&Parts>,
    origin: Option<&HeaderValue>,
) -> Result<Outcome, Stop> {
    filters::apply(&entry.filters, entry, call).await?;
    let explicit = choice::explicit(entry, call).await?;
    let (share, preference) = choice::choose(entry, explicit, call).ok_or(BAD_RULE)?;
    let exchanged = async {
        filters::apply(&share.filters, entry, call).await?;
        let upstream =
            choice::side(share.upstream.as_ref().ok_or(BAD_RULE)?.as_arc(), preference, &call.client.shared.steering);
        if kept.pending.as_ref().is_none_or(|pending| pending.origin != upstream.origin) {
            kept.pending = Some(call.client.shared.counts.receive(&upstream.origin));
        }
        if upstream.must_wait()
            && let Some(original) = original
        {
            let since = *kept.waiting_since.get_or_insert_with(Instant::now);
            return Ok(Outcome::RouteChanged(Box::pin(next_route(entry, upstream, since, original, call)).await?));
        }
        call.replace_headers();
        let response = exchange(entry, (upstream, preference), call, (&mut kept.body, kept.upgrade.take())).await?;
        Ok::<_, Stop>(Outcome::Response(response))
    };
    let mut outcome = exchanged.await.unwrap_or_else(|stop| Outcome::Response(*stop.0));
    if let Outcome::Response(response) = &mut outcome {
        filters::apply_to_response(&share.filters, call.is_https, origin, response.headers_mut());
    }
    Ok(outcome)
}

/// Waits until the route of a request is no longer `entry`, whose upstream has no endpoint.
async fn next_route(
    entry: &Entry,
    upstream: &Upstream,
    since: Instant,
    head: &Parts,
    call: &Call<'_>,
) -> Result<Arc<Entry>, Failure> {
    let (client, mut searched) = (call.client, std::sync::Weak::new());
    let _in_progress = client.begin(upstream.timeout_seconds);
    awaited::announce(&upstream.origin);
    while since.elapsed() < Duration::from_secs(upstream.timeout_seconds.into()) {
        tokio::time::sleep(WAIT_STEP).await;
        client.progress();
        let current = Arc::downgrade(&client.shared.routes.read());
        if current.ptr_eq(&searched) {
            continue;
        }
        searched = current;
        let found = lookup::find(client, call.host, head).await?;
        if *found != *entry {
            return Ok(found);
        }
    }
    Err(NO_ENDPOINTS)
}
