//! The Kubernetes face: paths, content types, streaming watches, logs and exec.
//!
//! No handler per kind: a path names a registry entry, and everything else is the pipeline's.

mod exec;
mod impersonate;
mod monitoring;
mod parameters;
mod partial;
mod path;
mod port_forward;
mod protobuf;
mod proxy;
mod spdy;
mod stream;

use api::table::{self, Include};
use api::{Body as ParsedBody, Options, Patch, Reply, Request, Verb};
use authz::{Attributes, Identity};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::response::Response;
use front::listen::Caller;
use front::{Answer, Front};
use futures::StreamExt;
use http::{HeaderMap, Method, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use objects::{Status, Value, ValueExt, json};
use path::Target;
use std::sync::Arc;
use std::time::Duration;
use stream::Form;

pub struct Rest {
    front: Front,
    /// host:port told to clients that ask.
    address: String,
    /// Whether this master hears from a leader, for `/readyz`.
    ready: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Renders this master's Prometheus metrics.
    metrics: Arc<dyn Fn() -> String + Send + Sync>,
}

/// The whole face as a router, to be merged with the gRPC services.
pub fn router(
    front: Front,
    address: String,
    ready: Arc<dyn Fn() -> bool + Send + Sync>,
    metrics: Arc<dyn Fn() -> String + Send + Sync>,
) -> Router {
    Router::new().fallback(handle).with_state(Arc::new(Rest { front, address, ready, metrics }))
}

type RawRequest = http::Request<Body>;

async fn handle(State(rest): State<Arc<Rest>>, request: RawRequest) -> Response {
    match rest.answer(request).await {
        Ok(response) => response,
        Err(status) => failure(&status),
    }
}

fn failure(status: &Status) -> Response {
    let mut response = json_response(status.code, status.to_json().to_string());
    if let Some(seconds) = status.retry_after_s {
        response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
    }
    response
}

fn json_response(code: u16, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    response
}

fn document(value: Option<Value>) -> Result<Response, Status> {
    match value {
        Some(value) => Ok(json_response(200, value.to_string())),
        None => Err(Status::new(404, "NotFound", "the server could not find the requested resource")),
    }
}

fn accept(headers: &HeaderMap) -> &str {
    headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or("")
}

/// The aggregated form of discovery that a client asks for: its version, and how the answer is marked.
/// Clients name all that they know; the newest is the best. kubectl before 1.30 knows only v2beta1.
fn aggregated_version(accept: &str) -> Option<(&'static str, &'static str)> {
    let asks_for = |version: &str| {
        accept.split(',').any(|media| {
            let parameters: Vec<&str> = media.split(';').map(str::trim).collect();
            parameters.contains(&"g=apidiscovery.k8s.io") && parameters.contains(&format!("v={version}").as_str())
        })
    };
    let known = [
        ("v2", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"),
        ("v2beta1", "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList"),
    ];
    known.into_iter().find(|(version, _)| asks_for(version))
}

impl Rest {
    async fn answer(&self, request: RawRequest) -> Result<Response, Status> {
        let caller = request.extensions().get::<Caller>().and_then(|caller| caller.0.clone());
        let path = request.uri().path().to_string();
        match path.as_str() {
            "/healthz" | "/livez" => return Ok(Response::new("ok".into())),
            "/readyz" => {
                return match (self.ready)() {
                    true => Ok(Response::new("ok".into())),
                    false => Err(Status::unavailable("this master has no leader")),
                };
            }
            _ => {}
        }
        let identity = caller.ok_or_else(Status::unauthorized)?;
        let identity = impersonate::identity(&self.front.store.view(), identity, request.headers())?;
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        if monitoring::is_served(&parts) {
            return monitoring::serve(&self.front, &identity, &parts, &request);
        }
        if path == "/metrics/targets" && request.method() == Method::GET {
            return self.authorize_path(&identity, "/metrics").map(|()| monitoring::targets(&self.front, &request));
        }
        if path == "/metrics" && request.method() == Method::GET {
            self.authorize_path(&identity, &path)?;
            return Ok(axum::response::IntoResponse::into_response((
                [(header::CONTENT_TYPE, telemetry::CONTENT_TYPE)],
                (self.metrics)(),
            )));
        }
        match path::parse(&path) {
            Target::Resource(target) => self.resource(identity, target, request).await,
            Target::Document(parts) => {
                self.authorize_path(&identity, &path)?;
                if request.method() != Method::GET {
                    return Err(Status::method_not_allowed());
                }
                self.discovery(&parts, request.headers())
            }
            Target::Unknown => Err(Status::new(404, "NotFound", path::not_found(&path))),
        }
    }

    fn authorize_path(&self, identity: &Identity, path: &str) -> Result<(), Status> {
        self.front.authorize(identity, &Attributes { verb: "get", path, ..Attributes::default() })
    }

    fn discovery(&self, parts: &[&str], headers: &HeaderMap) -> Result<Response, Status> {
        use api::{discovery, openapi};
        let (aggregated, level) =
            (aggregated_version(accept(headers)), self.front.store.view().state().feature_level());
        match parts {
            ["version"] => document(Some(discovery::version("unknown"))),
            [root @ ("api" | "apis")] if let Some((version, content_type)) = aggregated => {
                let body = discovery::aggregated(*root == "api", version, level);
                let mut response =
                    json_response(200, if *root == "api" { body } else { monitoring::listed_in(body) }.to_string());
                response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(content_type));
                Ok(response)
            }
            ["api"] => document(Some(discovery::legacy_root(true, &self.address, level))),
            ["apis"] => document(Some(monitoring::listed_in(discovery::legacy_root(false, &self.address, level)))),
            ["api", version] => document(discovery::resources("", version, level)),
            ["apis", group] => document(discovery::group(group, level)),
            ["apis", group, version] => document(discovery::resources(group, version, level)),
            ["openapi", "v2"] => {
                let mut response = Response::new(Body::from(openapi::EMPTY_V2_PROTOBUF));
                let kind = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
                response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
                Ok(response)
            }
            ["openapi", "v3"] => document(Some(openapi::index())),
            ["openapi", "v3", rest @ ..] => document(openapi::document(&rest.join("/"))),
            _ => document(None),
        }
    }

    async fn resource(
        &self,
        identity: Identity,
        target: path::ResourceTarget,
        raw: RawRequest,
    ) -> Result<Response, Status> {
        // The query and the body of a proxied request belong to the pod.
        if let Some(rest) = target.proxied {
            let verb = proxy::verb(raw.method()).ok_or_else(Status::method_not_allowed)?;
            let mut request = Request::new(identity, verb, target.served);
            (request.namespace, request.name, request.subresource) =
                (target.namespace, target.name, target.subresource);
            return proxy::proxy(&self.front, request, &rest, raw).await;
        }
        let query = parameters::with_plain_booleans(path::query(raw.uri().query().unwrap_or("")));
        let get = |name: &str| query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str());
        let watching = get("watch") == Some("true") || target.watch_prefix;
        let collection = target.name.is_empty();
        let verb = match (raw.method(), collection) {
            (&Method::GET | &Method::HEAD, _) if watching => Verb::Watch,
            (&Method::GET | &Method::HEAD, true) => Verb::List,
            (&Method::GET | &Method::HEAD, false) => Verb::Get,
            (&Method::POST, true) => Verb::Create,
            (&Method::POST, false) if !target.subresource.is_empty() => Verb::Create,
            (&Method::PUT, false) => Verb::Update,
            (&Method::PATCH, false) => Verb::Patch,
            (&Method::DELETE, true) => Verb::DeleteCollection,
            (&Method::DELETE, false) => Verb::Delete,
            _ => return Err(Status::method_not_allowed()),
        };
        let mut request = Request::new(identity, verb, target.served);
        (request.namespace, request.name) = (target.namespace, target.name);
        request.subresource = target.subresource;
        request.options = options(verb, &query)?;
        if ["log", "exec", "attach"].contains(&request.subresource.as_str()) {
            request.params = query.clone();
        }
        let headers = raw.headers().clone();
        let include = match get("includeObject") {
            Some("None") => Include::None,
            Some("Object") => Include::Object,
            _ => Include::Metadata,
        };
        let is_stream = ["log", "exec", "attach", "portforward", "metrics"].contains(&request.subresource.as_str());
        let asked = if is_stream { "" } else { parameters::negotiate(accept(&headers))? };
        let (as_table, as_metadata) = (asked.contains("as=Table"), asked.contains("as=PartialObjectMetadata"));
        let is_apply = headers
            .get(header::CONTENT_TYPE)
            .is_some_and(|media| media.as_bytes().starts_with(b"application/apply-patch"));
        if verb == Verb::Patch && get("force").is_some() && !is_apply {
            return Err(verb.invalid_option("force", "Forbidden: may not be specified for non-apply patch".into()));
        }
        if ["exec", "attach"].contains(&request.subresource.as_str()) {
            return exec::exec(&self.front, request, raw).await;
        }
        if request.subresource == "portforward" {
            return port_forward::port_forward(&self.front, request, &query, raw).await;
        }
        let writes = matches!(verb, Verb::Create | Verb::Update | Verb::Patch | Verb::Delete | Verb::DeleteCollection);
        // What is sent to a door that is not there, or is closed, is not read.
        let (kind, door) = (request.served.kind, request.subresource.as_str());
        if writes && kind.read_only.is_none() && (door.is_empty() || api::discovery::has_subresource(kind, door)) {
            read_body(&mut request, &headers, raw.into_body()).await?;
        }
        match self.front.call(&request).await? {
            Answer::Reply(reply) if as_metadata => self.reply(&request, partial::metadata_only(reply), false, include),
            Answer::Reply(reply) => self.reply(&request, reply, as_table, include),
            Answer::Watch(watch) => {
                let form = match (as_table, as_metadata) {
                    (true, _) => Form::Table(include),
                    (_, true) => Form::Metadata,
                    _ => Form::Whole,
                };
                Ok(stream::watch(self.front.clone(), watch, form))
            }
            Answer::Worker(call) => stream::log(&self.front, &call).await,
        }
    }

    fn reply(&self, request: &Request, reply: Reply, as_table: bool, include: Include) -> Result<Response, Status> {
        let now = self.front.now();
        let kind = request.served.kind;
        let (mut response, warnings) = match reply {
            Reply::List(list) if as_table => {
                (json_response(200, table::of_list(&list, include, now).to_string()), Vec::new())
            }
            Reply::List(list) => {
                let chunks = futures::stream::iter(list.chunks().enumerate()).then(async |(i, chunk)| {
                    if i > 0 {
                        front::give_way().await;
                    }
                    Ok::<Bytes, std::convert::Infallible>(chunk)
                });
                (json_response(200, Body::from_stream(chunks)), Vec::new())
            }
            Reply::Object { json, created, warnings } => {
                let code = if created { 201 } else { 200 };
                let tabled = as_table && request.verb == Verb::Get;
                let body: Bytes = if tabled {
                    let object: Value = serde_json::from_slice(&json).expect("stored objects are JSON");
                    let metadata = json!({"resourceVersion": object.at("metadata.resourceVersion")});
                    table::table(kind, &[object], metadata, include, true, now).to_string().into()
                } else {
                    json
                };
                (json_response(code, body), warnings)
            }
            Reply::Value { value, warnings, .. }
                if as_table && request.verb == Verb::Get && value.text("kind") == "Scale" =>
            {
                (json_response(200, table::of_scale(&value, include, now).to_string()), warnings)
            }
            Reply::Value { value, created, warnings } => {
                (json_response(if created { 201 } else { 200 }, value.to_string()), warnings)
            }
        };
        for warning in warnings {
            // A quoted string of HTTP: only quotes and backslashes are escaped, and it stays on its line.
            let plain: String = warning.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
            let text = format!("299 - \"{}\"", plain.replace('\\', "\\\\").replace('"', "\\\""));
            if let Ok(value) = header::HeaderValue::from_str(&text) {
                response.headers_mut().append(header::WARNING, value);
            }
        }
        Ok(response)
    }
}

fn options(verb: Verb, query: &[(String, String)]) -> Result<Options, Status> {
    let get = |name: &str| query.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value.as_str());
    let number = |name: &str| match get(name) {
        "" => Ok(None),
        text => text.parse::<u64>().map(Some).map_err(|_| {
            let why = "must be an unsigned integer";
            Status::bad_request(format!("{name}: Invalid value: {text:?}: {why}")).at(name)
        }),
    };
    if get("fieldManager").len() > 128 {
        return Err(verb.invalid_option("fieldManager", "Too long: may not be more than 128 bytes".into()));
    }
    if !get("orphanDependents").is_empty() && !get("propagationPolicy").is_empty() {
        return Err(verb
            .invalid_option("propagationPolicy", "orphanDependents and propagationPolicy cannot both be set".into()));
    }
    let dry_run = match get("dryRun") {
        "" => false,
        "All" => true,
        other => {
            let why = format!("Unsupported value: {other:?}: supported values: \"All\"");
            return Err(verb.invalid_option("dryRun", why));
        }
    };
    Ok(Options {
        label_selector: get("labelSelector").into(),
        field_selector: get("fieldSelector").into(),
        resource_version: number("resourceVersion")?,
        resource_version_match: get("resourceVersionMatch").into(),
        limit: usize::try_from(number("limit")?.unwrap_or(0)).unwrap_or(usize::MAX),
        continue_token: get("continue").into(),
        timeout_seconds: number("timeoutSeconds")?,
        dry_run,
        field_validation: match get("fieldValidation") {
            "" => "Warn".into(),
            mode => mode.into(),
        },
        grace_period_seconds: number("gracePeriodSeconds")?.and_then(|seconds| i64::try_from(seconds).ok()),
        propagation: if get("orphanDependents") == "true" { "Orphan" } else { get("propagationPolicy") }.into(),
        precondition_uid: String::new(),
        precondition_revision: None,
        allow_bookmarks: get("allowWatchBookmarks") == "true",
        send_initial_events: get("sendInitialEvents") == "true",
    })
}

const WRITE_TYPES: [&str; 3] = ["application/json", "application/yaml", PROTOBUF];
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const PATCH_TYPES: [&str; 3] =
    ["application/json-patch+json", "application/merge-patch+json", "application/strategic-merge-patch+json"];

/// Of a body that is too large so much more is read, and thrown away, before that is said: a client that is
/// still writing when its connection ends hears of that, and not of the reason.
const DISCARDED_MAX: usize = 32 << 20;
const DISCARDING_MAX: Duration = Duration::from_secs(2);

/// The whole body, up to `api::BODY_BYTES_MAX`.
async fn collected(mut body: Body) -> Result<Bytes, Status> {
    let unread = |error: axum::Error| Status::bad_request(format!("the body could not be read: {error}"));
    match Limited::new(&mut body, api::BODY_BYTES_MAX).collect().await {
        Ok(bytes) => return Ok(bytes.to_bytes()),
        Err(error) => match error.downcast::<axum::Error>() {
            Ok(error) => return Err(unread(*error)),
            // The limit is what else can go wrong.
            Err(_) => {}
        },
    }
    let discard = async {
        let mut n_discarded = 0;
        while let Some(Ok(frame)) = body.frame().await {
            n_discarded += frame.data_ref().map_or(0, Bytes::len);
            if n_discarded > DISCARDED_MAX {
                return;
            }
        }
    };
    // Whoever takes longer is told, and may not hear it.
    drop(tokio::time::timeout(DISCARDING_MAX, discard).await);
    Err(Status::too_large(api::BODY_BYTES_MAX))
}

async fn read_body(request: &mut Request, headers: &HeaderMap, body: Body) -> Result<(), Status> {
    let bytes = collected(body).await?;
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    let media = content_type.split(';').next().unwrap_or("").trim();
    if request.verb == Verb::Patch {
        request.patch = Some(match media {
            "application/json-patch+json" => Patch::Json,
            "application/merge-patch+json" => Patch::Merge,
            "application/strategic-merge-patch+json" => Patch::Strategic,
            other => return Err(Status::unsupported_media(other, &PATCH_TYPES)),
        });
    }
    let json = match media {
        "application/yaml" => {
            let value: Value =
                serde_saphyr::from_slice_with_options(&bytes, serde_saphyr::options! { legacy_octal_numbers: true })
                    .map_err(|error| Status::bad_request(format!("the object provided is not valid YAML: {error}")))?;
            value.to_string().into()
        }
        PROTOBUF if !bytes.is_empty() => {
            let value = protobuf::decode(&bytes)
                .map_err(|error| Status::bad_request(format!("the object provided is not valid protobuf: {error}")))?;
            value.to_string().into()
        }
        "" | "application/json" => bytes,
        _ if request.verb == Verb::Patch => bytes,
        _ if bytes.is_empty() => bytes,
        other => return Err(Status::unsupported_media(other, &WRITE_TYPES)),
    };
    request.body = ParsedBody::parse(&json)?;
    if matches!(request.verb, Verb::Delete | Verb::DeleteCollection) {
        delete_options(request)?;
    }
    Ok(())
}

/// The body of a DELETE is `DeleteOptions`; it overrides the query.
fn delete_options(request: &mut Request) -> Result<(), Status> {
    let body = std::mem::take(&mut request.body).value;
    request.options.take_delete_options(&body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::BodyDataStream;
    use front::turns::READER_MAX;
    use front::workers::NoWorkers;
    use objects::{Key, Timestamp, record, registry};
    use store::MemoryProposer;

    /// The lines of a watch of 1,000 objects, of the revisions 1 to 1,000.
    async fn watch(query: &str) -> BodyDataStream {
        let front = Front::new(MemoryProposer::store(), Arc::new(NoWorkers), Arc::new(|| Timestamp(0)), 1);
        let create = |i| {
            let name = format!("c{i}");
            let object = record::encode(&json!({"metadata": {"name": name}}));
            state::Op::Create { key: Key::new(registry::CONFIG_MAP, "default", &name), object }
        };
        let ops = (0..1_000).map(create).collect();
        front.store.propose(state::Txn { ops, ..state::Txn::default() }).await.unwrap();
        let rest = Rest { front, address: String::new(), ready: Arc::new(|| true), metrics: Arc::new(String::new) };
        let admin = Identity { user: "ann".into(), groups: vec!["system:masters".into()] };
        let ask = http::Request::get(format!("/api/v1/namespaces/default/configmaps?watch=true{query}"));
        let ask = ask.extension(Caller(Some(admin))).body(Body::empty()).unwrap();
        rest.answer(ask).await.unwrap().into_body().into_data_stream()
    }

    /// How many lines are left, and the code of the last if it is an error.
    async fn end_of(lines: BodyDataStream) -> (usize, Option<u64>) {
        let rest: Vec<_> = tokio::time::timeout(READER_MAX, StreamExt::collect(lines)).await.expect("it has ended");
        let last: objects::Value = serde_json::from_slice(rest.last().unwrap().as_ref().unwrap()).unwrap();
        (rest.len(), last["object"]["code"].as_u64())
    }

    /// What waits for it would stay in memory, however old.
    #[tokio::test(start_paused = true)]
    async fn a_watch_ends_whose_reader_takes_nothing_for_minutes() {
        let mut lines = watch("").await;
        // A slow one is waited for.
        for _ in 0..3 {
            tokio::time::sleep(READER_MAX - Duration::from_secs(1)).await;
            lines.next().await.unwrap().unwrap();
        }
        tokio::time::sleep(READER_MAX + Duration::from_secs(1)).await;
        assert_eq!(end_of(lines).await, (16, Some(410)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_whose_time_is_over_ends_plainly_only_where_it_can_be_resumed() {
        assert_eq!(end_of(watch("&timeoutSeconds=1").await).await, (1_000, None));
        let present = watch("&timeoutSeconds=1").await;
        let changes = watch("&timeoutSeconds=1&resourceVersion=1").await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(end_of(present).await, (17, Some(410)));
        assert_eq!(end_of(changes).await, (16, None));
    }

    #[test]
    fn clients_of_every_age_get_the_discovery_they_know() {
        let of = |accept: &str| aggregated_version(accept).map(|(version, _)| version);
        let beta = "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList";
        let v2 = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
        assert_eq!(of(&format!("{beta},application/json")), Some("v2beta1"));
        assert_eq!(of(&format!("{v2},{beta},application/json")), Some("v2"));
        assert_eq!(of("application/json;as=APIGroupDiscoveryList; g=apidiscovery.k8s.io; v=v2"), Some("v2"));
        assert_eq!(of("application/json;g=apidiscovery.k8s.io;v=v3"), None);
        assert_eq!(of("application/json"), None);
    }
}
