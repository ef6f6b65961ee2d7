//! Exchanges a request and its response with a backend, with the route's timeouts, retries and mirrors.

use super::body::{Body, Upload};
use super::call::{Call, Failure, TOO_LARGE};
use super::connection::Client;
use super::send::{self, BACKEND_FAILED, Preference, Sent};
use super::{choice, headers};
use crate::listeners;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode, Version};
use http_body::Body as _;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use netplan::entry::Entry;
use netplan::gateway::Retry;
use netplan::routes::{Scheme, Upstream};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A request with a larger body, or one of unknown size, is not retried.
const RETRY_BYTES_MAX: u64 = 64 << 10;
const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const OTHER_CODING: Failure =
    (StatusCode::NOT_IMPLEMENTED, "only the transfer coding chunked is supported\n");
const BAD_BODY: Failure = (StatusCode::BAD_REQUEST, "the body of the request is incomplete\n");
const TIMED_OUT: Failure = (StatusCode::GATEWAY_TIMEOUT, "the backend did not respond in time\n");

pub(super) async fn exchange(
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
        let may_repeat = entry.retry.is_some() || head.method.is_idempotent() && upstream.targets.len() > 1;
        if may_repeat && body.size_hint().exact().is_some_and(|size| size <= RETRY_BYTES_MAX) {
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
        send_copy(send::with_body(&request, body), entry, mirror, client.clone());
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
    // A client keeps its token while its endpoint is only suspected.
    let keeps_token =
        matches!(preference, Preference::Endpoint(own) if own == target || client.shared.steering.suspects(own));
    if !keeps_token {
        choice::remember(entry, target, call.is_https, response.headers_mut());
    }
    *response.version_mut() = Version::HTTP_11;
    Ok(response)
}

/// Sends a mirrored request, and ignores the result. It is dropped if the namespace has its share in progress.
fn send_copy(request: Request<Body>, entry: &Entry, upstream: Arc<Upstream>, client: Arc<Client>) {
    let Some(permit) = client.shared.shares.mirrors.try_take(entry.route.1.0.clone()) else { return };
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
