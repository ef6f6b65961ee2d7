//! Sends a request to an endpoint of an upstream.

use super::balance::Load;
use super::body::Body;
use super::call::Failure;
use super::connection::{Client, InProgress};
use super::pool::{Lease, Sender};
use super::{Shared, resolve};
use crate::listeners;
use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use netplan::routes::{Scheme, Upstream};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::time::Duration;

/// Endpoints that are tried for one request.
pub(super) const ATTEMPTS_MAX: usize = 3;
/// An unwanted body is read up to these limits, which keeps its connection usable.
const DISCARD_BYTES_MAX: usize = 1 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const NO_ENDPOINTS: Failure = (StatusCode::SERVICE_UNAVAILABLE, "the Service has no ready endpoints\n");
pub(super) const BACKEND_FAILED: Failure = (StatusCode::BAD_GATEWAY, "the connection to the backend failed\n");
pub(super) const UNTRUSTED: Failure = (StatusCode::BAD_GATEWAY, "the certificate of the backend is not trusted\n");

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Preference {
    LeastLoad,
    Endpoint(SocketAddr),
    /// Rendezvous hashing: a key keeps its endpoint while other endpoints come and go, on every worker.
    Hash(u64),
}

pub(super) struct Sent {
    pub(super) response: Response<Incoming>,
    pub(super) target: SocketAddr,
    lease: Option<Lease>,
    load: Load,
}

impl Sent {
    pub(super) fn into_response(self, request: Option<InProgress>) -> Response<Body> {
        self.response.map(|incoming| Body::response(incoming, request, self.lease, self.load))
    }
}

pub(super) fn discard<B>(body: B)
where
    B: http_body::Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + Unpin + 'static,
{
    if body.is_end_stream() {
        return;
    }
    let mut body = Limited::new(body, DISCARD_BYTES_MAX);
    listeners::boundary::spawn(tokio::time::timeout(DISCARD_TIMEOUT, async move {
        while let Some(Ok(_)) = body.frame().await {}
    }));
}

/// The first endpoint to try.
pub(super) fn first(targets: &[SocketAddr], preference: Preference, shared: &Shared) -> Option<(SocketAddr, Load)> {
    let targets = shared.steering.trusted(targets);
    let weight = |key: u64, at: &usize| {
        let mut hasher = DefaultHasher::new();
        (key, targets[*at]).hash(&mut hasher);
        hasher.finish()
    };
    let preferred = match preference {
        Preference::LeastLoad => None,
        Preference::Endpoint(wanted) => targets.iter().position(|target| *target == wanted).or_else(|| {
            // The clients of a suspected endpoint keep one substitute.
            let key = BuildHasherDefault::<DefaultHasher>::default().hash_one(wanted);
            (0..targets.len()).max_by_key(|at| weight(key, at))
        }),
        Preference::Hash(key) => (0..targets.len()).max_by_key(|at| weight(key, at)),
    };
    let (position, load) = match preferred {
        Some(position) => (position, shared.balancer.charge(targets[position])),
        None => shared.balancer.choose(&targets, rand::random())?,
    };
    Some((targets[position], load))
}

/// HTTP/1.1 sends the path alone, and HTTP/2 also the scheme and the authority.
fn frame(request: &mut Request<Body>, scheme: Scheme) -> Option<()> {
    let path = || request.uri().path_and_query().map_or("/", |path| path.as_str());
    if scheme.is_http2() {
        let uri = Uri::builder().scheme(if scheme.is_tls() { "https" } else { "http" }).path_and_query(path());
        *request.uri_mut() = uri.authority(request.headers_mut().remove(HOST)?.as_bytes()).build().ok()?;
        *request.version_mut() = Version::HTTP_2;
        return Some(());
    }
    if request.uri().authority().is_some() {
        *request.uri_mut() = path().parse().ok()?;
    }
    *request.version_mut() = Version::HTTP_11;
    let is_unsized = !request.body().is_end_stream() && request.body().size_hint().exact().is_none();
    if is_unsized && !request.headers().contains_key(CONTENT_LENGTH) {
        // Without this header, hyper assumes that a GET or HEAD of unknown length has no body.
        request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    Some(())
}

pub(super) fn with_body(request: &Request<Body>, body: Body) -> Request<Body> {
    let mut copy = Request::new(body);
    (*copy.method_mut(), *copy.uri_mut()) = (request.method().clone(), request.uri().clone());
    (*copy.version_mut(), *copy.headers_mut()) = (request.version(), request.headers().clone());
    copy
}

/// Sends the request. Another endpoint is tried if the request was not sent, or if it is idempotent and its body is in
/// memory. An endpoint whose node becomes a suspect is not waited for if the request was not sent, or changes nothing.
/// After a wrong suspicion, an abandoned write could arrive late, and undo a newer one.
pub(super) async fn send(
    mut request: Request<Body>,
    upstream: &Upstream,
    scheme: Scheme,
    preference: Preference,
    client: &Client,
) -> Result<Sent, Failure> {
    frame(&mut request, scheme).ok_or(super::lookup::BAD_HOST)?;
    let targets = resolve::targets(upstream, &client.shared).await?;
    let (mut target, mut load) = first(&targets, preference, &client.shared).ok_or(NO_ENDPOINTS)?;
    let (steering, mut failure) = (&client.shared.steering, BACKEND_FAILED);
    for attempt in 0..ATTEMPTS_MAX {
        if attempt > 0 {
            // A client with affinity gets the substitute that its later requests get.
            let substitute = steering.suspects(target).then(|| first(&targets, preference, &client.shared)).flatten();
            (target, load) = substitute.filter(|(other, _)| !steering.suspects(*other)).unwrap_or_else(|| {
                let next = steering.after(target, &targets);
                (next, client.shared.balancer.charge(next))
            });
        }
        let key = client.pool.target(target, scheme, upstream);
        let pooled = if attempt == 0 { client.pool.reuse(key) } else { None };
        let connect = || Box::pin(client.pool.connect(key, upstream, &client.shared.backend_tls));
        let sender = match pooled {
            Some(sender) => sender,
            None => match steering.unless_suspected(target, &targets, connect()).await {
                None => continue,
                Some(Ok(sender)) => sender,
                Some(Err(error)) => {
                    tracing::debug!(backend = %target, %error, "cannot connect to a backend");
                    if let Some(rustls::Error::InvalidCertificate(_)) =
                        error.get_ref().and_then(|cause| cause.downcast_ref())
                    {
                        failure = UNTRUSTED;
                    }
                    continue;
                }
            },
        };
        let body = if request.method().is_idempotent() { request.body().try_clone() } else { None };
        let copy = body.map(|body| with_body(&request, body));
        let may_abandon = copy.is_some() && request.method().is_safe() && attempt + 1 < ATTEMPTS_MAX;
        let sending = async move {
            match sender {
                Sender::Http1(mut lease) => (lease.sender.try_send_request(request).await, Some(lease)),
                Sender::Http2(mut sender) => (sender.try_send_request(request).await, None),
            }
        };
        let others: &[SocketAddr] = if may_abandon { &targets } else { &[] };
        let Some((result, lease)) = steering.unless_suspected(target, others, sending).await else {
            request = copy.ok_or(BACKEND_FAILED)?;
            continue;
        };
        match result {
            Ok(response) => return Ok(Sent { response, target, lease, load }),
            Err(mut error) => {
                tracing::debug!(backend = %target, error = %error.error(), "a request to a backend failed");
                request = error.take_message().or(copy).ok_or(BACKEND_FAILED)?;
            }
        }
    }
    Err(failure)
}
