//! Creates or updates one object, with its owners, its status and its field managers.

use super::{DIGEST, body, digest, may_change, update};
use crate::classify::is_built_in;
use anyhow::{Context, Result};
use cli_support::discovery::{Catalog, Resource};
use cli_support::rest::{self, JSON, Rest};
use http::Method;
use inventory::entry::{Entry, Outcome};
use inventory::hold;
use objects::views::{ManagedFieldsEntry, Object, OwnerReference};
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
fn managed_fields(object: &Value) -> Option<Vec<ManagedFieldsEntry<'_>>> {
    let entries = Object::of(object).metadata().managed_fields().iter();
    let all = Vec::from_iter(entries.filter(|one| one.subresource().is_none_or(str::is_empty)));
    all.iter().any(|one| one.operation() == "Apply").then_some(all)
}

impl<'a> Writer<'a> {
    pub(super) fn new(rest: &'a Rest, entries: &[Entry]) -> Writer<'a> {
        let uids = entries
            .iter()
            .filter_map(|entry| Some(Object::of(entry.object.as_ref()?).uid()))
            .filter(|uid| !uid.is_empty());
        Writer { rest, catalog: Catalog::default(), uids: BTreeMap::new(), planned: uids.map(String::from).collect() }
    }

    /// The references to imported owners, and whether all of those exist. The garbage collector would delete an object
    /// with any other reference.
    fn owners(&self, object: &Value) -> (Vec<Value>, bool) {
        let wanted =
            Object::of(object).metadata().owner_references().iter().filter(|owner| self.planned.contains(owner.uid()));
        let mapped = wanted.clone().filter_map(|owner| {
            let uid = self.uids.get(owner.uid())?.as_str();
            let mut owner = owner.to_value();
            OwnerReference::edit(&mut owner).uid().set(uid);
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
        let (resource, namespace) = (self.resource(object).await?, Object::of(object).namespace());
        let path = resource.path(namespace, Object::of(object).name());
        let (mut body, (owners, has_all_owners)) = (body(object), self.owners(object));
        let is_pending = !has_all_owners || managed_fields(object).is_some();
        let mark = if is_pending { "pending".into() } else { digest(object) };
        Object::edit(&mut body).metadata().annotations().insert(DIGEST, mark);
        if !owners.is_empty() {
            Object::edit(&mut body).metadata().owner_references().set(owners);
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
        self.uids.insert(Object::of(object).uid().into(), Object::of(&stored).uid().into());
        // Operators keep state there. It is written before they start, and never over the target's own.
        let lacks_status =
            !is_built_in(object) && Object::of(object).status().is_object() && !Object::of(&stored).status().is_set();
        if lacks_status && outcome != Outcome::Kept {
            let status = json!({"status": Object::of(object).status()});
            self.rest.merge(&format!("{path}/status"), &status).await.context("writing the status")?;
        }
        let is_written = matches!(outcome, Outcome::Created | Outcome::Updated);
        Ok((outcome, is_pending && is_written))
    }

    /// Adds the owners that were created later, and the managed fields.
    pub(super) async fn finish(&mut self, object: &Value) -> Result<()> {
        let path = self.resource(object).await?.path(Object::of(object).namespace(), Object::of(object).name());
        let (owners, has_all_owners) = self.owners(object);
        let mut patch = json!({"metadata": {}});
        if !owners.is_empty() {
            Object::edit(&mut patch).metadata().owner_references().set(owners);
        }
        if let Some(managers) = managed_fields(object) {
            Object::edit(&mut patch).metadata().managed_fields().set(json!(managers));
        }
        if has_all_owners {
            Object::edit(&mut patch).metadata().annotations().set(json!({DIGEST: digest(object)}));
        }
        self.rest.merge(&path, &patch).await?;
        anyhow::ensure!(has_all_owners, "it was created without the reference to an owner that failed");
        Ok(())
    }
}
