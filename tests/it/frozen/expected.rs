//! The objects that an old release served, and their comparison with those that the binary under test serves.

use client::{Access, Client, Patience};
use objects::views::Object;
use protos::objects as pb;
use protos::objects::objects_client::ObjectsClient;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Objects by `KIND NAMESPACE/NAME`.
pub(crate) type Objects = BTreeMap<String, Value>;

pub(crate) fn fixture(level: u32, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("frozen/level-{level}/{file}"))
}

/// Reads one of the level's lists of objects.
pub(crate) fn recorded(level: u32, file: &str) -> Objects {
    let text = testkit::output(Command::new("xz").arg("-dc").arg(fixture(level, file)), "").unwrap();
    let mut recorded = Objects::new();
    for line in text.lines() {
        let object: Value = serde_json::from_str(line).unwrap();
        recorded.insert(name_of(&object), object);
    }
    assert!(!recorded.is_empty(), "{file} of level {level} is empty");
    recorded
}

/// Lists all objects of the kinds in `recorded`, each in its recorded API version.
pub(crate) fn served(kubeconfig: &Path, recorded: &Objects) -> Result<Objects, client::Error> {
    pki::tls::install_provider();
    // The sockets must be created on this thread, which is in the test's network namespace.
    let executor = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cluster = Client::with_patience(Access::read(kubeconfig)?, Patience::once());
    let types: BTreeSet<(&str, &str)> = recorded.values().map(type_of).collect();
    let mut served = Objects::new();
    for (api_version, kind) in types {
        let request = pb::ListRequest { key: Some(list_key(api_version, kind)), ..Default::default() };
        let call = cluster.call(async |channel| ObjectsClient::new(channel).list(request.clone()).await);
        for item in executor.block_on(call)?.items {
            let object: Value = serde_json::from_slice(&item.json).unwrap();
            served.insert(name_of(&object), object);
        }
    }
    Ok(served)
}

/// Returns a line for each recorded object that is missing or has changed.
pub(crate) fn differences(recorded: &Objects, served: &Objects) -> Vec<String> {
    let mut found = Vec::new();
    for (name, old) in recorded {
        match served.get(name) {
            None => found.push(format!("{name} is missing")),
            Some(new) if new == old => {}
            Some(new) => found.push(format!("{name} differs in {:?}", objects::json::differences(old, new))),
        }
    }
    found
}

/// Whether `record.sh` created the object, or a controller did so on its behalf.
pub(crate) fn is_from_user(object: &Value) -> bool {
    let object = Object::of(object);
    let name = object.name();
    ["shop", "blog"].contains(&object.namespace()) || name.starts_with("shop") || name.ends_with(".example.com")
}

/// The API version and the kind.
fn type_of(object: &Value) -> (&str, &str) {
    (object["apiVersion"].as_str().unwrap(), object["kind"].as_str().unwrap())
}

fn name_of(object: &Value) -> String {
    let (_, kind) = type_of(object);
    let object = Object::of(object);
    format!("{kind} {}/{}", object.namespace(), object.name())
}

fn list_key(api_version: &str, kind: &str) -> pb::Key {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let resource = match objects::registry::by_alias(kind) {
        Some(built_in) => built_in.plural.to_string(),
        // The custom resources of the fixtures have regular plurals.
        None => format!("{}s", kind.to_lowercase()),
    };
    pb::Key { group: group.into(), version: version.into(), resource, ..Default::default() }
}
