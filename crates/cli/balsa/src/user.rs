//! The user's verbs on objects: apply, get, describe, delete, logs, exec. kubectl does more; these
//! need nothing but this binary.

use crate::kinds;
use anyhow::{Result, bail};
use cli_support::connection::{Where, call, cluster, objects_client};
use cli_support::manifests;
use cli_support::output::{self, TableFormat};
use client::Access;
use objects::views::Object;
use objects::{Kind, Value, ValueExt, json, registry};
use protos::objects as pb;
use std::path::PathBuf;
use tokio_stream::StreamExt;

#[derive(clap::Args, Clone)]
pub(crate) struct Scope {
    #[command(flatten)]
    pub(crate) at: Where,
    /// Namespace to use. Defaults to the kubeconfig's namespace, or `default`.
    #[arg(short, long)]
    namespace: Option<String>,
}

impl Scope {
    pub(crate) fn namespace<'a>(&'a self, access: &'a Access) -> &'a str {
        self.namespace.as_deref().or(access.namespace.as_deref()).unwrap_or("default")
    }
}

pub(crate) use cli_support::output::print_table;

pub(crate) fn key(kind: &Kind, namespace: &str, name: &str) -> pb::Key {
    pb::Key {
        group: kind.group.into(),
        version: kind.version.into(),
        resource: kind.plural.into(),
        namespace: if kind.namespaced { namespace.into() } else { String::new() },
        name: name.into(),
    }
}

/// A name for a write, so that a retry through another master is applied once.
pub(crate) fn request_id() -> String {
    stdx::Rng::new(cli_support::seed()).uuid()
}

/// `TYPE NAME`, or `TYPE/NAME`.
fn target(access: &Access, words: &[String]) -> Result<(&'static Kind, Option<String>)> {
    match words {
        [one] => match one.split_once('/') {
            Some((kind, name)) => Ok((kinds::by_alias(access, kind)?, Some(name.into()))),
            None => Ok((kinds::by_alias(access, one)?, None)),
        },
        [kind, name] => Ok((kinds::by_alias(access, kind)?, Some(name.clone()))),
        _ => bail!("specify TYPE, TYPE NAME or TYPE/NAME"),
    }
}

/// `TYPE NAME NAME ...`, or `TYPE/NAME TYPE/NAME ...`.
fn targets_of(words: &[String], find: impl Fn(&str) -> Result<&'static Kind>) -> Result<Vec<(&'static Kind, String)>> {
    match words {
        [] => Ok(Vec::new()),
        [first, ..] if first.contains('/') => words
            .iter()
            .map(|word| match word.split_once('/') {
                Some((kind, name)) if !name.is_empty() => Ok((find(kind)?, name.to_string())),
                _ => bail!("{word}: expected TYPE/NAME; all arguments must use the same form"),
            })
            .collect(),
        [kind, names @ ..] => {
            let kind = find(kind)?;
            if let Some(word) = names.iter().find(|name| name.contains('/')) {
                bail!("{word}: a name cannot contain '/'; specify either TYPE NAME NAME or TYPE/NAME TYPE/NAME");
            }
            if names.is_empty() {
                bail!("specify the name of at least one object to delete");
            }
            Ok(names.iter().map(|name| (kind, name.clone())).collect())
        }
    }
}

/// A pod's name, as `verb` takes it: NAME or pod/NAME, and of no other kind.
pub(crate) fn pod_name(verb: &str, word: &str) -> Result<String> {
    let is_pod = |kind: &str| registry::by_alias(kind).is_some_and(|kind| kind.plural == "pods");
    match word.split_once('/') {
        None => Ok(word.into()),
        Some((kind, name)) if is_pod(kind) && !name.is_empty() => Ok(name.into()),
        Some(_) => bail!("{word}: {verb} requires a pod name; run `balsa get pods` to list the pods"),
    }
}

const LAST_APPLIED: &str = "balsa.dev/last-applied-configuration";

/// What takes `old` to `new` as a merge patch, deletions included.
fn difference(old: &Value, new: &Value) -> Value {
    let (Value::Object(old), Value::Object(new)) = (old, new) else { return new.clone() };
    let mut patch = objects::Map::new();
    for (field, value) in new {
        match old.get(field) {
            Some(before) if before.is_object() && value.is_object() => {
                patch.insert(field.clone(), difference(before, value));
            }
            _ => drop(patch.insert(field.clone(), value.clone())),
        }
    }
    for field in old.keys().filter(|field| !new.contains_key(*field)) {
        patch.insert(field.clone(), Value::Null);
    }
    Value::Object(patch)
}

pub(crate) fn apply(scope: &Scope, files: &[PathBuf]) -> Result<()> {
    let access = scope.at.access()?;
    let objects = manifests::read_located(files)?;
    if objects.is_empty() {
        bail!("no objects passed to apply");
    }
    each(objects, |located| {
        located.check()?;
        let done = apply_one(scope, &access, located.object).map_err(|error| error.context(located.place))?;
        println!("{done}");
        Ok(())
    })
}

/// Does something with each of several things. One that fails does not keep the others from it; all that
/// went wrong is told, and is an error in the end.
fn each<T>(all: Vec<T>, mut act: impl FnMut(T) -> Result<()>) -> Result<()> {
    let n = all.len();
    let failed: Vec<anyhow::Error> = all.into_iter().filter_map(|one| act(one).err()).collect();
    match failed.len() {
        0 => Ok(()),
        1 => Err(failed.into_iter().next().expect("there is one")),
        n_failed => {
            failed.iter().for_each(|error| eprintln!("error: {error:#}"));
            bail!("{n_failed} of {n} failed")
        }
    }
}

fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
}

/// The name that an object has. One that the cluster draws is another each time: it would never be found.
fn own_name(object: &Value) -> Result<String> {
    match (object.text("metadata.name"), object.text("metadata.generateName")) {
        ("", prefix) if !prefix.is_empty() => {
            bail!("{prefix}: cannot use generateName with apply: set metadata.name, or use `kubectl create`")
        }
        (name, _) => Ok(name.into()),
    }
}

/// Makes one object as it is asked for; says what was done.
fn apply_one(scope: &Scope, access: &Access, mut object: Value) -> Result<String> {
    let kind = kinds::of_object(access, Object::of(&object))?;
    let name = own_name(&object)?;
    let namespace = match object.text("metadata.namespace") {
        "" => scope.namespace(access).to_string(),
        namespace => namespace.to_string(),
    };
    let applied = object.to_string();
    object.object("metadata.annotations").insert(LAST_APPLIED.into(), applied.clone().into());
    let place = key(kind, &namespace, &name);
    let present = call(access, async |channel| {
        let request = pb::GetRequest { key: Some(place.clone()), ..Default::default() };
        match objects_client(channel).get(request).await {
            Ok(found) => Ok(found.map(Some)),
            Err(status) if status.code() == tonic::Code::NotFound => Ok(tonic::Response::new(None)),
            Err(status) => Err(status),
        }
    })?;
    let done = match present {
        None => {
            let request = pb::WriteRequest {
                key: Some(place),
                json: object.to_string().into(),
                request_id: request_id(),
                ..Default::default()
            };
            let made = call(access, async |channel| objects_client(channel).create(request.clone()).await)?;
            warn(&made.warnings);
            "created"
        }
        Some(found) => {
            let live: Value = serde_json::from_slice(&found.json)?;
            let before = live.annotation(LAST_APPLIED).unwrap_or("{}");
            let mut patch = difference(&serde_json::from_str(before)?, &serde_json::from_str(&applied)?);
            patch.object("metadata.annotations").insert(LAST_APPLIED.into(), applied.into());
            let request = pb::PatchRequest {
                key: Some(place),
                // A list is as the file says, and nothing else is in it.
                r#type: pb::patch_request::Type::Merge.into(),
                patch: patch.to_string().into(),
                request_id: request_id(),
                ..Default::default()
            };
            let after = call(access, async |channel| objects_client(channel).patch(request.clone()).await)?;
            warn(&after.warnings);
            if after.revision == found.revision { "unchanged" } else { "configured" }
        }
    };
    Ok(format!("{}/{name} {done}", kind.singular))
}

pub(crate) fn list(access: &Access, kind: &Kind, namespace: &str, selector: &str) -> Result<Vec<Value>> {
    let request =
        pb::ListRequest { key: Some(key(kind, namespace, "")), label_selector: selector.into(), ..Default::default() };
    let list = call(access, async |channel| objects_client(channel).list(request.clone()).await)?;
    list.items.iter().map(|item| Ok(serde_json::from_slice(&item.json)?)).collect()
}

pub(crate) fn get_one(access: &Access, kind: &Kind, namespace: &str, name: &str) -> Result<Value> {
    let request = pb::GetRequest { key: Some(key(kind, namespace, name)), ..Default::default() };
    let object = call(access, async |channel| objects_client(channel).get(request.clone()).await)?;
    Ok(serde_json::from_slice(&object.json)?)
}

/// Prints rows as wide as they need, columns two spaces apart.
pub(crate) fn get(scope: &Scope, words: &[String], all: bool, selector: &str, output: TableFormat) -> Result<()> {
    let access = scope.at.access()?;
    let namespace = if all { "" } else { scope.namespace(&access) };
    if words == ["all"] {
        return get_all(&access, namespace, selector, output);
    }
    let (kind, name) = target(&access, words)?;
    let objects = match &name {
        Some(name) => vec![get_one(&access, kind, scope.namespace(&access), name)?],
        None => list(&access, kind, namespace, selector)?,
    };
    if output == TableFormat::Json {
        let value = match name {
            Some(_) => objects.into_iter().next().unwrap_or_default(),
            None => json!({"kind": "List", "apiVersion": "v1", "items": objects}),
        };
        println!("{}", serde_json::to_string_pretty(&value)?);
        return Ok(());
    }
    if objects.is_empty() {
        eprintln!("No resources found");
        return Ok(());
    }
    print_objects(kind, &objects, "", all, output);
    Ok(())
}

/// Lists the kinds of the category `all`. An empty namespace means every namespace.
fn get_all(access: &Access, namespace: &str, selector: &str, output: TableFormat) -> Result<()> {
    let kinds = objects::kinds().iter().filter(|kind| kind.categories.contains(&"all"));
    let mut lists =
        kinds.map(|kind| Ok((kind, list(access, kind, namespace, selector)?))).collect::<Result<Vec<_>>>()?;
    lists.retain(|(_, objects)| !objects.is_empty());
    if output == TableFormat::Json {
        let items: Vec<Value> = lists.into_iter().flat_map(|(_, objects)| objects).collect();
        println!("{}", serde_json::to_string_pretty(&json!({"kind": "List", "apiVersion": "v1", "items": items}))?);
        return Ok(());
    }
    if lists.is_empty() {
        eprintln!("No resources found");
    }
    for (i, (kind, objects)) in lists.iter().enumerate() {
        if i > 0 {
            println!("");
        }
        print_objects(kind, objects, &format!("{}/", kind.singular), namespace.is_empty(), output);
    }
    Ok(())
}

fn print_objects(kind: &Kind, objects: &[Value], prefix: &str, all: bool, output: TableFormat) {
    let shown: Vec<usize> =
        (0..kind.columns.len()).filter(|i| output == TableFormat::Wide || kind.columns[*i].priority == 0).collect();
    let with_namespace = all && kind.namespaced;
    let mut header = vec!["NAME".to_string()];
    header.extend(shown.iter().map(|i| kind.columns[*i].name.to_uppercase()));
    if with_namespace {
        header.insert(0, "NAMESPACE".into());
    }
    let mut rows = vec![header];
    for object in objects {
        let cells = kind.cells(object, cli_support::now());
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), ToString::to_string);
        let mut row = vec![format!("{prefix}{}", object.text("metadata.name"))];
        row.extend(shown.iter().map(|i| text(&cells[*i])));
        if with_namespace {
            row.insert(0, object.text("metadata.namespace").into());
        }
        rows.push(row);
    }
    print_table(&rows);
}

/// The object as indented text, and its events.
pub(crate) fn describe(scope: &Scope, words: &[String]) -> Result<()> {
    let access = scope.at.access()?;
    let (kind, Some(name)) = target(&access, words)? else {
        bail!("specify the object to describe as TYPE NAME or TYPE/NAME")
    };
    let object = get_one(&access, kind, scope.namespace(&access), &name)?;
    fn show(value: &Value, indent: usize) {
        let pad = " ".repeat(indent);
        match value {
            Value::Object(fields) => {
                for (field, inner) in fields.iter().filter(|(field, _)| *field != LAST_APPLIED) {
                    match inner {
                        Value::Object(_) | Value::Array(_) => {
                            println!("{pad}{field}:");
                            show(inner, indent + 2);
                        }
                        Value::String(text) => println!("{pad}{field}: {text}"),
                        other => println!("{pad}{field}: {other}"),
                    }
                }
            }
            Value::Array(items) => {
                for item in items {
                    match item {
                        Value::Object(_) => {
                            println!("{pad}-");
                            show(item, indent + 2);
                        }
                        Value::String(text) => println!("{pad}- {text}"),
                        other => println!("{pad}- {other}"),
                    }
                }
            }
            other => println!("{pad}{other}"),
        }
    }
    show(&object, 0);
    let namespace = if kind.namespaced { scope.namespace(&access) } else { "default" };
    let events = list(&access, registry::must(registry::EVENT), namespace, "")?;
    let about = events.iter().filter(|event| event.text("involvedObject.uid") == object.text("metadata.uid"));
    let mut about: Vec<&Value> = about.collect();
    about.sort_by(|a, b| a.text("lastTimestamp").cmp(b.text("lastTimestamp")));
    println!("events:");
    for event in about {
        println!(
            "  {} {} {}: {}",
            event.text("lastTimestamp"),
            event.text("type"),
            event.text("reason"),
            event.text("message")
        );
    }
    Ok(())
}

pub(crate) fn delete(scope: &Scope, words: &[String], files: &[PathBuf], grace: Option<i64>) -> Result<()> {
    let access = scope.at.access()?;
    let mut targets = Vec::new();
    for located in manifests::read_located(files)? {
        let object = &located.object;
        let kind = located.check().and_then(|()| {
            kinds::of_object(&access, Object::of(object)).map_err(|error| error.context(located.place.clone()))
        });
        let namespace = match object.text("metadata.namespace") {
            "" => scope.namespace(&access).to_string(),
            namespace => namespace.to_string(),
        };
        targets.push((kind, namespace, object.text("metadata.name").to_string()));
    }
    for (kind, name) in targets_of(words, |alias| kinds::by_alias(&access, alias))? {
        targets.push((Ok(kind), scope.namespace(&access).to_string(), name));
    }
    match (targets.is_empty(), files.is_empty()) {
        (true, true) => bail!("specify the objects to delete as TYPE NAME, or pass -f FILE"),
        (true, false) => bail!("no objects passed to delete"),
        (false, _) => {}
    }
    each(targets, |(kind, namespace, name)| {
        let kind = kind?;
        let request = pb::DeleteRequest {
            key: Some(key(kind, &namespace, &name)),
            grace_period_seconds: grace,
            propagation: "Background".into(),
            request_id: request_id(),
            ..Default::default()
        };
        call(&access, async |channel| objects_client(channel).delete(request.clone()).await)?;
        println!("{}/{name} deleted", kind.singular);
        Ok(())
    })
}

pub(crate) fn logs(scope: &Scope, request: pb::LogsRequest) -> Result<()> {
    let access = scope.at.access()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let request = pb::LogsRequest { namespace: scope.namespace(&access).into(), ..request };
        let client = cluster(&access);
        let mut chunks = client.call(async |channel| objects_client(channel).logs(request.clone()).await).await?;
        while let Some(chunk) = chunks.next().await {
            output::bytes(&chunk.map_err(told)?.data);
        }
        Ok(())
    })
}

fn told(status: tonic::Status) -> anyhow::Error {
    anyhow::anyhow!("{}", status.message())
}

/// Runs a command in a container; its exit code becomes ours.
pub(crate) fn exec(scope: &Scope, pod: &str, container: &str, stdin: bool, command: &[String]) -> Result<()> {
    let access = scope.at.access()?;
    let start = pb::ExecStart {
        namespace: scope.namespace(&access).into(),
        pod: pod.into(),
        container: container.into(),
        command: command.to_vec(),
        stdin,
        ..Default::default()
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let code = runtime.block_on(cli_support::exec::run(&access, start))?;
    if code != 0 {
        std::process::exit(code);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(text: &str) -> Result<String, String> {
        let words: Vec<String> = text.split_whitespace().map(Into::into).collect();
        let found =
            targets_of(&words, |alias| anyhow::Context::context(registry::by_alias(alias), "unknown resource type"))
                .map_err(|error| error.to_string())?;
        Ok(found.iter().map(|(kind, name)| format!("{}/{name}", kind.plural)).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn several_things_are_named_at_once() {
        assert_eq!(targets("pod a b").unwrap(), "pods/a pods/b");
        assert_eq!(targets("po/a deploy/b").unwrap(), "pods/a deployments/b");
        assert_eq!(targets("").unwrap(), "");
        assert_eq!(targets("pod").unwrap_err(), "specify the name of at least one object to delete");
        assert!(targets("pod a po/b").unwrap_err().starts_with("po/b: a name cannot contain"));
        assert!(targets("po/a b").unwrap_err().starts_with("b: expected TYPE/NAME"));
        assert!(targets("po/").is_err());
    }

    #[test]
    fn logs_and_exec_take_pods_alone() {
        for word in ["web", "pod/web", "pods/web", "po/web"] {
            assert_eq!(pod_name("logs", word).unwrap(), "web");
        }
        let why = "node/web: logs requires a pod name; run `balsa get pods` to list the pods";
        assert_eq!(pod_name("logs", "node/web").unwrap_err().to_string(), why);
        assert!(pod_name("exec", "pod/").is_err());
    }

    #[test]
    fn what_cannot_be_applied_is_told() {
        assert_eq!(own_name(&json!({"metadata": {"name": "a", "generateName": "b-"}})).unwrap(), "a");
        let why = own_name(&json!({"metadata": {"generateName": "b-"}})).unwrap_err().to_string();
        assert!(why.starts_with("b-: cannot use generateName with apply: set metadata.name"), "{why}");
    }

    #[test]
    fn one_failure_does_not_end_what_else_is_to_be_done() {
        let mut done = Vec::new();
        let act = |n: i32| {
            done.push(n);
            if n % 2 == 0 { Ok(()) } else { bail!("{n} is odd") }
        };
        assert_eq!(each(vec![1, 2, 3, 4], act).unwrap_err().to_string(), "2 of 4 failed");
        assert_eq!(done, [1, 2, 3, 4]);
        assert_eq!(each(vec![1, 2], |n| if n == 1 { bail!("no") } else { Ok(()) }).unwrap_err().to_string(), "no");
    }
}
