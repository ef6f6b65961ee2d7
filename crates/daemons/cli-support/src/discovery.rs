//! The resources that an API server offers, and their REST paths.

use crate::rest::Rest;
use anyhow::Result;
use objects::Value;
use objects::views::{APIResourceList, Object};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use std::collections::BTreeMap;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Resource {
    #[serde(skip)]
    pub api_version: String,
    /// The plural, followed by a slash for a subresource.
    pub name: String,
    pub kind: String,
    pub namespaced: bool,
    pub verbs: Option<Vec<String>>,
}

/// Makes text safe as a path segment or a query value.
pub fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

fn prefix(api_version: &str) -> String {
    match api_version.split_once('/') {
        Some((group, version)) => format!("/apis/{}/{}", escape(group), escape(version)),
        None => format!("/api/{}", escape(api_version)),
    }
}

impl Resource {
    /// The collection across all namespaces.
    pub fn path_of_all(&self) -> String {
        format!("{}/{}", prefix(&self.api_version), escape(&self.name))
    }

    /// An empty namespace means `default`, and an empty name means the collection.
    pub fn path(&self, namespace: &str, name: &str) -> String {
        let mut path = prefix(&self.api_version);
        if self.namespaced {
            path += &format!("/namespaces/{}", escape(if namespace.is_empty() { "default" } else { namespace }));
        }
        path += &format!("/{}", escape(&self.name));
        if !name.is_empty() {
            path += &format!("/{}", escape(name));
        }
        path
    }

    pub fn allows(&self, verb: &str) -> bool {
        self.verbs.iter().flatten().any(|offered| offered == verb)
    }
}

/// The resources of a group version, without subresources. Empty if the version is not served.
pub async fn resources(rest: &Rest, api_version: &str) -> Result<Vec<Resource>> {
    let list = rest.get(&prefix(api_version)).await?.unwrap_or_default();
    let all = APIResourceList::of(&list)
        .resources()
        .iter()
        .map(|one| Resource::deserialize(&*one.tree()))
        .collect::<Result<Vec<_>, _>>()?;
    let whole = all.into_iter().filter(|resource| !resource.name.contains('/'));
    Ok(whole.map(|resource| Resource { api_version: api_version.into(), ..resource }).collect())
}

/// Remembers the group versions that were looked up.
#[derive(Default)]
pub struct Catalog(BTreeMap<String, Vec<Resource>>);

impl Catalog {
    /// The resource of an object. A kind that is not found is looked up again next time, because its CRD may be new.
    pub async fn find(&mut self, rest: &Rest, object: &Value) -> Result<Option<Resource>> {
        let object = Object::of(object);
        let (api_version, kind) = (object.api_version(), object.kind());
        let among = |all: &Vec<Resource>| all.iter().find(|resource| resource.kind == kind).cloned();
        if let Some(known) = self.0.get(api_version).and_then(among) {
            return Ok(Some(known));
        }
        let all = resources(rest, api_version).await?;
        let found = among(&all);
        self.0.insert(api_version.into(), all);
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_leave_their_path_segment() {
        let roles =
            Resource { api_version: "a.io/v1".into(), name: "roles".into(), namespaced: true, ..Default::default() };
        assert_eq!(roles.path("", "x:y/z?w"), "/apis/a.io/v1/namespaces/default/roles/x%3Ay%2Fz%3Fw");
        assert_eq!(roles.path_of_all(), "/apis/a.io/v1/roles");
    }
}
