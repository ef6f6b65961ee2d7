//! Checks the planned objects with dry runs, and decides what `--apply` does with each.

use super::{DIGEST, body, digest, may_change, update};
use crate::classify::definition_of;
use crate::ingress::controllers::keep_inherited;
use crate::report::Report;
use anyhow::Result;
use bytes::Bytes;
use cli_support::discovery::{Catalog, Resource};
use cli_support::progress::Progress;
use cli_support::rest::{self, JSON, Rest};
use compose::WORKLOADS;
use http::{Method, Response, StatusCode, header};
use inventory::Inventory;
use inventory::entry::{Action, Category, Entry};
use inventory::hold;
use objects::views::{Object, ObjectList, Secret, Service, Workload};
use objects::{Value, ValueExt};
use std::collections::BTreeSet;

/// The text of a header such as `299 - "text"`.
fn warning(value: &header::HeaderValue) -> String {
    let text = String::from_utf8_lossy(value.as_bytes());
    let quoted = text.find('"').map_or(&*text, |at| &text[at..]);
    serde_json::from_str(quoted).unwrap_or_else(|_| quoted.into())
}

fn add_warnings(entry: &mut Entry, response: &Response<Bytes>) {
    response.headers().get_all(header::WARNING).iter().for_each(|one| entry.note(Category::Limited, warning(one)));
}

/// Whether `present` has all that `wanted` has.
fn covers(present: &Value, wanted: &Value) -> bool {
    match (present, wanted) {
        (_, Value::Object(fields)) => {
            fields.iter().all(|(key, value)| covers(present.get(key).unwrap_or(&Value::Null), value))
        }
        (Value::Array(all), Value::Array(items)) => {
            all.len() == items.len() && all.iter().zip(items).all(|(one, item)| covers(one, item))
        }
        _ => wanted.is_null() || present == wanted,
    }
}

/// A Compose project's Job cannot change its pod, nor its Service become or stop being headless.
fn needs_replacement(wanted: &Value, present: &Value) -> bool {
    let is_headless = |service: Service| service.spec().cluster_ip() == "None";
    let is_leaving =
        WORKLOADS.contains(&Object::of(wanted).kind()) && Object::of(present).metadata().deletion_timestamp().is_some();
    let is_current = present.annotation(DIGEST) == Some(&digest(wanted))
        && objects::kinds::node::condition(present, "Failed") != "True";
    is_leaving
        || (Object::of(wanted).kind() == "Job" && !is_current)
        || is_headless(Service::of(wanted)) != is_headless(Service::of(present))
}

async fn check_update(rest: &Rest, path: &str, present: &Value, entry: &mut Entry) -> Result<()> {
    let Some(object) = &mut entry.object else { return Ok(()) };
    if !may_change(present) {
        let mut wanted = body(object);
        Object::edit(&mut wanted).status().remove();
        entry.action = Some(Action::KeepOwn);
        if covers(present, &wanted) {
            entry.note(Category::Unchanged, "exists in the target, and is kept as it is there");
        } else {
            entry.note(
                Category::Limited,
                "differs in the target, and is kept as it is there; compare it with `-o yaml`",
            );
        }
        return Ok(());
    }
    keep_inherited(object, present);
    let running = hold::released(present).unwrap_or_else(|| present.clone());
    if update::keep_running(object, &running) {
        entry.notes.push("it is stopped in the source, which does not stop it in the target".into());
    }
    let (is_current, update) = (present.annotation(DIGEST) == Some(&digest(object)), update::of(body(object), present));
    entry.action = Some(if is_current { Action::Keep } else { Action::Update });
    if let (Some(old), Some(new)) = (
        Workload::of(&running).spec().replicas().and_then(|n| u64::try_from(n).ok()),
        Workload::of(object).spec().replicas().and_then(|n| u64::try_from(n).ok()),
    ) && old != new
        && !is_current
    {
        entry.note(Category::Limited, format!("--apply scales it from {old} to {new} replicas in the target"));
    }
    let response = rest
        .send(update.method, &format!("{path}?dryRun=All"), update.content_type, update.body.to_string().into())
        .await?;
    add_warnings(entry, &response);
    if response.status() == StatusCode::UNPROCESSABLE_ENTITY && !is_current {
        let why = rest::message(&response);
        entry.note(Category::Unsupported, format!("cannot be updated; delete it in the target first: {why}"));
    }
    Ok(())
}

async fn check_creation(rest: &Rest, resource: &Resource, cluster: &Inventory, entry: &mut Entry) -> Result<()> {
    let Some(mut body) = entry.object.as_ref().map(body) else { return Ok(()) };
    entry.action = Some(if entry.replaces.is_empty() { Action::Create } else { Action::Replace });
    // The namespace does not exist yet, so another one stands in for it.
    let namespace =
        if cluster.get("Namespace", "", &entry.namespace).is_some() { entry.namespace.as_str() } else { "default" };
    if resource.namespaced {
        Object::edit(&mut body).metadata().namespace().set(namespace);
    }
    let path = format!("{}?dryRun=All", resource.path(namespace, ""));
    let response = rest.send(Method::POST, &path, JSON, body.to_string().into()).await?;
    add_warnings(entry, &response);
    match response.status() {
        status if status.is_success() || status == StatusCode::CONFLICT => {}
        StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY | StatusCode::METHOD_NOT_ALLOWED => {
            entry.note(Category::Unsupported, rest::message(&response));
        }
        // Admission can need an object that is imported earlier.
        _ => {
            entry.note(Category::Limited, format!("could not be checked before --apply: {}", rest::message(&response)))
        }
    }
    Ok(())
}

/// The namespace and name of the Helm release that an object records or belongs to.
fn release_of(object: &Value) -> Option<(String, String)> {
    let object = Secret::of(object);
    let (namespace, name) = if object.type_() == "helm.sh/release.v1" {
        (object.namespace(), object.metadata().labels().get("name").unwrap_or_default())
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
        if ObjectList::of(&revisions).items().iter().all(|revision| may_change(&revision.tree())) {
            continue;
        }
        for entry in report.entries.iter_mut().filter(|entry| release(entry).as_ref() == Some(&one)) {
            entry.note(Category::Skipped, format!("the Helm release {name} has its own revisions in the target"));
        }
    }
    Ok(())
}

/// What an earlier version of a Compose file left in the target. A workload that has changed its kind is replaced.
fn follow_project(report: &mut Report, namespace: &str, cluster: &Inventory) {
    for kind in WORKLOADS.into_iter().chain(["Service", "NetworkPolicy"]) {
        for present in cluster.all(kind, namespace).filter(|one| one.annotation(DIGEST).is_some()) {
            let name = Object::of(present).name();
            let succeeds = |other: &str| other == kind || (WORKLOADS.contains(&other) && WORKLOADS.contains(&kind));
            let Some(entry) = report.entries.iter_mut().find(|entry| entry.name == name && succeeds(&entry.kind))
            else {
                let resource = inventory::resource(kind).name;
                let note = format!("it stays in effect until `kubectl delete -n {namespace} {resource}/{name}`");
                report.entries.push(Entry::about(kind, name, Category::Leftover, note));
                continue;
            };
            if entry.object.is_none() {
                continue;
            }
            if entry.kind != kind || entry.object.as_ref().is_some_and(|wanted| needs_replacement(wanted, present)) {
                let effect = if kind == "Service" {
                    "its address changes"
                } else {
                    "it starts again after the old pods have exited"
                };
                entry.note(Category::Translated, format!("the {kind} in the target is deleted first, and {effect}"));
                entry.replaces.push(present.clone());
            }
        }
    }
}

/// Moves the entries that the target rejects or warns about to their category.
pub(crate) async fn check(rest: &Rest, cluster: &Inventory, report: &mut Report) -> Result<()> {
    let progress = Progress::start("Checking the objects");
    skip_continued_releases(rest, report).await?;
    if let Some(namespace) = report.project_namespace.clone() {
        follow_project(report, &namespace, cluster);
    }
    let (mut catalog, mut definitions) = (Catalog::default(), Vec::new());
    for entry in &mut report.entries {
        let Some(object) = &entry.object else { continue };
        progress.step(format!("Checking {}", entry.kind));
        match catalog.find(rest, object).await? {
            Some(resource) => {
                let (path, is_replaced) = (
                    resource.path(&entry.namespace, &entry.name),
                    entry.replaces.iter().any(|old| Object::of(old).kind() == entry.kind),
                );
                match rest.get(&path).await? {
                    Some(present) if !is_replaced => check_update(rest, &path, &present, entry).await?,
                    _ => check_creation(rest, &resource, cluster, entry).await?,
                }
            }
            None if definition_of(object, definitions.iter()).is_some() => entry.action = Some(Action::Create),
            None => {
                let note = format!("the target does not serve this kind in {}", Object::of(object).api_version());
                entry.note(Category::Unsupported, note);
            }
        }
        if entry.kind == "CustomResourceDefinition" {
            definitions.extend(entry.object.clone());
        }
    }
    Ok(())
}
