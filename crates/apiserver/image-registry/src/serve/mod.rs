//! The registry's HTTP API: admits and authorizes a request, and passes it to its handler.

mod addresses;
mod delegation;
mod layers;
mod lists;
mod manifests;
mod uploads;

pub(crate) use uploads::Uploads;

use crate::access::{authorize, authorize_node};
use crate::catalog::Contents;
use crate::census::LIST_BYTES_MAX;
use crate::files::SILENCE_MAX;
use crate::replication::MEMBER_HEADER;
use crate::route::{self, Operation, PeerCall, Route};
use crate::{Error, Registry};
use authz::{Identity, Role};
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use fairness::Slot;
use front::listen::Caller;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use http_body_util::BodyExt;
use objects::{Key, registry};
use oci::{Digest, Repository};
use state::View;
use std::sync::Arc;
use std::time::Duration;
use stdx::contain::{self, Unit};
use tokio::time::timeout;

const DIGEST_HEADER: &str = "docker-content-digest";
/// A request waits up to 20 s for a slot.
const SLOT_ATTEMPTS: u32 = 200;
const SLOT_PAUSE: Duration = Duration::from_millis(100);
/// The rest of a rejected body is read for this long, because closing the connection could discard the response.
const DRAIN_MAX: Duration = Duration::from_secs(2);

/// A request without its body.
struct Call {
    head: Parts,
    identity: Identity,
}

impl Call {
    fn header(&self, name: impl header::AsHeaderName) -> Option<&str> {
        self.head.headers.get(name).map(|value| value.to_str().unwrap_or_default())
    }

    fn parameter(&self, name: &str) -> Option<String> {
        let mut pairs = form_urlencoded::parse(self.head.uri.query()?.as_bytes());
        pairs.find(|(key, _)| key == name).map(|(_, value)| value.into())
    }

    fn may(&self, view: &View, verb: &str, repository: &Repository) -> Result<(), Error> {
        match self.identity.node() {
            Some(node) if verb == "get" => {
                authorize_node(view, node, self.header(oci::extension::POD_HEADER), repository)
            }
            _ => authorize(view, &self.identity, verb, &repository.namespace, &repository.name),
        }
    }
}

pub(crate) fn json(value: &impl serde::Serialize) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], objects::json!(value).to_string()).into_response()
}

pub(crate) fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// `None` if the body is too large.
pub(crate) async fn read_body(body: &mut Body, bytes_max: usize) -> Result<Option<Vec<u8>>, Error> {
    let read = async {
        let mut bytes = Vec::new();
        while body.size_hint().lower().saturating_add(bytes.len() as u64) <= bytes_max as u64 {
            let Some(frame) = body.frame().await else { return Ok(Some(bytes)) };
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        Ok(None)
    };
    let read = timeout(SILENCE_MAX, read).await.map_err(axum::Error::new).flatten();
    read.map_err(|error| Error::BadRequest(format!("cannot read the body: {error}")))
}

fn created(location: String, digest: Digest) -> Response {
    (StatusCode::CREATED, [("location", location), (DIGEST_HEADER, digest.to_string())]).into_response()
}

/// What a push needs, checked before it sends any data.
fn require_writable(view: &View, namespace: &str) -> Result<(), Error> {
    match view.get(&Key::new(registry::NAMESPACE, "", namespace)) {
        Some(found) if found.header.deletion.is_none() => Ok(()),
        _ => Err(Error::NoNamespace(namespace.into())),
    }
}

impl Registry {
    /// Serves a request below `/v2`.
    pub async fn handle(self: Arc<Registry>, request: Request) -> Response {
        let mut response = self.admit(request).await.into_response();
        response.headers_mut().insert("docker-distribution-api-version", HeaderValue::from_static("registry/2.0"));
        response
    }

    /// Masters are exempt, because their requests serve others that hold a slot.
    async fn take_slot(&self, caller: &Identity) -> Result<Option<Slot<String>>, Error> {
        if authz::roles::has(caller, Role::Master) {
            return Ok(None);
        }
        for _ in 0..SLOT_ATTEMPTS {
            if let Some(slot) = self.requests.try_take(front::protection::tenant(&caller.user).into()) {
                return Ok(Some(slot));
            }
            tokio::time::sleep(SLOT_PAUSE).await;
        }
        Err(Error::Busy("requests"))
    }

    async fn admit(self: Arc<Registry>, request: Request) -> Result<Response, Error> {
        let caller = request.extensions().get::<Caller>().and_then(|caller| caller.0.clone());
        let caller = caller.ok_or(Error::Unauthenticated)?;
        let slot = self.take_slot(&caller).await?;
        // The task outlives a client that disconnects, so that the bytes of an interrupted upload are kept.
        let served = self.runtime.clone().spawn(contain::future(Unit::Request, async move {
            let (head, mut body) = request.into_parts();
            let response = self.audited(Call { head, identity: caller }, &mut body).await;
            if !body.is_end_stream() {
                tokio::spawn(timeout(DRAIN_MAX, async move { while let Some(Ok(_)) = body.frame().await {} }));
            }
            response.map(|body| {
                Body::new(body.map_err(move |error| {
                    let _held_until_the_body_ends = &slot;
                    error
                }))
            })
        }));
        served.await.map_err(Error::internal)?.map_err(Error::internal)
    }

    async fn audited(&self, mut call: Call, body: &mut Body) -> Response {
        let mut origin = front::bearer::origin(&call.head.headers, &call.head.extensions);
        let asked = front::impersonate::identity(&self.front.store.view(), call.identity.clone(), &call.head.headers);
        let response = match asked {
            Ok(identity) => {
                if identity != call.identity {
                    origin.impersonator = Some(std::mem::replace(&mut call.identity, identity));
                }
                self.dispatch(&call, body).await.into_response()
            }
            Err(status) => Error::Denied(status.message).into_response(),
        };
        let is_between_masters =
            call.header(MEMBER_HEADER).is_some() && authz::roles::has(&call.identity, Role::Master);
        if !is_between_masters || origin.impersonator.is_some() {
            let verb = if call.head.method.is_safe() { "get" } else { call.head.method.as_str() };
            self.front.audit_path(&call.identity, &origin, (verb, call.head.uri.path()), response.status().as_u16());
        }
        response
    }

    async fn dispatch(&self, call: &Call, body: &mut Body) -> Result<Response, Error> {
        if call.header(MEMBER_HEADER).is_some_and(|id| id.parse() != Ok(self.masters.own_id())) {
            return Err(Error::Unavailable("another master has this address now".into()));
        }
        match route::parse(&call.head.method, call.head.uri.path())? {
            Route::Ping => Ok(json(&objects::json!({}))),
            Route::Repositories => self.list_repositories(call).await,
            Route::Images => self.list_images(call).await,
            Route::Prune => {
                let namespace = call.parameter("namespace").unwrap_or_default();
                authorize(&self.front.store.read().await?, &call.identity, "delete", &namespace, "")?;
                if call.parameter("unfinished").as_deref() == Some("true") {
                    self.cancel_pushes(&namespace).await?;
                }
                Ok(json(&self.prune(&namespace).await?))
            }
            Route::Peer(asked) => self.serve_peer(call, asked, body).await,
            Route::In(repository, operation) => match self.front.store.read().await {
                Ok(view) => self.operate(call, view, &repository, operation, body).await,
                // Pulls continue without a quorum. The state may be old, so it proves no absence and no denial.
                Err(error) if operation.verb() == "get" => {
                    let served = self.operate(call, self.front.store.view(), &repository, operation, body).await;
                    served.map_err(|_| error.into())
                }
                Err(error) => Err(error.into()),
            },
        }
    }

    async fn operate(
        &self,
        call: &Call,
        view: View,
        repository: &Repository,
        operation: Operation,
        body: &mut Body,
    ) -> Result<Response, Error> {
        call.may(&view, operation.verb(), repository)?;
        if operation.verb() == "create" {
            require_writable(&view, &repository.namespace)?;
        }
        // A transfer can take long, and a view keeps all that changes meanwhile in memory.
        drop(view);
        match operation {
            Operation::GetManifest(reference) => self.get_manifest(call, &repository.image(reference)).await,
            Operation::PutManifest(reference) => self.put_manifest(call, repository, reference, body).await,
            Operation::DeleteManifest(reference) => self.delete_manifest(call, &repository.image(reference)).await,
            Operation::GetLayer(digest) => self.get_layer(call, repository, digest).await,
            Operation::DeleteLayer(digest) => {
                self.change(repository, |view| Contents::of(view, repository)?.delete_layer(digest)).await?;
                Ok(StatusCode::ACCEPTED.into_response())
            }
            Operation::StartUpload => self.start_upload(call, repository, body).await,
            Operation::Upload(id, step) => self.continue_upload(call, repository, &id, step, body).await,
            Operation::Tags => self.list_tags(call, repository).await,
            Operation::Referrers(digest) => self.list_referrers(call, repository, digest).await,
        }
    }

    async fn serve_peer(&self, call: &Call, asked: PeerCall, body: &mut Body) -> Result<Response, Error> {
        if !authz::roles::has(&call.identity, Role::Master) {
            return Err(Error::Denied("only masters may use this route".into()));
        }
        match asked {
            PeerCall::Inventory => {
                let version = self.inventory_version();
                if call.head.headers.get(header::IF_NONE_MATCH) == Some(&version) {
                    return Ok(StatusCode::NOT_MODIFIED.into_response());
                }
                Ok(([(header::ETAG, version)], json(&self.files.digests())).into_response())
            }
            PeerCall::Fetch => {
                let digests =
                    read_body(body, LIST_BYTES_MAX).await?.and_then(|body| serde_json::from_slice(&body).ok());
                let digests = digests.ok_or_else(|| Error::BadRequest("the body must be a list of digests".into()))?;
                self.fetch_all(&digests).await.map(IntoResponse::into_response)
            }
            PeerCall::Layer(digest) if call.head.method == Method::HEAD && self.files.has(digest) => {
                Ok(().into_response())
            }
            PeerCall::Layer(digest) => self.send_own_copy(call, digest).await?.ok_or(Error::NoCopy(digest)),
        }
    }

    async fn contents(&self, repository: &Repository) -> Result<Contents, Error> {
        self.compute(&repository.namespace, || Contents::of(&self.front.store.view(), repository)).await
    }

    /// A client that pushes does not send what a `HEAD` request has found, so that must stay until the push ends.
    async fn hold_for_push(&self, call: &Call, repository: &Repository, digest: Digest) -> Result<(), Error> {
        if call.head.method != Method::HEAD || call.may(&self.front.store.view(), "create", repository).is_err() {
            return Ok(());
        }
        let held = self.change(repository, |view| {
            let contents = Contents::of(view, repository)?;
            if !contents.layers.contains_key(&digest) && !contents.manifests.contains_key(&digest) {
                return Err(Error::NoLayer(digest));
            }
            Ok(contents.hold([digest], self.front.now()))
        });
        match held.await {
            Err(gone @ Error::NoLayer(_)) => Err(gone),
            // The client may be pulling, which also works while nothing can be written.
            _ => Ok(()),
        }
    }
}
