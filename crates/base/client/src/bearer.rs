//! Adds a bearer token to every call on a channel.
//!
//! tonic's `Channel` has no interceptor, and its type is part of this crate's API. The returned channel therefore leads
//! through an in-memory connection to a task that adds the header.

use crate::Login;
use futures::StreamExt;
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::convert::Infallible;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tower::ServiceExt;

const BUFFER_BYTES: usize = 64 << 10;

/// A broken connection ends the stream with a status that the caller retries.
fn with_failure_as_status(body: Body) -> Body {
    let convert = |frame: Result<_, Status>| {
        Ok::<_, Infallible>(frame.unwrap_or_else(|failure| {
            let mut trailers = http::HeaderMap::new();
            // Without a status, the caller reports a protocol error.
            drop(Status::unavailable(failure.message()).add_header(&mut trailers));
            Frame::trailers(trailers)
        }))
    };
    Body::new(StreamBody::new(BodyStream::new(body).map(convert)))
}

async fn forward(channel: Channel, login: Login, mut request: http::Request<Incoming>) -> http::Response<Body> {
    match login.authorization().await {
        Ok(header) => drop(request.headers_mut().insert(http::header::AUTHORIZATION, header)),
        Err(error) => return Status::unauthenticated(error.to_string()).into_http(),
    }
    let response = match channel.oneshot(request.map(Body::new)).await {
        Ok(response) => response,
        Err(error) => return Status::unavailable(error.to_string()).into_http(),
    };
    let Some(status) = Status::from_header_map(response.headers()) else {
        return response.map(with_failure_as_status);
    };
    if status.code() == Code::Unauthenticated {
        login.forget();
    }
    response.map(|_| Body::empty())
}

pub(crate) fn wrap(channel: Channel, login: Login) -> Channel {
    let connect = move |_: http::Uri| {
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        let (channel, login) = (channel.clone(), login.clone());
        let service = hyper::service::service_fn(move |request| {
            let response = forward(channel.clone(), login.clone(), request);
            async { Ok::<_, Infallible>(response.await) }
        });
        // The task ends when the last clone of the returned channel is dropped.
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(far), service));
        std::future::ready(Ok::<_, std::io::Error>(TokioIo::new(near)))
    };
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(tower::service_fn(connect))
}
