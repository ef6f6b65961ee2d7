//! The kubelet's port, on which a worker serves its monitoring pages, and accepts the target of a volume's move.
//!
//! The worker presents the caller's bearer token to a master, and asks whether its holder may get the page.

use super::State;
use crate::tasks;
use crate::volumes::peers::Peers;
use bytes::Bytes;
use fairness::{Turns, Unauthenticated};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use metering::Page;
use objects::views::SubjectAccessReview;
use objects::{Value, json};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::Acceptor;

const CONNECTIONS_MAX: usize = 64;
/// Requests that are authorized or rendered at the same time.
const REQUESTS_MAX: usize = 4;
/// For the TLS handshake, and for a request's header.
const HEAD_MAX: Duration = Duration::from_secs(5);
/// For all of a connection, which carries one request.
const CONNECTION_MAX: Duration = Duration::from_secs(30);
const REVIEW_MAX: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Where the pages are served.
pub struct MetricsPort {
    pub address: SocketAddr,
    pub tls: Arc<ServerConfig>,
}

type Refusal = (StatusCode, String);

/// Opens the port on the node's addresses and on loopback. The worker runs without it if that fails.
pub(crate) async fn open(state: &State, opened: &OnceLock<u16>) -> Vec<TcpListener> {
    let Some(MetricsPort { address, .. }) = &state.options.metrics_port else { return Vec::new() };
    let mut listeners = match TcpListener::bind(address).await {
        Ok(listener) => vec![listener],
        Err(error) => {
            tracing::warn!(%address, %error, "metricsPort: cannot listen; specify another port, or 0 to disable it");
            return Vec::new();
        }
    };
    opened.get_or_init(|| address.port());
    let others = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()].into_iter();
    for ip in others.chain(state.options.node.secondary_address) {
        // The host may lack IPv6, or the node's address may be this one.
        listeners.extend(TcpListener::bind((ip, address.port())).await.ok());
    }
    listeners
}

pub(crate) async fn keep(state: &Arc<State>, listeners: &[TcpListener], peers: &Arc<Peers>) {
    let ([_, ..], Some(port)) = (listeners, &state.options.metrics_port) else {
        return std::future::pending().await;
    };
    let addresses = listeners.iter().filter_map(|listener| listener.local_addr().ok());
    let public = state.options.node.public_address.iter().filter_map(|host| host.parse().ok());
    let public = public.map(|ip| SocketAddr::new(ip, port.address.port()));
    *peers.endpoints.lock() = addresses.filter(|address| !address.ip().is_loopback()).chain(public).collect();
    let (mut connections, turns) = (JoinSet::new(), Turns::new(REQUESTS_MAX, REQUESTS_MAX / 2));
    let slots = Unauthenticated::new(CONNECTIONS_MAX);
    loop {
        let (accepted, ..) = futures::future::select_all(listeners.iter().map(|one| Box::pin(one.accept()))).await;
        while connections.try_join_next().is_some() {}
        let Ok((stream, peer)) = accepted else {
            tokio::time::sleep(RETRY_AFTER).await;
            continue;
        };
        let served = serve(state.clone(), turns.clone(), (port.tls.clone(), peers.clone()), stream);
        let served = slots.accept(peer.ip()).unless_displaced(tokio::time::timeout(CONNECTION_MAX, served));
        connections.spawn(tasks::of_pod(async { drop(served.await) }));
        // The displaced connection must close before the next one is accepted.
        tokio::task::yield_now().await;
    }
}

async fn serve(
    state: Arc<State>,
    turns: Turns,
    (tls, peers): (Arc<ServerConfig>, Arc<Peers>),
    stream: TcpStream,
) -> io::Result<()> {
    let client = fairness::client_of(stream.peer_addr()?.ip()).to_string();
    let shaking = async {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        match peers.accept_direct(start).await.map_err(io::Error::other)? {
            Some(start) => start.into_stream(tls).await.map(Some),
            None => Ok(None),
        }
    };
    let Some(stream) = tokio::time::timeout(HEAD_MAX, shaking).await?? else { return Ok(()) };
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        let (state, turns, client) = (state.clone(), turns.clone(), client.clone());
        async move {
            let _turn = turns.take(&client).await;
            let (status, content_type, body) = match respond(&state, &request.into_parts().0).await {
                Ok((page, body)) => (StatusCode::OK, page.content_type(), body),
                Err((status, why)) => (status, "text/plain", why),
            };
            Response::builder()
                .status(status)
                .header(header::CONTENT_TYPE, content_type)
                .body(Full::new(Bytes::from(body)))
        }
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_MAX).keep_alive(false);
    builder.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}

async fn respond(state: &Arc<State>, request: &http::request::Parts) -> Result<(Page, String), Refusal> {
    let Some(token) = request.headers.get(header::AUTHORIZATION) else {
        return Err((StatusCode::UNAUTHORIZED, "a bearer token is required".into()));
    };
    let (&Method::GET, Some(page)) = (&request.method, Page::at(request.uri.path())) else {
        let why = "this port serves only GET /pods, /network, /volumes, /metrics, /metrics/{cadvisor,probes,resource,slis} and /stats/summary";
        return Err((StatusCode::NOT_FOUND, why.into()));
    };
    match authorize(state, token, page.subresource()).await {
        // The kubelet accepts either right.
        Err((StatusCode::FORBIDDEN, _)) if page == Page::Pods => authorize(state, token, "proxy").await?,
        result => result?,
    }
    let state = state.clone();
    let body = tasks::off_thread(move || super::render(&state, page)).await;
    Ok((page, body.ok_or((StatusCode::INTERNAL_SERVER_ERROR, "cannot render the page".into()))?))
}

async fn review(state: &State, master: &str, token: &HeaderValue, subresource: &str) -> io::Result<Response<Bytes>> {
    let trust = outbound::Trust::bundle(&tokio::fs::read(state.options.dir.join("ca.crt")).await?)?;
    let url = outbound::parse_url("https://localhost/apis/authorization.k8s.io/v1/selfsubjectaccessreviews")?;
    let node = &state.options.node.name;
    let attributes = json!({"verb": "get", "resource": "nodes", "subresource": subresource, "name": node});
    let body = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": attributes},
    });
    let mut request = outbound::post(url, "application/json", body.to_string());
    request.headers_mut().insert(header::AUTHORIZATION, token.clone());
    let call = outbound::Call { trust: Some(trust), ..outbound::Call::within(REVIEW_MAX) };
    call.send_over(TcpStream::connect(master), request).await
}

async fn authorize(state: &State, token: &HeaderValue, subresource: &str) -> Result<(), Refusal> {
    let current = state.options.session_master.as_ref().map(|master| master.borrow().clone());
    for master in current.iter().chain(&state.options.addresses) {
        let Ok(response) = review(state, master, token, subresource).await else { continue };
        if response.status() == StatusCode::UNAUTHORIZED {
            return Err((StatusCode::UNAUTHORIZED, "the bearer token is not valid".into()));
        }
        if !response.status().is_success() {
            continue;
        }
        let result: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if SubjectAccessReview::of(&result).status().allowed() == Some(true) {
            return Ok(());
        }
        return Err((StatusCode::FORBIDDEN, format!("the caller cannot get nodes/{subresource}")));
    }
    Err((StatusCode::SERVICE_UNAVAILABLE, "no master is available to authorize the request".into()))
}
