//! The gRPC face for clients: the same pipeline as REST, with typed keys and JSON bodies.

mod clients;
mod envelope;
pub mod health;
mod history;
mod move_plans;
mod observe;
mod placement;
mod problems;
mod search;
mod status;
mod streams;
mod trial;
mod usage;

#[cfg(test)]
mod tests;

use api::{Body, Patch, Reply, Request, Verb};
use authz::Identity;
use front::listen::Caller;
use front::{Answer, Front};
use objects::Value;
use protos::objects as pb;
use protos::objects::objects_server::{Objects, ObjectsServer};
use sha2::{Digest, Sha256};
use tonic::{Response, Status};

pub use envelope::enveloped;
pub use observe::ObserveService;
pub use status::{invalid, required, to_tonic};

pub struct ObjectsService {
    pub(crate) front: Front,
}

impl ObjectsService {
    pub fn server(front: Front) -> ObjectsServer<ObjectsService> {
        ObjectsServer::new(ObjectsService { front })
            .max_decoding_message_size(api::BODY_BYTES_MAX + 4096)
            .max_encoding_message_size(64 << 20)
    }
}

pub(crate) fn identity<T>(request: &tonic::Request<T>) -> Result<Identity, Status> {
    let caller = request.extensions().get::<Caller>().and_then(|caller| caller.0.clone());
    caller.ok_or_else(|| to_tonic(&objects::Status::unauthorized()))
}

/// Who calls, and from where.
pub(crate) type Sender = (Identity, api::Origin);

pub(crate) fn sender<T>(request: &tonic::Request<T>) -> Result<Sender, Status> {
    Ok((identity(request)?, front::bearer::origin(request.metadata().as_ref(), request.extensions())))
}

/// A pipeline request for `key`.
pub(crate) async fn request(
    front: &Front,
    (identity, origin): Sender,
    verb: Verb,
    key: Option<pb::Key>,
) -> Result<Request, Status> {
    let key = key.ok_or_else(|| required("key"))?;
    let served = front.find_served(&key.group, &key.version, &key.resource).await.ok_or_else(|| {
        let mut status = objects::Status::new(404, "NotFound", "the server could not find the requested resource");
        status.causes.not_found("key.resource", &Value::from(key.resource.as_str()));
        to_tonic(&status)
    })?;
    let mut request = Request { origin, ..Request::new(identity, verb, served) };
    let kind = request.served.kind;
    (request.namespace, request.name) = (key.namespace, key.name);
    let single = !matches!(verb, Verb::List | Verb::Watch | Verb::Create);
    if single && request.name.is_empty() {
        return Err(required("key.name"));
    }
    if kind.namespaced && request.namespace.is_empty() && !matches!(verb, Verb::List | Verb::Watch) {
        return Err(required("key.namespace"));
    }
    if !kind.namespaced && !request.namespace.is_empty() {
        let mut status = objects::Status::bad_request("key.namespace: Forbidden: not allowed on this type");
        status.causes.forbidden("key.namespace", "not allowed on this type");
        return Err(to_tonic(&status));
    }
    Ok(request)
}

/// A client's request id, bound to the client and to what it is about: nobody can claim another's
/// outcome, and an id that is used again by mistake does not swallow another write.
fn request_id(request: &Request, id: &str) -> Option<u128> {
    if id.is_empty() {
        return None;
    }
    let kind = request.served.kind;
    let parts = [
        request.identity.user.as_str(),
        request.verb.name(),
        kind.group,
        kind.plural,
        &request.subresource,
        &request.namespace,
        request.object_name(),
        id,
    ];
    let digest = Sha256::digest(parts.join("\n").as_bytes());
    Some(u128::from_be_bytes(digest[..16].try_into().expect("16 bytes")))
}

pub(crate) fn object(json: bytes::Bytes) -> pb::Object {
    let revision = objects::record::revision_of(&json).0;
    pb::Object { json, revision, ..Default::default() }
}

impl ObjectsService {
    pub(crate) async fn call(&self, request: &Request) -> Result<Reply, Status> {
        reply(self.front.call(request).await)
    }

    async fn one(&self, request: &Request) -> Result<Response<pb::Object>, Status> {
        single(self.call(request).await?)
    }

    /// Authorization comes before the body is parsed. `key_name` is a name that the body must have, unless it is empty.
    async fn with_body(
        &self,
        mut request: Request,
        json: &[u8],
        key_name: &str,
        id: &str,
    ) -> Result<Response<pb::Object>, Status> {
        self.front.authorize_early(&request).await.map_err(|status| to_tonic(&status))?;
        let parse = |request: &mut Request| {
            request.body = Body::parse(json)?;
            let in_body = request.object_name();
            if !key_name.is_empty() && key_name != in_body {
                let why = format!("the name of the object ({in_body}) does not match the name in the key ({key_name})");
                return Err(objects::Status::bad_request(why).at("key.name"));
            }
            request.client_request = request_id(request, id);
            Ok(())
        };
        single(reply(self.front.call_with_body(&mut request, json.len(), parse).await)?)
    }

    async fn write(&self, verb: Verb, raw: tonic::Request<pb::WriteRequest>) -> Result<Response<pb::Object>, Status> {
        let sender = sender(&raw)?;
        let mut raw = raw.into_inner();
        // The name of a new object stands in the object; one in the key must be the same.
        let is_new = verb == Verb::Create && raw.subresource.is_empty();
        let key_name = raw.key.as_mut().filter(|_| is_new).map(|key| std::mem::take(&mut key.name));
        let mut request = request(&self.front, sender, verb, raw.key).await?;
        request.subresource = raw.subresource;
        request.options.field_validation = strictness(&raw.field_validation);
        request.options.dry_run = raw.dry_run;
        self.with_body(request, &raw.json, &key_name.unwrap_or_default(), &raw.request_id).await
    }
}

fn reply(answer: Result<Answer, objects::Status>) -> Result<Reply, Status> {
    match answer.map_err(|status| to_tonic(&status))? {
        Answer::Reply(reply) => Ok(reply),
        Answer::Watch(..) | Answer::Worker(_) => {
            Err(Status::internal("the request does not produce a single response"))
        }
    }
}

fn single(reply: Reply) -> Result<Response<pb::Object>, Status> {
    match reply {
        Reply::Object { json, warnings, .. } => Ok(Response::new(pb::Object { warnings, ..object(json) })),
        Reply::Value { value, warnings, .. } => {
            Ok(Response::new(pb::Object { warnings, ..object(value.to_string().into()) }))
        }
        Reply::List(_) => Err(Status::internal("expected an object, got a list")),
    }
}

fn strictness(asked: &str) -> String {
    if asked.is_empty() { "Strict".into() } else { asked.into() }
}

#[tonic::async_trait]
impl Objects for ObjectsService {
    async fn get(&self, raw: tonic::Request<pb::GetRequest>) -> Result<Response<pb::Object>, Status> {
        let sender = sender(&raw)?;
        let raw = raw.into_inner();
        let mut request = request(&self.front, sender, Verb::Get, raw.key).await?;
        request.subresource = raw.subresource;
        request.options.resource_version = raw.stale.then_some(0);
        self.one(&request).await
    }

    async fn list(&self, raw: tonic::Request<pb::ListRequest>) -> Result<Response<pb::ListResponse>, Status> {
        let sender = sender(&raw)?;
        let raw = raw.into_inner();
        let mut request = request(&self.front, sender, Verb::List, raw.key).await?;
        request.options.label_selector = raw.label_selector;
        request.options.field_selector = raw.field_selector;
        request.options.limit = raw.limit as usize;
        request.options.continue_token = raw.r#continue;
        request.options.resource_version = raw.stale.then_some(0);
        match self.call(&request).await? {
            Reply::List(list) => Ok(Response::new(pb::ListResponse {
                items: list.items.into_iter().map(object).collect(),
                revision: list.revision.0,
                r#continue: list.continue_token,
            })),
            Reply::Object { .. } | Reply::Value { .. } => Err(Status::internal("expected a list, got an object")),
        }
    }

    type WatchStream = streams::Outgoing<pb::WatchEvent>;

    async fn watch(&self, raw: tonic::Request<pb::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let sender = sender(&raw)?;
        let raw = raw.into_inner();
        let mut request = request(&self.front, sender, Verb::Watch, raw.key).await?;
        request.options.label_selector = raw.label_selector;
        request.options.field_selector = raw.field_selector;
        request.options.resource_version = (raw.after_revision > 0).then_some(raw.after_revision);
        request.options.allow_bookmarks = true;
        match self.front.call(&request).await.map_err(|status| to_tonic(&status))? {
            Answer::Watch(watch) => {
                let events = streams::watch(self.front.clone(), watch);
                Ok(Response::new(streams::until(
                    self.front.withdrawal(&request).map_err(|status| to_tonic(&status))?,
                    events,
                )))
            }
            Answer::Reply(_) | Answer::Worker(_) => Err(Status::internal("unexpected result for a watch request")),
        }
    }

    async fn create(&self, raw: tonic::Request<pb::WriteRequest>) -> Result<Response<pb::Object>, Status> {
        self.write(Verb::Create, raw).await
    }

    async fn update(&self, raw: tonic::Request<pb::WriteRequest>) -> Result<Response<pb::Object>, Status> {
        self.write(Verb::Update, raw).await
    }

    async fn patch(&self, raw: tonic::Request<pb::PatchRequest>) -> Result<Response<pb::Object>, Status> {
        let sender = sender(&raw)?;
        let raw = raw.into_inner();
        let patch = match raw.r#type() {
            pb::patch_request::Type::Merge => Patch::Merge,
            pb::patch_request::Type::StrategicMerge => Patch::Strategic,
            pb::patch_request::Type::JsonPatch => Patch::Json,
            pb::patch_request::Type::Apply => Patch::Apply,
        };
        let mut request = request(&self.front, sender, Verb::Patch, raw.key).await?;
        request.subresource = raw.subresource;
        request.patch = Some(patch);
        (request.options.field_manager, request.options.force) = (raw.field_manager, raw.force);
        request.options.field_validation = strictness(&raw.field_validation);
        request.options.dry_run = raw.dry_run;
        self.with_body(request, &raw.patch, "", &raw.request_id).await
    }

    async fn delete(&self, raw: tonic::Request<pb::DeleteRequest>) -> Result<Response<pb::Object>, Status> {
        let sender = sender(&raw)?;
        let raw = raw.into_inner();
        let mut request = request(&self.front, sender, Verb::Delete, raw.key).await?;
        request.options.grace_period_seconds = raw.grace_period_seconds;
        // Over gRPC, the default is the same for every kind.
        let orphans =
            [objects::registry::JOB, objects::registry::REPLICATION_CONTROLLER].contains(&request.served.kind.id);
        request.options.propagation =
            if orphans && raw.propagation.is_empty() { "Background".into() } else { raw.propagation };
        request.options.precondition_uid = raw.precondition_uid;
        request.options.precondition_revision = (raw.precondition_revision > 0).then_some(raw.precondition_revision);
        request.options.dry_run = raw.dry_run;
        request.client_request = request_id(&request, &raw.request_id);
        self.one(&request).await
    }

    type LogsStream = streams::Outgoing<pb::LogChunk>;

    async fn logs(&self, raw: tonic::Request<pb::LogsRequest>) -> Result<Response<Self::LogsStream>, Status> {
        let sender = sender(&raw)?;
        streams::logs(&self.front, sender, raw.into_inner()).await
    }

    type ExecStream = streams::Outgoing<protos::dispatch::Frame>;

    async fn exec(
        &self,
        raw: tonic::Request<tonic::Streaming<pb::ExecRequest>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        let sender = sender(&raw)?;
        streams::exec(&self.front, sender, raw).await
    }
}
