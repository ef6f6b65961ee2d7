//! What every request passes before its service: authentication, the role table, auditing and tracing.

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use front::Front;
use front::finish::Finishing;
use front::listen::{Caller, OnListener};
use futures::StreamExt;
use parking_lot::Mutex;
use std::sync::Arc;
use stdx::contain::{self, Unit};
use telemetry::trace;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

/// gRPC and REST on one port, told apart by content type. REST asks for each request itself.
pub fn faces(front: &Front, grpc: Router, rest: Router) -> Router {
    let grpc = grpc.layer(axum::middleware::from_fn(guard)).layer(from_fn_with_state(front.clone(), audited));
    let grpc =
        grpc.layer(from_fn_with_state(front.clone(), metered)).layer(from_fn_with_state(front.clone(), impersonated));
    let choose = move |request: Request| {
        let is_grpc = request
            .headers()
            .get(http::header::CONTENT_TYPE)
            .is_some_and(|v| v.as_bytes().starts_with(b"application/grpc"));
        let may_write = if is_grpc { is_unary_write(request.uri().path()) } else { !request.method().is_safe() };
        let served = tower::ServiceExt::oneshot(if is_grpc { grpc.clone() } else { rest.clone() }, request);
        async move {
            let Ok(response) = if may_write { Finishing::new(served).await } else { served.await };
            response
        }
    };
    Router::new()
        .fallback(choose)
        .layer(axum::middleware::from_fn(api_grpc::envelope))
        .layer(axum::middleware::from_fn(traced))
        .layer(from_fn_with_state(front.clone(), front::bearer::authenticate))
        .layer(from_fn_with_state(Handle::current(), placed))
}

/// The requests that are served by the listener's threads. They are cheap, and must not wait for others.
const VITAL_PATHS: [&str; 5] =
    ["/healthz", "/livez", "/readyz", "/grpc.health.v1.Health/Check", "/balsa.dispatch.v1.Dispatch/Session"];

/// Runs a request on the request threads, inside a panic boundary.
async fn placed(State(requests): State<Handle>, request: Request, next: Next) -> Response {
    let must_move = request.extensions().get::<OnListener>().is_some() && !VITAL_PATHS.contains(&request.uri().path());
    let served = contain::future(Unit::Request, next.run(request));
    let result = if must_move {
        match AbortOnDropHandle::new(requests.spawn(served)).await {
            Ok(result) => result,
            Err(_) => return api_rest::failure(&objects::Status::unavailable("this master is stopping")),
        }
    } else {
        served.await
    };
    result.unwrap_or_else(|panic| api_rest::failure(&objects::Status::internal(panic.to_string())))
}

/// Applies the impersonation headers of a gRPC call, as REST does.
async fn impersonated(State(front): State<Front>, mut request: Request, next: Next) -> Response {
    let Some(caller) = request.extensions().get::<Caller>().and_then(|caller| caller.0.clone()) else {
        return next.run(request).await;
    };
    let asked = front::impersonate::identity(&front.store.view(), caller.clone(), request.headers());
    match asked {
        Ok(identity) if identity == caller => {}
        Ok(identity) => {
            request.extensions_mut().insert(Caller(Some(identity)));
            request.extensions_mut().insert(front::bearer::Impersonator(caller));
        }
        Err(status) => {
            let origin = front::bearer::origin(request.headers(), request.extensions());
            front.audit_path(&caller, &origin, ("impersonate", request.uri().path()), status.code);
            return api_grpc::to_tonic(&status).into_http();
        }
    }
    next.run(request).await
}

fn is_unary_write(path: &str) -> bool {
    let method = path.strip_prefix("/balsa.objects.v1.Objects/");
    matches!(method, Some("Create" | "Update" | "Patch" | "Delete")) || path.starts_with("/balsa.cluster.")
}

/// Counts the message of a gRPC call against the caller's buffer space. Streams from the client are not buffered.
async fn metered(State(front): State<Front>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let is_stream = path.starts_with("/balsa.dispatch.") || path.ends_with("/Exec");
    let caller = request.extensions().get::<Caller>().and_then(|caller| caller.0.as_ref());
    let Some(identity) = caller else { return next.run(request).await };
    if is_stream {
        return next.run(request).await;
    }
    let reservation = Arc::new(Mutex::new(front.reserve(identity)));
    let counting = reservation.clone();
    let count = move |data: Result<Bytes, axum::Error>| -> Result<Bytes, axum::BoxError> {
        let data = data?;
        counting.lock().grow(data.len()).map_err(|status| api_grpc::to_tonic(&status))?;
        Ok(data)
    };
    let response = next.run(request.map(|body| Body::from_stream(body.into_data_stream().map(count)))).await;
    drop(reservation);
    response
}

/// The role table at the door of every gRPC service. It does not ask what a request says of its
/// content: whatever reaches a service is guarded.
pub async fn guard(request: Request, next: Next) -> Response {
    use authz::roles::{Refusal, may_call};
    let path = request.uri().path().trim_start_matches('/').to_string();
    let (service, method) = path.split_once('/').unwrap_or((path.as_str(), ""));
    let caller = request.extensions().get::<Caller>().and_then(|caller| caller.0.clone());
    let refused = match may_call(caller.as_ref(), service, method) {
        Ok(()) => return next.run(request).await,
        Err(Refusal::NoCertificate) => {
            tonic::Status::unauthenticated("a client certificate issued by this cluster, or a valid token, is required")
        }
        Err(Refusal::NotAllowed) => {
            let user = caller.map(|identity| identity.user).unwrap_or_default();
            tonic::Status::permission_denied(format!("user {user:?} may not call {service}/{method}"))
        }
    };
    refused.into_http::<axum::body::Body>().into_response()
}

/// Logs the calls that manage the cluster itself. Calls about objects are logged by the pipeline.
async fn audited(State(front): State<Front>, request: Request, next: Next) -> Response {
    let path = request.uri().path().to_string();
    if !path.starts_with("/balsa.cluster.") {
        return next.run(request).await;
    }
    let identity = request.extensions().get::<Caller>().and_then(|caller| caller.0.clone()).unwrap_or_default();
    let origin = front::bearer::origin(request.headers(), request.extensions());
    let response = next.run(request).await;
    let code = match tonic::Status::from_header_map(response.headers()).map(|status| status.code()) {
        None | Some(tonic::Code::Ok) => 200,
        Some(tonic::Code::Unauthenticated) => 401,
        Some(tonic::Code::PermissionDenied) => 403,
        Some(_) => 400,
    };
    let is_read = ["/Status", "/Health"].iter().any(|method| path.ends_with(method));
    front.audit_path(&identity, &origin, (if is_read { "get" } else { "post" }, &path), code);
    response
}

/// Gives a sampled REST or gRPC request its root span. Only authenticated callers are sampled.
async fn traced(request: Request, next: Next) -> Response {
    let is_known = request.extensions().get::<front::listen::Caller>().is_some_and(|caller| caller.0.is_some());
    if !is_known {
        return next.run(request).await;
    }
    match trace::sample(request.headers().get("traceparent").and_then(|value| value.to_str().ok())) {
        Some(parent) => {
            let name = format!("{} {:.200}", request.method(), request.uri().path());
            trace::request(parent, name, next.run(request)).await
        }
        None => next.run(request).await,
    }
}
