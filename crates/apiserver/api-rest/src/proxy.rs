//! The `proxy` subresource of pods and Services: forwards one HTTP request to a pod.
//!
//! Rules: kubernetes.io/docs/tasks/access-application-cluster/access-cluster-services.

use crate::RawRequest;
use api::{Request, Verb};
use axum::body::Body;
use axum::response::Response;
use front::pod_connection;
use front::{Answer, Front};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use objects::Status;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};

/// Splits `[SCHEME:]NAME[:PORT]`.
fn split_name(text: &str) -> Result<(&str, &str, &str), Status> {
    match text.split(':').collect::<Vec<_>>()[..] {
        [name] => Ok(("http", name, "")),
        [name, port] => Ok(("http", name, port)),
        [scheme @ ("" | "http" | "https"), name, port] => Ok((scheme, name, port)),
        _ => Err(Status::bad_request(format!("invalid name {text:?}: expected NAME, NAME:PORT or SCHEME:NAME:PORT"))),
    }
}

pub(crate) fn verb(method: &Method) -> Option<Verb> {
    match *method {
        Method::GET | Method::HEAD | Method::OPTIONS => Some(Verb::Get),
        Method::POST => Some(Verb::Create),
        Method::PUT => Some(Verb::Update),
        Method::PATCH => Some(Verb::Patch),
        Method::DELETE => Some(Verb::Delete),
        _ => None,
    }
}

/// The caller's credentials are for the API and must not reach the pod.
fn remove_credentials(headers: &mut HeaderMap) {
    let is_private =
        |name: &&header::HeaderName| **name == header::AUTHORIZATION || name.as_str().starts_with("impersonate-");
    while let Some(name) = headers.keys().find(is_private).cloned() {
        headers.remove(name);
    }
}

/// Sends a request for `path` over a connection, and follows an upgrade.
pub(crate) async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    path: &str,
    mut raw: RawRequest,
) -> io::Result<Response> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    tokio::spawn(connection.with_upgrades());
    let query = raw.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let host = raw.uri().authority().and_then(|authority| HeaderValue::from_str(authority.as_str()).ok());
    let upgrade = raw.headers().contains_key(header::UPGRADE).then(|| hyper::upgrade::on(&mut raw));
    *raw.uri_mut() =
        format!("{}{query}", if path.is_empty() { "/" } else { path }).parse().map_err(io::Error::other)?;
    *raw.version_mut() = http::Version::HTTP_11;
    remove_credentials(raw.headers_mut());
    raw.headers_mut().entry(header::HOST).or_insert(host.unwrap_or(HeaderValue::from_static("localhost")));

    let mut response = sender.send_request(raw).await.map_err(io::Error::other)?;
    if let Some(client) = upgrade.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
        let pod = hyper::upgrade::on(&mut response);
        front::spawn(async move {
            if let Ok((client, pod)) = tokio::try_join!(client, pod) {
                drop(tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(pod)).await);
            }
        });
    } else {
        for name in ["connection", "keep-alive", "transfer-encoding"] {
            response.headers_mut().remove(name);
        }
    }
    *response.version_mut() = http::Version::HTTP_11;
    Ok(response.map(Body::new))
}

/// `rest` is the raw path after `/proxy`.
pub(crate) async fn proxy(
    front: &Front,
    mut request: Request,
    rest: &str,
    raw: RawRequest,
) -> Result<Response, Status> {
    let full_name = std::mem::take(&mut request.name);
    let (scheme, name, port) = split_name(&full_name)?;
    (request.name, request.params) = (name.into(), vec![("port".into(), port.into())]);
    let Answer::Worker(call) = front.call(&request).await? else {
        return Err(Status::internal("unexpected result for a proxy request"));
    };
    let failed = |error: &dyn std::fmt::Display| Status::unavailable(format!("error trying to reach service: {error}"));
    let stream =
        pod_connection::as_io(pod_connection::open(front, &call).await.map_err(|status| failed(&status.message))?);
    let prefix = raw.uri().path().strip_suffix(rest).unwrap_or_default().to_string();
    let response = match scheme {
        "https" => {
            exchange(
                pki::tls::handshake_unverified(stream, "localhost").await.map_err(|error| failed(&error))?,
                rest,
                raw,
            )
            .await
        }
        _ => exchange(stream, rest, raw).await,
    };
    let mut response = response.map_err(|error| failed(&error))?;
    // A redirect within the pod must stay behind the proxy's path.
    let location = response.headers().get(header::LOCATION).and_then(|location| location.to_str().ok());
    let relative = location.filter(|location| location.starts_with('/') && !location.starts_with("//"));
    if let Some(location) = relative.and_then(|location| HeaderValue::from_str(&format!("{prefix}{location}")).ok()) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}
