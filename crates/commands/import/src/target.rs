//! Checks the planned objects against the Balsa cluster with dry runs, and creates them.

use crate::classify::{definition_of, is_built_in};
use crate::report::{Category, Entry, Outcome, Report};
use crate::update;
use anyhow::{Context, Result};
use cli_support::discovery::{Catalog, Resource};
use cli_support::progress::Progress;
use cli_support::rest::{self, JSON, Rest};
use http::{Method, StatusCode, header};
use objects::{Value, ValueExt, json};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// On an imported object: a digest of the source's object, or `pending` while a second write is due.
pub(crate) const DIGEST: &str = "import.balsa.dev/digest";
/// A new CRD is served after a moment.
const DISCOVERY_ATTEMPTS: u32 = 20;
const DISCOVERY_PAUSE: Duration = Duration::from_millis(100);

/// `$KUBECONFIG` often still names the source. `version` is the server's response to `/version`.
pub(crate) fn require_balsa(version: &Value, address: &str) -> Result<()> {
    let named = version.text("gitVersion");
    anyhow::ensure!(
        named.contains("+balsa"),
        "the target at {address} is not a Balsa cluster (its version is {named:?}); pass the Balsa cluster's \
         kubeconfig with --kubeconfig, or pass --offline"
    );
    Ok(())
}

/// The object as it is first written.
fn body(object: &Value) -> Value {
    let mut body = object.clone();
    for field in ["metadata.uid", "metadata.ownerReferences", "metadata.managedFields"] {
        body.remove_at(field);
    }
    body
}

fn digest(object: &Value) -> String {
    let mut content = body(object);
    content.remove_at("status");
    Sha256::digest(content.to_string()).iter().take(12).map(|byte| format!("{byte:02x}")).collect()
}

/// An import changes only what it created, and the default ServiceAccount, which always exists.
fn may_change(present: &Value) -> bool {
    present.annotation(DIGEST).is_some()
        || (present.text("kind"), present.text("metadata.name")) == ("ServiceAccount", "default")
}

/// The text of a header such as `299 - "text"`.
fn warning(value: &header::HeaderValue) -> String {
    let text = String::from_utf8_lossy(value.as_bytes());
    let quoted = text.find('"').map_or(&*text, |at| &text[at..]);
    serde_json::from_str(quoted).unwrap_or_else(|_| quoted.into())
}

async fn check_one(rest: &Rest, resource: &Resource, namespaces: &BTreeSet<String>, entry: &mut Entry) -> Result<()> {
    let Some(mut body) = entry.object.as_ref().map(body) else { return Ok(()) };
    if let Some(present) = rest.get(&resource.path(&entry.namespace, &entry.name)).await? {
        if !may_change(&present) {
            entry.note(Category::Unchanged, "exists in the target, and is kept as it is there");
            return Ok(());
        }
        for object in entry.object.iter_mut().chain([&mut body]) {
            crate::classes::keep_passthrough(object, &present);
        }
        let is_current = present.annotation(DIGEST) == Some(&digest(&body));
        let (update, path) = (update::of(body, &present), resource.path(&entry.namespace, &entry.name));
        let body = update.body.to_string().into();
        let response = rest.send(update.method, &format!("{path}?dryRun=All"), update.content_type, body).await?;
        response.headers().get_all(header::WARNING).iter().for_each(|one| entry.note(Category::Limited, warning(one)));
        if response.status() == StatusCode::UNPROCESSABLE_ENTITY && !is_current {
            let why = rest::message(&response);
            entry.note(Category::Unsupported, format!("cannot be updated; delete it in the target first: {why}"));
        }
        return Ok(());
    }
    // The namespace does not exist yet, so another one stands in for it.
    let namespace = if namespaces.contains(&entry.namespace) { entry.namespace.as_str() } else { "default" };
    if resource.namespaced {
        body.set("metadata.namespace", namespace);
    }
    let path = format!("{}?dryRun=All", resource.path(namespace, ""));
    let response = rest.send(Method::POST, &path, JSON, body.to_string().into()).await?;
    response.headers().get_all(header::WARNING).iter().for_each(|one| entry.note(Category::Limited, warning(one)));
    match response.status() {
        status if status.is_success() || status == StatusCode::CONFLICT => {}
        StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY | StatusCode::METHOD_NOT_ALLOWED => {
            entry.note(Category::Unsupported, rest::message(&response));
        }
        // Admission can need an object that is imported earlier.
        _ => entry.note(Category::Unchanged, format!("could not be checked: {}", rest::message(&response))),
    }
    Ok(())
}

/// The namespace and name of the Helm release that an object records or belongs to.
fn release_of(object: &Value) -> Option<(String, String)> {
    let (namespace, name) = if object.text("type") == "helm.sh/release.v1" {
        (object.text("metadata.namespace"), object.text("metadata.labels.name"))
    } else {
        (object.annotation("meta.helm.sh/release-namespace")?, object.annotation("meta.helm.sh/release-name")?)
    };
    Some((namespace.into(), name.into()))
}

/// Skips each release that Helm has written in the target. Its objects would no longer match its newest revision.
async fn skip_continued_releases(rest: &Rest, report: &mut Report) -> Result<()> {
    let release = |entry: &Entry| release_of(entry.object.as_ref()?);
    for one in report.entries.iter().filter_map(release).collect::<BTreeSet<_>>() {
        let (namespace, name) = &one;
        let is_plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
        if namespace.is_empty() || !is_plain(namespace) || !is_plain(name) {
            continue;
        }
        let path = format!("/api/v1/namespaces/{namespace}/secrets?labelSelector=owner%3Dhelm,name%3D{name}");
        let revisions = rest.get(&path).await?.unwrap_or_default();
        if revisions.items("items").iter().all(may_change) {
            continue;
        }
        for entry in report.entries.iter_mut().filter(|entry| release(entry).as_ref() == Some(&one)) {
            entry.note(Category::Skipped, format!("the Helm release {name} has its own revisions in the target"));
        }
    }
    Ok(())
}

/// What an earlier version of a Compose file left running or reachable.
async fn add_leftovers(rest: &Rest, report: &mut Report) -> Result<()> {
    const KINDS: [(&str, &str, &str); 5] = [
        ("Service", "api/v1", "services"),
        ("NetworkPolicy", "apis/networking.k8s.io/v1", "networkpolicies"),
        ("Deployment", "apis/apps/v1", "deployments"),
        ("DaemonSet", "apis/apps/v1", "daemonsets"),
        ("Job", "apis/batch/v1", "jobs"),
    ];
    let Some(namespace) = report.project_namespace.clone() else { return Ok(()) };
    for (kind, api, resource) in KINDS {
        let path = format!("/{api}/namespaces/{}/{resource}", cli_support::discovery::escape(&namespace));
        let listed = rest.get(&path).await?.unwrap_or_default();
        for present in listed.items("items").iter().filter(|one| one.annotation(DIGEST).is_some()) {
            let name = present.text("metadata.name");
            if !report.entries.iter().any(|entry| entry.kind == kind && entry.name == name) {
                let note = format!("it stays in effect until `kubectl delete -n {namespace} {resource}/{name}`");
                report.entries.push(Entry::about(kind, name, Category::Leftover, note));
            }
        }
    }
    Ok(())
}

/// Moves the entries that the target rejects or warns about to their category.
pub(crate) async fn check(rest: &Rest, report: &mut Report) -> Result<()> {
    let progress = Progress::start("Checking the objects");
    let listed = rest.get("/api/v1/namespaces").await.context("cannot read the target cluster")?.unwrap_or_default();
    let namespaces = listed.items("items").iter().map(|one| one.text("metadata.name").to_string()).collect();
    skip_continued_releases(rest, report).await?;
    add_leftovers(rest, report).await?;
    let (mut catalog, mut definitions) = (Catalog::default(), Vec::new());
    for entry in &mut report.entries {
        let Some(object) = &entry.object else { continue };
        progress.step(format!("Checking {}", entry.kind));
        match catalog.find(rest, object).await? {
            Some(resource) => check_one(rest, &resource, &namespaces, entry).await?,
            None if definition_of(object, definitions.iter()).is_some() => {}
            None => {
                let note = format!("the target does not serve this kind in {}", object.text("apiVersion"));
                entry.note(Category::Unsupported, note);
            }
        }
        if entry.kind == "CustomResourceDefinition" {
            definitions.extend(entry.object.clone());
        }
    }
    Ok(())
}

struct Writer<'a> {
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

impl Writer<'_> {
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

    /// Returns the outcome, and whether `finish` is due.
    async fn write(&mut self, object: &Value) -> Result<(Outcome, bool)> {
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
                let update = update::of(body, &present);
                let body = update.body.to_string().into();
                let response = self.rest.send(update.method, &path, update.content_type, body).await?;
                (rest::document(&response)?, Outcome::Updated)
            }
            None => {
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
    async fn finish(&mut self, object: &Value) -> Result<()> {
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

/// An object that fails does not stop the others.
pub(crate) async fn apply(rest: &Rest, report: &mut Report) -> Result<()> {
    let progress = Progress::start("Creating the objects");
    let uids = report.entries.iter().filter_map(|entry| entry.object.as_ref()?.at("metadata.uid").as_str());
    let mut writer =
        Writer { rest, catalog: Catalog::default(), uids: BTreeMap::new(), planned: uids.map(String::from).collect() };
    let failed = |error: anyhow::Error| Outcome::Failed(format!("{error:#}"));
    let mut pending = Vec::new();
    for entry in &mut report.entries {
        let Some(object) = &entry.object else { continue };
        progress.step(format!("Creating {}", entry.kind));
        let (outcome, is_pending) = writer.write(object).await.unwrap_or_else(|error| (failed(error), false));
        entry.outcome = Some(outcome);
        if is_pending {
            pending.push(entry);
        }
    }
    for entry in pending {
        if let Some(object) = &entry.object
            && let Err(error) = writer.finish(object).await
        {
            entry.outcome = Some(failed(error));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_balsa_cluster_is_a_target() {
        let check = |version: &str| require_balsa(&json!({"gitVersion": version}), "a:6443").is_ok();
        assert_eq!(["v1.36.0+balsa-0.1.0", "v1.34.3+k3s1", ""].map(check), [true, false, false]);
    }
}
