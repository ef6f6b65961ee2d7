//! A request, independent of the face it came through.

use authz::Identity;
use objects::budget::Exhausted;
use objects::json::ParseError;
use objects::schema::schemas;
use objects::{Served, Status, Timestamp, Value, ValueExt};
use stdx::Rng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Get,
    List,
    Watch,
    Create,
    Update,
    Patch,
    Delete,
    DeleteCollection,
}

impl Verb {
    /// The kind that holds the options of such a request.
    pub fn options_kind(self) -> &'static str {
        match self {
            Verb::Get => "GetOptions",
            Verb::List | Verb::Watch => "ListOptions",
            Verb::Create => "CreateOptions",
            Verb::Update => "UpdateOptions",
            Verb::Patch => "PatchOptions",
            Verb::Delete | Verb::DeleteCollection => "DeleteOptions",
        }
    }

    /// The error for an option whose value is well-formed and not allowed.
    pub fn invalid_option(self, name: &str, why: String) -> Status {
        let mut causes = objects::FieldErrors::default();
        causes.told(name, why);
        Status::invalid_options(self.options_kind(), causes)
    }

    /// RBAC's word for it.
    pub fn name(self) -> &'static str {
        match self {
            Verb::Get => "get",
            Verb::List => "list",
            Verb::Watch => "watch",
            Verb::Create => "create",
            Verb::Update => "update",
            Verb::Patch => "patch",
            Verb::Delete => "delete",
            Verb::DeleteCollection => "deletecollection",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patch {
    Json,
    Merge,
    Strategic,
    /// Server-side apply.
    Apply,
}

/// Where a request came from, for field managers and the audit log.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    pub user_agent: String,
    /// The path of the URL or the gRPC method, for a request that the pipeline does not serve.
    pub path: String,
    pub address: Option<std::net::IpAddr>,
    /// The caller, if the request's identity is one that it impersonates.
    pub impersonator: Option<Identity>,
    /// The token with which the caller authenticated. A stream ends when it is no longer valid.
    pub token: Option<BearerToken>,
}

/// Its `Debug` form hides the token.
#[derive(Clone)]
pub struct BearerToken(pub std::sync::Arc<str>);

impl std::fmt::Debug for BearerToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BearerToken")
    }
}

/// The parsed body: the value, and the keys that stood twice in it.
#[derive(Clone, Debug, Default)]
pub struct Body {
    pub value: Value,
    pub duplicates: Vec<String>,
    /// The size of its JSON.
    pub n_bytes: usize,
}

impl Body {
    pub fn parse(bytes: &[u8]) -> Result<Body, Status> {
        if bytes.is_empty() {
            return Ok(Body::default());
        }
        match objects::json::parse_noting_duplicates(bytes) {
            Ok((value, duplicates)) => Ok(Body { value, duplicates, n_bytes: bytes.len() }),
            Err(ParseError::Syntax(error)) => {
                Err(Status::bad_request(format!("the object provided is not valid JSON: {error}")))
            }
            Err(ParseError::TooMany { path }) => Err(too_many(path)),
        }
    }
}

/// The error for a field at which the budget of a request was exhausted.
pub(crate) fn too_many(path: String) -> Status {
    Status::new(422, "Invalid", format!("{path}: {Exhausted}")).at(path)
}

/// Query parameters and `DeleteOptions`, typed.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub label_selector: String,
    pub field_selector: String,
    pub resource_version: Option<u64>,
    /// `Exact` or `NotOlderThan`.
    pub resource_version_match: String,
    pub limit: usize,
    pub continue_token: String,
    pub timeout_seconds: Option<u64>,
    pub dry_run: bool,
    /// For a dry run of a pod that would replace another. No client can set it.
    pub skips_quota: bool,
    /// `Strict`, `Warn` or `Ignore`. Empty means `Warn`.
    pub field_validation: String,
    pub grace_period_seconds: Option<i64>,
    /// `Orphan`, `Background` or `Foreground`.
    pub propagation: String,
    /// The older form of `propagation`, if the client used it.
    pub orphan_dependents: Option<bool>,
    pub precondition_uid: String,
    pub precondition_revision: Option<u64>,
    pub allow_bookmarks: bool,
    pub send_initial_events: bool,
    /// `sendInitialEvents=false`: a watch without a revision starts now.
    pub skip_initial_events: bool,
    pub field_manager: String,
    /// An apply takes the fields that conflict.
    pub force: bool,
    /// For `proxy`: the decoded path that follows it.
    pub proxy_path: Option<String>,
    /// For `portforward`: the ports in the query.
    pub ports: Vec<i64>,
}

impl Options {
    /// The grace period that a deletion asks for. A negative period must not force the deletion.
    pub(crate) fn grace_period(&self) -> Option<i64> {
        self.grace_period_seconds.map(|seconds| if seconds < 0 { 1 } else { seconds })
    }

    /// Takes over what a `DeleteOptions` says; where it is silent, what the query said stays.
    pub fn take_delete_options(&mut self, body: &Value) -> Result<(), Status> {
        let wrong = |path: &str, why: String| Status::bad_request(format!("DeleteOptions: {path}: {why}")).at(path);
        if !body.is_null() {
            let findings = schemas().check("io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions", body);
            if let Some((path, expected)) = findings.mistyped.first() {
                return Err(wrong(path, format!("Invalid value: expected {expected}")));
            }
        }
        if let Some(seconds) = body.at("gracePeriodSeconds").as_i64() {
            self.grace_period_seconds = Some(seconds);
        }
        let propagation = body.text("propagationPolicy");
        if !propagation.is_empty() {
            (self.propagation, self.orphan_dependents) = (propagation.into(), None);
        }
        if !body.at("orphanDependents").is_null() && !propagation.is_empty() {
            let why = "orphanDependents and deletionPropagation cannot be both set".to_string();
            return Err(Verb::Delete.invalid_option("propagationPolicy", why));
        }
        if let Some(orphans) = body.at("orphanDependents").as_bool() {
            self.propagation = if orphans { "Orphan" } else { "Background" }.into();
            self.orphan_dependents = Some(orphans);
        }
        for (i, word) in body.items("dryRun").iter().enumerate() {
            if word != "All" {
                return Err(Verb::Delete.invalid_option(
                    &format!("dryRun[{i}]"),
                    format!("Unsupported value: {word}: supported values: \"All\""),
                ));
            }
            self.dry_run = true;
        }
        let uid = body.text("preconditions.uid");
        if !uid.is_empty() {
            self.precondition_uid = uid.into();
        }
        let revision = body.text("preconditions.resourceVersion");
        if !revision.is_empty() {
            // A precondition that cannot be read must not pass for none.
            let why = || format!("Invalid value: {revision:?}: must be an unsigned integer");
            let parsed = revision.parse().map_err(|_| wrong("preconditions.resourceVersion", why()))?;
            self.precondition_revision = Some(parsed);
        }
        Ok(())
    }
}

#[derive(Clone, Debug)]
pub struct Request {
    pub identity: Identity,
    pub verb: Verb,
    pub served: Served,
    /// Empty, or `status`, `scale`, `binding`, `eviction`, `log`, `exec`, `finalize`.
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    pub patch: Option<Patch>,
    pub body: Body,
    pub options: Options,
    /// A client's request id, hashed with its identity.
    pub client_request: Option<u128>,
    /// For `log` and `exec`: the container and further parameters, handed to the worker.
    pub params: Vec<(String, String)>,
    pub origin: Origin,
    /// It is a part of a request that has been authorized.
    pub is_authorized: bool,
    pub responses: crate::Responses,
}

impl Request {
    pub fn new(identity: Identity, verb: Verb, served: Served) -> Request {
        Request {
            identity,
            verb,
            served,
            subresource: String::new(),
            namespace: String::new(),
            name: String::new(),
            patch: None,
            body: Body::default(),
            options: Options::default(),
            client_request: None,
            params: Vec::new(),
            origin: Origin::default(),
            is_authorized: false,
            responses: crate::Responses::default(),
        }
    }

    /// The name in the key, or, of an object to be created, in its body.
    pub fn object_name(&self) -> &str {
        match self.name.as_str() {
            "" => objects::ValueExt::text(&self.body.value, "metadata.name"),
            name => name,
        }
    }

    pub fn param(&self, name: &str) -> Option<&str> {
        self.params.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }
}

/// What a decision needs besides the request and the view.
pub struct Context<'a> {
    pub now: Timestamp,
    pub rng: &'a mut Rng,
}
