//! The objects of a cluster, as far as they could be listed. An object is present, absent or unknown.

use anyhow::{Context, Result};
use cli_support::discovery::Resource;
use cli_support::rest::Rest;
use objects::kinds::node::{CAPABILITY_DETACHED, has_capability};
use objects::views::Object;
use objects::{Value, registry};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default)]
pub(crate) struct Inventory {
    /// By kind and namespace, and then by name.
    lists: BTreeMap<(String, String), BTreeMap<String, Value>>,
    /// The kinds and namespaces of which all objects are here. An empty namespace stands for all.
    complete: BTreeSet<(String, String)>,
}

/// The resource of a built-in kind, or of a kind of the Gateway API.
pub(crate) fn resource(kind: &str) -> Resource {
    let (api_version, name, namespaced) = match registry::served().find(|served| served.kind.kind == kind) {
        Some(served) => (served.kind.api_version(), served.kind.plural.into(), served.kind.namespaced),
        None if kind == "GatewayClass" => ("gateway.networking.k8s.io/v1".into(), "gatewayclasses".into(), false),
        None => ("gateway.networking.k8s.io/v1".into(), kind.to_lowercase() + "s", true),
    };
    Resource { api_version, name, kind: kind.into(), namespaced, verbs: None }
}

impl Inventory {
    pub(crate) fn add(&mut self, object: Value) {
        let list = self.lists.entry((Object::of(&object).kind().into(), Object::of(&object).namespace().into()));
        list.or_default().insert(Object::of(&object).name().into(), object);
    }

    pub(crate) fn set_complete(&mut self, kind: &str, namespace: &str) {
        self.complete.insert((kind.into(), namespace.into()));
    }

    pub(crate) async fn load(&mut self, rest: &Rest, kinds: &[&str], namespace: &str) -> Result<()> {
        for kind in kinds {
            if !self.knows(kind, namespace) {
                let (resource, scope) = (resource(kind), if namespace.is_empty() { None } else { Some(namespace) });
                let listed = crate::source::list(rest, &resource, scope).await;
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
    pub(crate) async fn try_load(&mut self, rest: &Rest, kinds: &[&str], namespace: &str) {
        for kind in kinds {
            drop(self.load(rest, &[kind], namespace).await);
        }
    }

    pub(crate) fn knows(&self, kind: &str, namespace: &str) -> bool {
        [namespace, ""].iter().any(|namespace| self.complete.contains(&(kind.into(), namespace.to_string())))
    }

    pub(crate) fn get(&self, kind: &str, namespace: &str, name: &str) -> Option<&Value> {
        self.lists.get(&(kind.into(), namespace.into()))?.get(name)
    }

    pub(crate) fn all<'a>(&'a self, kind: &str, namespace: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        self.lists.get(&(kind.into(), namespace.into())).into_iter().flat_map(BTreeMap::values)
    }

    /// In all namespaces.
    pub(crate) fn of_kinds<'a>(&'a self, kinds: &'a [&str]) -> impl Iterator<Item = &'a Value> {
        self.lists.iter().filter(|((kind, _), _)| kinds.contains(&kind.as_str())).flat_map(|(_, list)| list.values())
    }

    /// Also true if no node is known.
    pub(crate) fn all_workers_have(&self, capability: &str) -> bool {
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
