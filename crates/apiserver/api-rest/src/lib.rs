//! The Kubernetes face: paths, content types, streaming watches, logs and exec.
//!
//! No handler per kind: a path names a registry entry, and everything else is the pipeline's.

mod aggregation;
mod body;
mod documents;
mod exec;
mod failure;
#[cfg(test)]
mod fuzz;
mod lists;
mod monitoring;
mod node_pages;
mod parameters;
mod partial;
mod path;
mod port_forward;
mod protobuf;
#[cfg(test)]
mod protobuf_tests;
mod proxy;
mod spdy;
mod stream;
mod swagger;
mod upgrade;

use api::table::{self, Include};
use api::{Options, Reply, Request, Verb};
use authz::{Attributes, Identity};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::response::Response;
use front::listen::Caller;
use front::{Answer, Front, Weight};
use http::{HeaderMap, Method, StatusCode, header};
use objects::views::APIServiceSpec;
use objects::{Status, Value, ValueExt, json};
use path::Target;
use std::sync::Arc;
use stream::{Content, Form};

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

/// The response for an error.
pub fn failure(status: &Status) -> Response {
    let mut response = json_response(status.code, failure::body(status));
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

/// The weight of parsing the objects of a reply, one at a time.
fn weight_of(reply: &Reply) -> Weight {
    match reply {
        Reply::Object { json, .. } => Weight::of_bytes(json.len()),
        Reply::List(list) => {
            let sizes = || list.items.iter().map(Bytes::len);
            Weight::of_bytes(sizes().sum()).min(Weight::Slow).max(Weight::of_bytes(sizes().max().unwrap_or(0)))
        }
        Reply::Value { .. } => Weight::Light,
    }
}

fn accept(headers: &HeaderMap) -> &str {
    headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or("")
}

impl Rest {
    async fn answer(&self, request: RawRequest) -> Result<Response, Status> {
        let caller = request.extensions().get::<Caller>().and_then(|caller| caller.0.clone());
        let path = request.uri().path().to_string();
        match path.as_str() {
            "/healthz" | "/livez" | "/healthz/ping" | "/livez/ping" | "/readyz/ping" => {
                return Ok(Response::new("ok".into()));
            }
            "/readyz" => {
                return match (self.ready)() {
                    true => Ok(Response::new("ok".into())),
                    false => Err(Status::unavailable("this master has no leader")),
                };
            }
            _ => {}
        }
        let identity = caller.ok_or_else(Status::unauthorized)?;
        let mut origin = front::bearer::origin(request.headers(), request.extensions());
        let impersonated = front::impersonate::identity(&self.front.store.view(), identity.clone(), request.headers());
        let impersonated = impersonated
            .inspect_err(|status| self.front.audit_path(&identity, &origin, ("impersonate", &path), status.code))?;
        origin.impersonator = (impersonated != identity).then_some(identity);
        let identity = impersonated;
        origin.path.clone_from(&path);
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        let extension = aggregation::server_of(&self.front.store.view(), &parts);
        if let Some(spec) = extension {
            return aggregation::forward(&self.front, (&identity, &origin), APIServiceSpec::of(&spec), request).await;
        }
        if [authn::DISCOVERY_PATH, authn::KEYS_PATH].contains(&path.trim_end_matches('/')) {
            return document(self.front.services.authenticator.document(
                &self.front.store.view(),
                path.trim_end_matches('/'),
                &self.address,
            ));
        }
        if monitoring::is_served(&parts) {
            return monitoring::serve(&self.front, (&identity, &origin), &parts, &request);
        }
        if path == "/metrics/targets" && request.method() == Method::GET {
            return self
                .authorize_path(&identity, &origin, "/metrics")
                .map(|()| monitoring::targets(&self.front, &request));
        }
        if ["/metrics", "/metrics/slis"].contains(&path.as_str()) && request.method() == Method::GET {
            self.authorize_path(&identity, &origin, &path)?;
            return Ok(axum::response::IntoResponse::into_response((
                [(header::CONTENT_TYPE, telemetry::CONTENT_TYPE)],
                if path == "/metrics" {
                    (self.metrics)()
                } else {
                    telemetry::health_checks(&[("leader", (self.ready)())])
                },
            )));
        }
        let mut target = path::parse(&path, &self.front.store.view());
        // The definition of a custom resource may be newer than this master's state.
        if matches!(
            (&target, &parts[..]),
            (Target::Unknown | Target::UnservedVersion | Target::Document(_), ["apis", ..])
        ) && let Ok(view) = self.front.store.read().await
        {
            target = path::parse(&path, &view);
        }
        match target {
            Target::Resource(target) => {
                let is_collection = target.name.is_empty() && request.method() != Method::POST;
                let deprecation = self.deprecation(target.served.kind, is_collection);
                let expiry =
                    request.extensions().get::<front::listen::ExpiryWarning>().map(|warning| warning.0.clone());
                let mut response = self.resource((identity, origin), target, request).await?;
                for warning in deprecation.into_iter().chain(expiry) {
                    warn(&mut response, &warning);
                }
                Ok(response)
            }
            // Kubernetes has no handler for such a version, so the response is that of Go's HTTP server.
            Target::UnservedVersion => Ok(Response::builder()
                .status(404)
                .header(header::CONTENT_TYPE, "text/plain; charset=utf-8")
                .body("404 page not found\n".into())
                .expect("the status and the header are valid")),
            Target::Document(parts) => {
                self.authorize_path(&identity, &origin, &path)?;
                if request.method() != Method::GET {
                    return Err(Status::method_not_allowed());
                }
                let weight = if parts.first() == Some(&"openapi") { Weight::Slow } else { Weight::Light };
                let headers = request.into_parts().0.headers;
                let serve = || documents::serve(&self.front.store.view(), &self.address, &parts, &headers);
                self.front.compute(weight, &identity, serve).await?
            }
            Target::Unknown => Err(Status::new(404, "NotFound", path::not_found(&path))),
        }
    }

    /// A response with one custom resource has its warning already.
    fn deprecation(&self, kind: &objects::Kind, is_collection: bool) -> Option<String> {
        match kind.kind {
            _ if kind.id.is_custom() && !is_collection => None,
            _ if kind.id.is_custom() => api::conversion::definition(kind, &self.front.store.view())
                .ok()??
                .version(kind.version)?
                .deprecation
                .clone(),
            "Endpoints" => Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice".into()),
            "ComponentStatus" => Some("v1 ComponentStatus is deprecated in v1.19+; use `balsa status`".into()),
            _ => None,
        }
    }

    fn authorize_path(&self, identity: &Identity, origin: &api::Origin, path: &str) -> Result<(), Status> {
        self.front.authorize_read((identity, origin), &Attributes { verb: "get", path, ..Attributes::default() })
    }

    async fn resource(
        &self,
        (identity, origin): (Identity, api::Origin),
        target: path::ResourceTarget,
        raw: RawRequest,
    ) -> Result<Response, Status> {
        let is_node_page = target.served.kind.id == objects::registry::NODE
            && node_pages::SUBRESOURCES.contains(&target.subresource.as_str());
        // The query and the body of a proxied request belong to the pod.
        if is_node_page || target.proxied.is_some() {
            let verb = proxy::verb(raw.method()).ok_or_else(Status::method_not_allowed)?;
            let mut request = Request { origin, ..Request::new(identity, verb, target.served) };
            (request.namespace, request.name, request.subresource) =
                (target.namespace, target.name, target.subresource);
            request.options.proxy_path = target.proxied.as_deref().map(path::decode);
            if is_node_page {
                return node_pages::serve(&self.front, request, target.proxied.as_deref()).await;
            }
            return proxy::proxy(&self.front, request, &target.proxied.unwrap_or_default(), raw).await;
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
        let mut request = Request { origin, ..Request::new(identity, verb, target.served) };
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
        let is_stream = ["log", "exec", "attach", "portforward"].contains(&request.subresource.as_str());
        let asked = if is_stream { "" } else { parameters::negotiate(accept(&headers))? };
        let (as_table, as_metadata) = (asked.contains("as=Table"), asked.contains("as=PartialObjectMetadata"));
        let table_version = if asked.contains("v=v1beta1") { "meta.k8s.io/v1beta1" } else { "meta.k8s.io/v1" };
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
        let has_body =
            writes && kind.read_only.is_none() && (door.is_empty() || api::discovery::has_subresource(kind, door));
        let mut socket = None;
        let answer = if has_body {
            self.write(&mut request, &headers, raw.into_body()).await?
        } else {
            if upgrade::asks_for(&headers, upgrade::WEBSOCKET) && (verb == Verb::Watch || door == "log") {
                socket = Some(upgrade::websocket(raw).await?);
            }
            self.front.call(&request).await?
        };
        match answer {
            Answer::Reply(reply) if as_metadata || as_table => {
                let weight = weight_of(&reply);
                let render = || match reply {
                    Reply::List(list) if as_metadata => Ok(json_response(200, table::metadata_of_list(&list))),
                    reply if as_metadata => self.reply(&request, partial::metadata_only(reply), None, include),
                    reply => self.reply(&request, reply, Some(table_version), include),
                };
                self.front.compute(weight, &request.identity, render).await?
            }
            Answer::Reply(Reply::List(mut list)) => {
                let warnings = std::mem::take(&mut list.warnings);
                let mut response = json_response(200, lists::body(list, accept(&headers)));
                warnings.iter().for_each(|warning| warn(&mut response, warning));
                Ok(response)
            }
            Answer::Reply(reply) => self.reply(&request, reply, None, include),
            Answer::Watch(watch) => {
                let form = match (as_table, as_metadata) {
                    (true, _) => Form::Table(include),
                    (_, true) => Form::Metadata,
                    _ => Form::Whole,
                };
                let (backlog, withdrawal) = (self.front.backlog(&request.identity), self.front.withdrawal(&request)?);
                let events = stream::watch(self.front.clone(), watch, form, backlog, withdrawal);
                Ok(stream::deliver(events, socket, Content::Events))
            }
            Answer::Worker(call) => Ok(stream::deliver(stream::log(&self.front, &call).await?, socket, Content::Bytes)),
        }
    }

    /// Authorization comes before the body is read.
    async fn write(&self, request: &mut Request, headers: &HeaderMap, body: Body) -> Result<Answer, Status> {
        if let Err(status) = self.front.authorize_early(request).await {
            body::discard(body).await;
            return Err(status);
        }
        let mut reservation = self.front.reserve(&request.identity);
        let bytes = body::collect(body, &mut reservation).await?;
        self.front.call_with_body(request, bytes.len(), |request| body::parse(request, headers, bytes)).await
    }

    /// `table` is the API version of the Table that the client asks for.
    fn reply(
        &self,
        request: &Request,
        reply: Reply,
        table: Option<&str>,
        include: Include,
    ) -> Result<Response, Status> {
        let (as_table, version) = (table.is_some(), table.unwrap_or_default());
        let versioned = |mut table: Value| {
            table.set("apiVersion", version);
            table.to_string()
        };
        let now = self.front.now();
        let kind = request.served.kind;
        let (mut response, warnings) = match reply {
            Reply::List(list) if as_table => {
                (json_response(200, table::of_list(&list, version, include, now)), Vec::new())
            }
            Reply::List(list) => (json_response(200, lists::body(list, "")), Vec::new()),
            Reply::Object { json, created, warnings } => {
                let code = if created { 201 } else { 200 };
                let tabled = as_table && request.verb == Verb::Get;
                let body: Bytes = if tabled {
                    let object: Value = serde_json::from_slice(&json).expect("stored objects are JSON");
                    let metadata = json!({"resourceVersion": object.at("metadata.resourceVersion")});
                    versioned(table::table(kind, &[object], metadata, include, true, now)).into()
                } else {
                    json
                };
                (json_response(code, body), warnings)
            }
            Reply::Value { value, warnings, .. }
                if as_table && request.verb == Verb::Get && value.text("kind") == "Scale" =>
            {
                (json_response(200, versioned(table::of_scale(&value, include, now))), warnings)
            }
            Reply::Value { value, created, warnings } => {
                (json_response(if created { 201 } else { 200 }, value.to_string()), warnings)
            }
        };
        warnings.iter().for_each(|warning| warn(&mut response, warning));
        Ok(response)
    }
}

fn warn(response: &mut Response, warning: &str) {
    // A quoted string of HTTP: only quotes and backslashes are escaped, and it stays on its line.
    let plain: String = warning.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let text = format!("299 - \"{}\"", plain.replace('\\', "\\\\").replace('"', "\\\""));
    if let Ok(value) = header::HeaderValue::from_bytes(text.as_bytes())
        && response.headers().get_all(header::WARNING).iter().all(|sent| *sent != value)
    {
        response.headers_mut().append(header::WARNING, value);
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
    let (has_initial_events, matching) = (!get("sendInitialEvents").is_empty(), get("resourceVersionMatch"));
    if verb == Verb::List && has_initial_events {
        return Err(verb.invalid_option("sendInitialEvents", "Forbidden: only a watch can have it".into()));
    }
    if verb == Verb::Watch && matching != if has_initial_events { "NotOlderThan" } else { "" } {
        let why = "Forbidden: on a watch, set it to NotOlderThan together with sendInitialEvents, or omit both";
        return Err(verb.invalid_option("resourceVersionMatch", why.into()));
    }
    let is_negative = get("limit").parse::<i64>().is_ok_and(i64::is_negative);
    let limit = if is_negative { None } else { number("limit")? };
    if get("fieldManager").contains(char::is_control) {
        return Err(verb.invalid_option("fieldManager", "must not contain control characters".into()));
    }
    let unknown_mode = query.iter().find(|(key, value)| key == "dryRun" && !["", "All"].contains(&value.as_str()));
    let dry_run = match unknown_mode.map_or(get("dryRun"), |(_, mode)| mode) {
        "" => false,
        "All" => true,
        other => {
            let why = format!("Unsupported value: {other:?}: supported values: \"All\"");
            return Err(verb.invalid_option("dryRun", why));
        }
    };
    Ok(Options {
        skips_quota: false,
        label_selector: get("labelSelector").into(),
        field_selector: get("fieldSelector").into(),
        resource_version: number("resourceVersion")?,
        resource_version_match: get("resourceVersionMatch").into(),
        limit: usize::try_from(limit.unwrap_or(0)).unwrap_or(usize::MAX),
        continue_token: get("continue").into(),
        timeout_seconds: number("timeoutSeconds")?,
        dry_run,
        field_validation: get("fieldValidation").into(),
        grace_period_seconds: grace_period(get("gracePeriodSeconds"))?,
        propagation: match get("orphanDependents") {
            "true" => "Orphan",
            "false" => "Background",
            _ => get("propagationPolicy"),
        }
        .into(),
        orphan_dependents: get("orphanDependents").parse().ok(),
        precondition_uid: String::new(),
        precondition_revision: None,
        allow_bookmarks: get("allowWatchBookmarks") == "true",
        send_initial_events: get("sendInitialEvents") == "true",
        skip_initial_events: get("sendInitialEvents") == "false",
        field_manager: get("fieldManager").into(),
        force: get("force") == "true",
        proxy_path: None,
        ports: port_forward::listed_ports(query).filter_map(|port| port.parse().ok()).collect(),
    })
}

/// A negative period is valid, as in a `DeleteOptions`.
fn grace_period(text: &str) -> Result<Option<i64>, Status> {
    const NAME: &str = "gracePeriodSeconds";
    if text.is_empty() {
        return Ok(None);
    }
    let invalid = |_| Status::bad_request(format!("{NAME}: Invalid value: {text:?}: must be an integer")).at(NAME);
    text.parse().map(Some).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::BodyDataStream;
    use front::turns::READER_MAX;
    use front::workers::NoWorkers;
    use futures::StreamExt;
    use objects::{Key, Timestamp, record, registry};
    use std::time::Duration;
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

    #[test]
    fn initial_events_need_a_watch_and_a_matching_rule() {
        let is_valid = |(verb, query)| options(verb, &path::query(query)).is_ok();
        let cases = [
            (Verb::Watch, "sendInitialEvents=true&resourceVersionMatch=NotOlderThan"),
            (Verb::Watch, "sendInitialEvents=true"),
            (Verb::Watch, "resourceVersionMatch=NotOlderThan"),
            (Verb::List, "sendInitialEvents=true"),
        ];
        assert_eq!(cases.map(is_valid), [true, false, false, false]);
    }

    #[test]
    fn a_grace_period_in_the_query_may_be_negative() {
        let seconds = |text: &str| {
            let options = options(Verb::Delete, &path::query(&format!("gracePeriodSeconds={text}")));
            options.map(|options| options.grace_period_seconds).map_err(|status| status.code)
        };
        let results = ["", "-1", "30", "soon", "9223372036854775808"].map(seconds);
        assert_eq!(results, [Ok(None), Ok(Some(-1)), Ok(Some(30)), Err(400), Err(400)]);
    }

    #[tokio::test]
    async fn responses_follow_the_table_version_and_know_deprecated_and_custom_kinds() {
        let front = Front::new(MemoryProposer::store(), Arc::new(NoWorkers), Arc::new(|| Timestamp(0)), 1);
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let versions = [("v1", true), ("v2", false)]
            .map(|(name, is_on)| json!({"name": name, "served": is_on, "storage": is_on, "schema": schema}));
        let names = json!({"plural": "gadgets", "singular": "gadget", "kind": "Gadget", "listKind": "GadgetList"});
        let crd = json!({"metadata": {"name": "gadgets.a.test", "uid": "u"},
            "spec": {"group": "a.test", "scope": "Cluster", "names": names, "versions": versions},
            "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]}});
        let create = state::Op::Create {
            key: Key::new(registry::DEFINITION, "", "gadgets.a.test"),
            object: record::encode(&crd),
        };
        front.store.propose(state::Txn { ops: vec![create], ..state::Txn::default() }).await.unwrap();
        let rest = Rest { front, address: String::new(), ready: Arc::new(|| true), metrics: Arc::new(String::new) };
        let get = async |path: &str, accept: &str| {
            let admin = Identity { user: "ann".into(), groups: vec!["system:masters".into()] };
            let ask = http::Request::get(path).header(header::ACCEPT, accept).extension(Caller(Some(admin)));
            let (head, body) = rest.answer(ask.body(Body::empty()).unwrap()).await.unwrap().into_parts();
            (head, String::from_utf8(axum::body::to_bytes(body, usize::MAX).await.unwrap().into()).unwrap())
        };
        let (head, table) = get("/api/v1/endpoints", "application/json;as=Table;v=v1beta1;g=meta.k8s.io").await;
        assert!(table.contains("\"meta.k8s.io/v1beta1\"") && head.headers.contains_key(header::WARNING), "{table}");
        let (head, text) = get("/apis/a.test/v2/gadgets", "*/*").await;
        assert_eq!((head.status.as_u16(), text.as_str()), (404, "404 page not found\n"));
        assert!(get("/openapi/v2", "application/json").await.1.contains("\"test.a.v1.Gadget\""));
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
}
