//! What every request passes before its service: authentication, the role table, auditing and tracing.

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use front::Front;
use front::finish::Finishing;
use front::listen::{Caller, OnListener};
use futures::future::Either;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::sync::Arc;
use stdx::contain::{self, Unit};
use telemetry::trace;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

/// gRPC and REST on one port, told apart by content type. REST asks for each request itself.
pub(crate) fn faces(front: &Front, node: &raft_node::Node, grpc: Router, rest: Router) -> Router {
    let faces = Arc::new(Faces { front: front.clone(), node: node.clone(), grpc, rest, requests: Handle::current() });
    Router::new()
        .fallback_service(tower::service_fn(move |request| placed(faces.clone(), request).map(Ok::<_, Infallible>)))
}

/// The stages are plain calls. Each layer of a router would be cloned and boxed for every request.
struct Faces {
    front: Front,
    node: raft_node::Node,
    grpc: Router,
    rest: Router,
    requests: Handle,
}

async fn route(router: &Router, request: Request) -> Response {
    let Ok(response) = tower::Service::call(&mut router.clone(), request).await;
    response
}

async fn authenticated(faces: Arc<Faces>, mut request: Request) -> Response {
    front::bearer::authenticate(&faces.front, &mut request).await;
    let span = root_span(&request);
    let served = api_grpc::enveloped(request, |request| dispatched(faces, request));
    match span {
        Some((parent, name)) => Box::pin(trace::request(parent, name, served)).await,
        None => served.await,
    }
}

/// A write continues if its client disconnects.
fn dispatched(faces: Arc<Faces>, request: Request) -> impl Future<Output = Response> {
    let is_grpc = request
        .headers()
        .get(http::header::CONTENT_TYPE)
        .is_some_and(|v| v.as_bytes().starts_with(b"application/grpc"));
    let may_write = if is_grpc { is_unary_write(request.uri().path()) } else { !request.method().is_safe() };
    let served = async move {
        if !crate::floor::is_exempt(request.uri().path(), caller(&request))
            && let Err(why) = crate::floor::require(&faces.node).await
        {
            // The remedy names masters, which a caller without credentials must not learn.
            let why = if caller(&request).is_some() { why } else { "this master does not serve yet".into() };
            let status = objects::Status::unavailable(why);
            return if is_grpc { api_grpc::to_tonic(&status).into_http() } else { api_rest::failure(&status) };
        }
        if is_grpc { serve_grpc(&faces, request).await } else { route(&faces.rest, request).await }
    };
    if may_write { Either::Left(Finishing::new(served)) } else { Either::Right(served.boxed()) }
}

async fn serve_grpc(faces: &Faces, mut request: Request) -> Response {
    if let Err(status) = impersonate(&faces.front, &mut request) {
        return api_grpc::to_tonic(&status).into_http();
    }
    let _reservation = meter(&faces.front, &mut request);
    let audit = Audit::of(&request);
    let response = match rejection(&request) {
        Some(status) => status.into_http(),
        None => route(&faces.grpc, request).await,
    };
    if let Some(audit) = audit {
        audit.log(&faces.front, &response);
    }
    response
}

fn caller(request: &Request) -> Option<&authz::Identity> {
    request.extensions().get::<Caller>()?.0.as_ref()
}

/// The requests that are served by the listener's threads. They are cheap, and must not wait for others.
const VITAL_PATHS: [&str; 5] =
    ["/healthz", "/livez", "/readyz", "/grpc.health.v1.Health/Check", "/balsa.dispatch.v1.Dispatch/Session"];

/// Runs a request on the request threads, inside a panic boundary.
async fn placed(faces: Arc<Faces>, request: Request) -> Response {
    let must_move = request.extensions().get::<OnListener>().is_some() && !VITAL_PATHS.contains(&request.uri().path());
    let served = contain::future(Unit::Request, Box::pin(authenticated(faces.clone(), request)));
    let result = if must_move {
        match AbortOnDropHandle::new(faces.requests.spawn(served)).await {
            Ok(result) => result,
            Err(_) => return api_rest::failure(&objects::Status::unavailable("this master is stopping")),
        }
    } else {
        served.await
    };
    result.unwrap_or_else(|panic| api_rest::failure(&objects::Status::internal(panic.to_string())))
}

/// Applies the impersonation headers of a gRPC call, as REST does.
fn impersonate(front: &Front, request: &mut Request) -> Result<(), objects::Status> {
    let Some(caller) = caller(request).cloned() else { return Ok(()) };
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
            return Err(status);
        }
    }
    Ok(())
}

fn is_unary_write(path: &str) -> bool {
    let method = path.strip_prefix("/balsa.objects.v1.Objects/");
    matches!(method, Some("Create" | "Update" | "Patch" | "Delete")) || path.starts_with("/balsa.cluster.")
}

/// Counts the message of a gRPC call against the caller's buffer space. Streams from the client are not buffered.
fn meter(front: &Front, request: &mut Request) -> Option<Arc<Mutex<front::protection::Reservation>>> {
    let path = request.uri().path();
    if path.starts_with("/balsa.dispatch.") || path.ends_with("/Exec") {
        return None;
    }
    let reservation = Arc::new(Mutex::new(front.reserve(caller(request)?)));
    let counting = reservation.clone();
    let count = move |data: Result<Bytes, axum::Error>| -> Result<Bytes, axum::BoxError> {
        let data = data?;
        counting.lock().grow(data.len()).map_err(|status| api_grpc::to_tonic(&status))?;
        Ok(data)
    };
    *request.body_mut() = Body::from_stream(std::mem::take(request.body_mut()).into_data_stream().map(count));
    Some(reservation)
}

/// The role table at the door of every gRPC service. It does not ask what a request says of its
/// content: whatever reaches a service is guarded.
pub(crate) async fn guard(request: Request, next: Next) -> Response {
    match rejection(&request) {
        Some(status) => status.into_http(),
        None => next.run(request).await,
    }
}

fn rejection(request: &Request) -> Option<tonic::Status> {
    use authz::roles::{Refusal, may_call};
    let path = request.uri().path().trim_start_matches('/');
    let (service, method) = path.split_once('/').unwrap_or((path, ""));
    Some(match may_call(caller(request), service, method).err()? {
        Refusal::NoCertificate if request.extensions().get::<front::listen::Retired>().is_some() => {
            let mut status = tonic::Status::unauthenticated("this worker was retired");
            status.metadata_mut().insert(trust::RETIRED_METADATA, tonic::metadata::MetadataValue::from_static("true"));
            status
        }
        Refusal::NoCertificate => {
            tonic::Status::unauthenticated("a client certificate issued by this cluster, or a valid token, is required")
        }
        Refusal::NotAllowed => {
            let user = caller(request).map_or("", |identity| &identity.user);
            tonic::Status::permission_denied(format!("user {user:?} may not call {service}/{method}"))
        }
    })
}

/// A call that manages the cluster itself. Calls about objects are logged by the pipeline.
struct Audit {
    identity: authz::Identity,
    origin: api::Origin,
    path: String,
}

impl Audit {
    fn of(request: &Request) -> Option<Audit> {
        request.uri().path().starts_with("/balsa.cluster.").then(|| Audit {
            identity: caller(request).cloned().unwrap_or_default(),
            origin: front::bearer::origin(request.headers(), request.extensions()),
            path: request.uri().path().into(),
        })
    }

    fn log(self, front: &Front, response: &Response) {
        let Audit { identity, origin, path } = self;
        let code = match tonic::Status::from_header_map(response.headers()).map(|status| status.code()) {
            None | Some(tonic::Code::Ok) => 200,
            Some(tonic::Code::Unauthenticated) => 401,
            Some(tonic::Code::PermissionDenied) => 403,
            Some(_) => 400,
        };
        let is_read = ["/Status", "/Health"].iter().any(|method| path.ends_with(method));
        front.audit_path(&identity, &origin, (if is_read { "get" } else { "post" }, &path), code);
    }
}

/// The parent and the name of a sampled request's span. Only authenticated callers are sampled.
fn root_span(request: &Request) -> Option<(trace::Parent, String)> {
    caller(request)?;
    let parent = trace::sample(request.headers().get("traceparent").and_then(|value| value.to_str().ok()))?;
    Some((parent, format!("{} {:.200}", request.method(), request.uri().path())))
}
