//! Creates or updates one object, with its owners, its status and its field managers.

use super::{DIGEST, body, digest, may_change, update};
use crate::classify::is_built_in;
use crate::hold;
use crate::report::{Entry, Outcome};
use anyhow::{Context, Result};
use cli_support::discovery::{Catalog, Resource};
use cli_support::rest::{self, JSON, Rest};
use http::Method;
use objects::{Value, ValueExt, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A new CRD is served after a moment.
const DISCOVERY_ATTEMPTS: u32 = 20;
const DISCOVERY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Writer<'a> {
    rest: &'a Rest,
    catalog: Catalog,
    /// The target's UID for each of the source's.
    uids: BTreeMap<String, String>,
    /// The source's UIDs of all objects that are imported.
    planned: BTreeSet<String>,
}

/// Without them, the next server-side apply of Helm or a GitOps tool would conflict with the imported values.
fn managed_fields(object: &Value) -> Option<Vec<&Value>> {
    let all: Vec<&Value> =
        object.items("metadata.managedFields").iter().filter(|one| one.text("subresource").is_empty()).collect();
    all.iter().any(|one| one.text("operation") == "Apply").then_some(all)
}

impl<'a> Writer<'a> {
    pub(super) fn new(rest: &'a Rest, entries: &[Entry]) -> Writer<'a> {
        let uids = entries.iter().filter_map(|entry| entry.object.as_ref()?.at("metadata.uid").as_str());
        Writer { rest, catalog: Catalog::default(), uids: BTreeMap::new(), planned: uids.map(String::from).collect() }
    }

    /// The references to imported owners, and whether all of those exist. The garbage collector would delete an object
    /// with any other reference.
    fn owners(&self, object: &Value) -> (Vec<Value>, bool) {
        let wanted =
            object.items("metadata.ownerReferences").iter().filter(|owner| self.planned.contains(owner.text("uid")));
        let mapped = wanted.clone().filter_map(|owner| {
            let mut owner = owner.clone();
            owner.set("uid", self.uids.get(owner.text("uid"))?.as_str());
            Some(owner)
        });
        let mapped: Vec<Value> = mapped.collect();
        let is_complete = mapped.len() == wanted.count();
        (mapped, is_complete)
    }

    async fn resource(&mut self, object: &Value) -> Result<Resource> {
        for _ in 1..DISCOVERY_ATTEMPTS {
            if let Some(resource) = self.catalog.find(self.rest, object).await? {
                return Ok(resource);
            }
            tokio::time::sleep(DISCOVERY_PAUSE).await;
        }
        self.catalog.find(self.rest, object).await?.context("the target does not serve this kind")
    }

    /// Returns the outcome, and whether `finish` is due. A workload that is held stays so.
    pub(super) async fn write(&mut self, object: &Value, is_stopped: bool) -> Result<(Outcome, bool)> {
        let (resource, namespace) = (self.resource(object).await?, object.text("metadata.namespace"));
        let path = resource.path(namespace, object.text("metadata.name"));
        let (mut body, (owners, has_all_owners)) = (body(object), self.owners(object));
        let is_pending = !has_all_owners || managed_fields(object).is_some();
        let mark = if is_pending { "pending".into() } else { digest(object) };
        body.object("metadata.annotations").insert(DIGEST.into(), mark.into());
        if !owners.is_empty() {
            body.set("metadata.ownerReferences", owners);
        }
        let (stored, outcome) = match self.rest.get(&path).await? {
            Some(present) if !may_change(&present) => (present, Outcome::Kept),
            Some(present) if present.annotation(DIGEST) == Some(&digest(object)) => (present, Outcome::Unchanged),
            Some(present) => {
                let released = hold::released(&present);
                let mut update = update::of(body, released.as_ref().unwrap_or(&present));
                // A pod that has started cannot be held again.
                if released.is_some() || (is_stopped && resource.kind != "Pod") {
                    hold::hold(&mut update.body);
                }
                let body = update.body.to_string().into();
                let response = self.rest.send(update.method, &path, update.content_type, body).await?;
                (rest::document(&response)?, Outcome::Updated)
            }
            None => {
                if is_stopped {
                    hold::hold(&mut body);
                }
                let response =
                    self.rest.send(Method::POST, &resource.path(namespace, ""), JSON, body.to_string().into()).await?;
                (rest::document(&response)?, Outcome::Created)
            }
        };
        self.uids.insert(object.text("metadata.uid").into(), stored.text("metadata.uid").into());
        // Operators keep state there. It is written before they start, and never over the target's own.
        let lacks_status = !is_built_in(object) && object.at("status").is_object() && stored.at("status").is_null();
        if lacks_status && outcome != Outcome::Kept {
            let status = json!({"status": object.at("status")});
            self.rest.merge(&format!("{path}/status"), &status).await.context("writing the status")?;
        }
        let is_written = matches!(outcome, Outcome::Created | Outcome::Updated);
        Ok((outcome, is_pending && is_written))
    }

    /// Adds the owners that were created later, and the managed fields.
    pub(super) async fn finish(&mut self, object: &Value) -> Result<()> {
        let path = self.resource(object).await?.path(object.text("metadata.namespace"), object.text("metadata.name"));
        let (owners, has_all_owners) = self.owners(object);
        let mut patch = json!({"metadata": {}});
        if !owners.is_empty() {
            patch.set("metadata.ownerReferences", owners);
        }
        if let Some(managers) = managed_fields(object) {
            patch.set("metadata.managedFields", json!(managers));
        }
        if has_all_owners {
            patch.set("metadata.annotations", json!({DIGEST: digest(object)}));
        }
        self.rest.merge(&path, &patch).await?;
        anyhow::ensure!(has_all_owners, "it was created without the reference to an owner that failed");
        Ok(())
    }
}
