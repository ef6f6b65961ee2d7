//! The routes below `/backups/v1`, and the permission that each needs.

use super::progress::Task;
use crate::backup::Keeper;
use anyhow::ensure;
use authz::{Attributes, Identity};
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use backup_catalog::api::{ROOT, Report, Setup};
use backup_store::{RecoveryKey, Store};
use front::listen::Caller;
use objects::Status;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use stdx::contain::{self, Unit};
use tokio::runtime::Handle;
use trust::Destination;

/// Enough for a bundle of CAs.
const DOCUMENT_BYTES_MAX: usize = 256 << 10;
/// Masters of an earlier level would not serve the jobs of workers.
const LEVEL: u32 = 7;

/// Not a 503, with which a client would repeat the request on every master.
pub(super) fn failed(error: anyhow::Error) -> Status {
    Status::new(502, "BackupFailed", format!("{error:#}"))
}

pub(super) fn respond(document: anyhow::Result<impl Serialize>) -> Result<Response, Status> {
    let body = serde_json::to_vec(&document.map_err(failed)?).map_err(|error| Status::internal(error.to_string()))?;
    Ok(([(http::header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// The error quotes nothing, because a document can hold credentials.
pub(super) async fn document<T: DeserializeOwned>(body: Body) -> Result<T, Status> {
    let bytes =
        axum::body::to_bytes(body, DOCUMENT_BYTES_MAX).await.map_err(|_| Status::too_large(DOCUMENT_BYTES_MAX))?;
    serde_json::from_slice(&bytes).map_err(|_| Status::bad_request("the request is not the expected JSON document"))
}

/// The settings are in the cluster's Secret, so its permissions apply.
fn on_settings(verb: &str) -> Attributes<'_> {
    Attributes {
        verb,
        resource: "secrets".into(),
        namespace: trust::NAMESPACE,
        name: trust::NAME,
        ..Attributes::default()
    }
}

fn on_claims(namespace: &str) -> Attributes<'_> {
    Attributes { verb: "list", resource: "persistentvolumeclaims".into(), namespace, ..Attributes::default() }
}

impl Keeper {
    async fn set_up(&self, setup: Setup) -> anyhow::Result<String> {
        let level = self.front.store.read().await?.state().feature_level();
        ensure!(level >= LEVEL, "a bucket needs feature level {LEVEL}; run `balsa upgrade finish`");
        let key = self.recovery_key().await?;
        ensure!(
            RecoveryKey::parse(&setup.recovery_key)?.recipient() == key.recipient(),
            "this is not the recovery key of this cluster; `balsa backup key` prints it"
        );
        let Setup { url, region, access_key, secret_key, ca, .. } = setup;
        let store =
            Store::connect(Destination { url, region, access_key, secret_key, ca, ..Default::default() }, key).await?;
        let new_id = self.front.rng().uuid();
        let id = store.claim(&new_id).await?;
        let now = self.front.now();
        self.change_settings(|settings| {
            let same = settings.destination.as_ref().filter(|old| old.id == id);
            let since_ms = same.map_or(now.0, |old| old.since_ms);
            settings.destination = Some(Destination { id: id.clone(), since_ms, ..store.destination.clone() });
        })
        .await?;
        Ok(store.destination.url)
    }

    async fn administer(&self, action: &str, body: Body) -> Result<Response, Status> {
        let perform = async |task| {
            let _turn = self.bucket_turn.lock().await;
            self.perform(task).await
        };
        let message = match action {
            "/setup" => self.set_up(document(body).await?).await,
            "/disable" => self.change_settings(|settings| settings.destination = None).await.map(|()| String::new()),
            "/local" => self.save_locally().await.map(|path| format!("{}:{}", self.identity.name, path.display())),
            "/now" => perform(Task::Save).await,
            "/verify" => perform(Task::Verify).await,
            "/prune" => perform(Task::Prune).await,
            _ => return Err(Status::new(404, "NotFound", "there is no such route")),
        };
        respond(message.map(|message| Report { message }))
    }

    async fn serve_user(&self, caller: Identity, request: Request) -> Result<Response, Status> {
        let (head, body) = request.into_parts();
        let mut origin = front::bearer::origin(&head.headers, &head.extensions);
        let identity = front::impersonate::identity(&self.front.store.view(), caller.clone(), &head.headers)?;
        if identity != caller {
            origin.impersonator = Some(caller);
        }
        let allow = |attributes: Attributes| self.front.authorize_read((&identity, &origin), &attributes);
        let parameter = |name: &str| {
            let mut pairs = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
            pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
        };
        let namespace = parameter("namespace").unwrap_or_default();
        match (head.method.as_str(), head.uri.path().strip_prefix(ROOT).unwrap_or_default()) {
            ("GET", "/claims") => {
                allow(on_claims(&namespace))?;
                respond(self.claims(&namespace).await)
            }
            ("GET", "/catalog") => {
                let target = parameter("target").unwrap_or_else(|| namespace.clone());
                allow(on_claims(&namespace))?;
                if target != namespace {
                    allow(on_settings("get"))?;
                }
                let is_administrator = self.front.authorize(&identity, &on_settings("get")).is_ok();
                respond(self.catalog(&namespace, &target, is_administrator).await)
            }
            ("GET", "/state") => {
                allow(on_settings("get"))?;
                respond(self.state().await)
            }
            ("POST", action) => {
                allow(on_settings("update"))?;
                let response = self.administer(action, body).await;
                let code = response.as_ref().map_or_else(|status| status.code, |_| 200);
                self.front.audit_path(&identity, &origin, ("post", head.uri.path()), code);
                response
            }
            _ => Err(Status::new(404, "NotFound", "there is no such route")),
        }
    }

    async fn serve(self: Arc<Keeper>, request: Request) -> Result<Response, Status> {
        let caller = request.extensions().get::<Caller>().and_then(|caller| caller.0.clone());
        let caller = caller.ok_or_else(Status::unauthorized)?;
        let path = request.uri().path().strip_prefix(ROOT).unwrap_or_default().to_string();
        match (path.strip_prefix("/jobs/"), caller.node()) {
            (Some(path), Some(node)) => self.serve_job(node, path, request).await,
            (Some(_), None) => Err(Status::new(403, "Forbidden", "only workers run jobs")),
            (None, _) => self.serve_user(caller, request).await,
        }
    }
}

/// Adds these routes to those of REST. They run on `threads`, and finish also if their client disconnects.
pub(crate) fn route(keeper: &Arc<Keeper>, threads: &Handle, rest: Router) -> Router {
    let keeper = keeper.clone();
    let threads = threads.clone();
    let handler = axum::routing::any(async move |request: Request| {
        let status = match threads.spawn(contain::future(Unit::Request, keeper.serve(request))).await {
            Ok(Ok(Ok(response))) => return response,
            Ok(Ok(Err(status))) => status,
            Ok(Err(panic)) => Status::internal(panic.to_string()),
            Err(_) => Status::unavailable("this master is stopping"),
        };
        api_rest::failure(&status)
    });
    rest.route(&format!("{ROOT}/{{*path}}"), handler)
}
