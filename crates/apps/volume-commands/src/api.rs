//! The requests of these commands, and of `balsa node retire`. Each is safe to repeat, and is repeated while no master is available.

use anyhow::{Context, Result, bail};
use cli_support::connection;
use cli_support::discovery::{Resource, escape};
use cli_support::rest::{self, Rest};
use client::Access;
use http::{Method, StatusCode};
use objects::views::{Object, ObjectList};
use objects::{Value, json};
use protos::observe::observe_client::ObserveClient;
use protos::observe::{MovePlan, PlanMoveRequest};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use volume_moves::Need;

const REQUEST_MAX: Duration = Duration::from_secs(30);
/// Longer than an election, and than the restart of a single master.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
pub const POLL_EVERY: Duration = Duration::from_millis(250);

/// The name of an object in a namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub namespace: String,
    pub name: String,
}

impl Name {
    pub fn of(object: &Value) -> Name {
        Name { namespace: Object::of(object).namespace().into(), name: Object::of(object).name().into() }
    }

    pub fn path(&self, kind: &str) -> String {
        inventory::resource(kind).path(&self.namespace, &self.name)
    }

    pub fn claim_path(&self) -> String {
        self.path("PersistentVolumeClaim")
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

pub fn node_path(name: &str) -> String {
    inventory::resource("Node").path("", name)
}

pub struct Api {
    pub access: Access,
    rest: Rest,
    runtime: tokio::runtime::Runtime,
}

impl Api {
    pub fn new(access: Access) -> Result<Api> {
        Api::with_timeout(access, REQUEST_MAX)
    }

    pub(crate) fn with_timeout(access: Access, timeout: Duration) -> Result<Api> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Api { rest: Rest::of(&access, timeout)?, access, runtime })
    }

    /// Calls a route below `/backups/v1`. With a body, that is a `POST`.
    pub(crate) fn backups<T: DeserializeOwned>(&self, route: &str, body: Option<&Value>) -> Result<T> {
        let method = if body.is_some() { Method::POST } else { Method::GET };
        match self.send(method, &format!("{}{route}", backup_catalog::api::ROOT), body.unwrap_or(&Value::Null))? {
            (StatusCode::NOT_FOUND, _) => bail!("this command needs masters of version 0.7 or newer"),
            (_, document) => Ok(serde_json::from_str(&document?.to_string())?),
        }
    }

    pub(crate) fn create(&self, path: &str, object: &Value) -> Result<Value> {
        self.send(Method::POST, path, object)?.1
    }

    /// Returns the status, and the document or the message.
    fn send(&self, method: Method, path: &str, body: &Value) -> Result<(StatusCode, Result<Value>)> {
        let content_type = if method == Method::PATCH { rest::MERGE_PATCH } else { rest::JSON };
        let (body, started) = (if body.is_null() { String::new() } else { body.to_string() }, Instant::now());
        loop {
            match self.runtime.block_on(self.rest.send(method.clone(), path, content_type, body.clone().into())) {
                Ok(response) => return Ok((response.status(), rest::document(&response))),
                Err(error) if started.elapsed() > OUTAGE_MAX => return Err(error),
                Err(_) => std::thread::sleep(POLL_EVERY),
            }
        }
    }

    /// `None` if the object does not exist.
    fn unless_absent(&self, method: Method, path: &str, body: &Value) -> Result<Option<Value>> {
        match self.send(method, path, body)? {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (_, document) => document.map(Some),
        }
    }

    pub fn get(&self, path: &str) -> Result<Option<Value>> {
        self.unless_absent(Method::GET, path, &Value::Null)
    }

    /// For a page that only adds detail, and that an unreachable node does not serve.
    pub fn try_get(&self, path: &str) -> Option<Value> {
        self.runtime.block_on(self.rest.get(path)).ok().flatten()
    }

    pub fn merge(&self, path: &str, patch: &Value) -> Result<Option<Value>> {
        self.unless_absent(Method::PATCH, path, patch)
    }

    pub fn delete(&self, path: &str) -> Result<()> {
        self.unless_absent(Method::DELETE, path, &Value::Null).map(drop)
    }

    pub(crate) fn items(&self, path: &str) -> Result<Vec<Value>> {
        let list = self.get(path).with_context(|| format!("cannot list {path}"))?.unwrap_or_default();
        Ok(ObjectList::of(&list).items().to_vec())
    }

    /// In all namespaces. A resource that is not defined has no objects.
    pub fn list(&self, resource: &Resource) -> Result<Vec<Value>> {
        self.items(&resource.path_of_all())
    }

    pub fn pods_on(&self, node: &str) -> Result<Vec<Value>> {
        self.items(&format!("/api/v1/pods?fieldSelector={}", escape(&format!("spec.nodeName={node}"))))
    }

    pub fn pods_in(&self, namespace: &str) -> Result<Vec<Value>> {
        self.items(&inventory::resource("Pod").path(namespace, ""))
    }

    /// Returns the reason if a disruption budget or a webhook asks to try again.
    pub fn evict(&self, pod: &Value) -> Result<Option<String>> {
        let (name, options) = (Name::of(pod), json!({"preconditions": {"uid": Object::of(pod).uid()}}));
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name.name}, "deleteOptions": options});
        match self.send(Method::POST, &format!("{}/eviction", name.path("Pod")), &eviction)? {
            (StatusCode::NOT_FOUND | StatusCode::CONFLICT, _) | (_, Ok(_)) => Ok(None),
            (StatusCode::TOO_MANY_REQUESTS, Err(why)) => Ok(Some(why.to_string())),
            (_, Err(why)) => bail!("cannot evict pod {name}: {why}"),
        }
    }

    pub fn plan_move(&self, claim: &Name, to: &str, lost: bool) -> Result<MovePlan> {
        self.plan_move_as(claim, PlanMoveRequest { to: to.into(), lost, ..PlanMoveRequest::default() })
    }

    pub(crate) fn plan_move_as(&self, claim: &Name, options: PlanMoveRequest) -> Result<MovePlan> {
        let request = PlanMoveRequest { namespace: claim.namespace.clone(), claim: claim.name.clone(), ..options };
        connection::call_within(&self.access, REQUEST_MAX, async |channel| {
            ObserveClient::new(channel).plan_move(request.clone()).await
        })
    }

    /// By the handle of each volume. Empty if the node does not respond, or the user may not ask it.
    pub fn volume_needs(&self, node: &str) -> BTreeMap<String, Need> {
        let page = self.try_get(&format!("{}/proxy/volumes/needs", node_path(node))).unwrap_or_default();
        serde_json::from_str(&page.to_string()).unwrap_or_default()
    }
}
