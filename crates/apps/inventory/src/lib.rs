//! What `balsa import`, `deploy` and `volume copy` know about a cluster.
//!
//! An `Inventory` has the objects as far as they could be listed, so each is present, absent or unknown. `pods` reads
//! workloads, and `causes` explains why an object does not work.

pub mod causes;
pub mod entry;
pub mod hold;
pub mod ingress;
pub mod pods;
pub mod target;
pub mod volume;

use anyhow::{Context, Result};
use cli_support::discovery::{Resource, escape};
use cli_support::rest::Rest;
use objects::kinds::node::{CAPABILITY_DETACHED, has_capability};
use objects::views::{Object, ObjectList};
use objects::{Value, json, registry};
use std::collections::{BTreeMap, BTreeSet};

pub const SYSTEM_NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];
const PAGE: usize = 500;

#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// By kind and namespace, and then by name.
    lists: BTreeMap<(String, String), BTreeMap<String, Value>>,
    /// The kinds and namespaces of which all objects are here. An empty namespace stands for all.
    complete: BTreeSet<(String, String)>,
}

/// The resource of a built-in kind, or of a kind of the Gateway API.
pub fn resource(kind: &str) -> Resource {
    let (api_version, name, namespaced) = match registry::served().find(|served| served.kind.kind == kind) {
        Some(served) => (served.kind.api_version(), served.kind.plural.into(), served.kind.namespaced),
        None if kind == "GatewayClass" => ("gateway.networking.k8s.io/v1".into(), "gatewayclasses".into(), false),
        None => ("gateway.networking.k8s.io/v1".into(), kind.to_lowercase() + "s", true),
    };
    Resource { api_version, name, kind: kind.into(), namespaced, verbs: None }
}

pub fn group_and_kind(object: &Value) -> (&str, &str) {
    let object = Object::of(object);
    (object.api_version().rsplit_once('/').map_or("", |(group, _)| group), object.kind())
}

/// `None` for a namespace that every cluster has.
pub fn namespace(name: &str) -> Option<Value> {
    let is_ordinary = !name.is_empty() && !SYSTEM_NAMESPACES.contains(&name);
    is_ordinary.then(|| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}))
}

pub async fn list(rest: &Rest, resource: &Resource, namespace: Option<&str>) -> Result<Vec<Value>> {
    let path = namespace.map_or_else(|| resource.path_of_all(), |namespace| resource.path(namespace, ""));
    let (mut items, mut token) = (Vec::new(), String::new());
    loop {
        let mut page = rest.get(&format!("{path}?limit={PAGE}&continue={}", escape(&token))).await?.unwrap_or_default();
        if let Some(Value::Array(listed)) = ObjectList::edit(&mut page).items().take() {
            items.extend(listed);
        }
        token = ObjectList::of(&page).metadata().continue_().into();
        if token.is_empty() {
            break;
        }
    }
    for item in &mut items {
        Object::edit(item).api_version().set(resource.api_version.as_str());
        Object::edit(item).kind().set(json!(resource.kind));
    }
    Ok(items)
}

impl Inventory {
    pub fn add(&mut self, object: Value) {
        let list = self.lists.entry((Object::of(&object).kind().into(), Object::of(&object).namespace().into()));
        list.or_default().insert(Object::of(&object).name().into(), object);
    }

    pub fn set_complete(&mut self, kind: &str, namespace: &str) {
        self.complete.insert((kind.into(), namespace.into()));
    }

    pub async fn load(&mut self, rest: &Rest, kinds: &[&str], namespace: &str) -> Result<()> {
        for kind in kinds {
            if !self.knows(kind, namespace) {
                let (resource, scope) = (resource(kind), if namespace.is_empty() { None } else { Some(namespace) });
                let listed = list(rest, &resource, scope).await;
                listed
                    .with_context(|| format!("cannot list {}", resource.name))?
                    .into_iter()
                    .for_each(|one| self.add(one));
                self.set_complete(kind, namespace);
            }
        }
        Ok(())
    }

    /// A kind that cannot be listed stays unknown.
    pub async fn try_load(&mut self, rest: &Rest, kinds: &[&str], namespace: &str) {
        for kind in kinds {
            drop(self.load(rest, &[kind], namespace).await);
        }
    }

    pub fn knows(&self, kind: &str, namespace: &str) -> bool {
        [namespace, ""].iter().any(|namespace| self.complete.contains(&(kind.into(), namespace.to_string())))
    }

    pub fn get(&self, kind: &str, namespace: &str, name: &str) -> Option<&Value> {
        self.lists.get(&(kind.into(), namespace.into()))?.get(name)
    }

    pub fn all<'a>(&'a self, kind: &str, namespace: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        self.lists.get(&(kind.into(), namespace.into())).into_iter().flat_map(BTreeMap::values)
    }

    /// In all namespaces.
    pub fn of_kinds<'a>(&'a self, kinds: &'a [&str]) -> impl Iterator<Item = &'a Value> {
        self.lists.iter().filter(|((kind, _), _)| kinds.contains(&kind.as_str())).flat_map(|(_, list)| list.values())
    }

    /// Also true if no node is known.
    pub fn all_workers_have(&self, capability: &str) -> bool {
        self.all("Node", "").all(|node| has_capability(node, capability) || has_capability(node, CAPABILITY_DETACHED))
    }
}

impl FromIterator<Value> for Inventory {
    fn from_iter<T: IntoIterator<Item = Value>>(objects: T) -> Inventory {
        let mut inventory = Inventory::default();
        objects.into_iter().for_each(|object| inventory.add(object));
        inventory
    }
}
