//! Lists of repositories, tags, referrers and images.

use super::{Call, json};
use crate::access::authorize;
use crate::catalog::Contents;
use crate::catalog::references::users;
use crate::{Catalog, Error, Registry};
use axum::response::{IntoResponse, Response};
use objects::{Value, json, registry};
use oci::extension::{ListedImage, Listing};
use oci::manifest::INDEX;
use oci::{Digest, Image, Reference, Repository};
use state::View;
use std::collections::BTreeSet;

/// Of one page, so that a response stays near the size of a manifest.
const NAMES_MAX: usize = 2_000;

type Link = Option<[(&'static str, String); 1]>;

/// The link to the page after `last`, with the request's other parameters.
fn next_page(call: &Call, last: &str) -> Link {
    let others =
        form_urlencoded::parse(call.head.uri.query().unwrap_or("").as_bytes()).filter(|(key, _)| key != "last");
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(others).append_pair("last", last).finish();
    Some([("link", format!("<{}?{query}>; rel=\"next\"", call.head.uri.path()))])
}

/// Applies the parameters `n` and `last` to sorted names.
fn page(call: &Call, names: impl IntoIterator<Item = String>) -> Result<(Link, Vec<String>), Error> {
    let length = call.parameter("n").map_or(Ok(NAMES_MAX), |n| n.parse());
    let length = length.map_err(|_| Error::BadRequest("n must be a number of entries".into()))?;
    let last = call.parameter("last").unwrap_or_default();
    let mut following = names.into_iter().filter(|name| *name > last);
    let names = Vec::from_iter(following.by_ref().take(length.min(NAMES_MAX)));
    Ok((following.next().and(names.last()).and_then(|last| next_page(call, last)), names))
}

fn referrers(call: &Call, contents: &Contents, subject: Digest) -> Result<Response, Error> {
    let wanted = call.parameter("artifactType");
    let mut last: Option<Digest> = call.parameter("last").map(|last| last.parse()).transpose()?;
    let (mut found, mut n_bytes, mut link) = (Vec::<Value>::new(), 0, None);
    for (digest, stored) in &contents.manifests {
        let manifest = &stored.manifest;
        if manifest.subject != Some(subject)
            || Some(*digest) <= last
            || wanted.is_some() && wanted != manifest.artifact_type
        {
            continue;
        }
        if n_bytes >= oci::manifest::BYTES_MAX as u64 {
            link = last.and_then(|last| next_page(call, &last.to_string()));
            break;
        }
        let mut descriptor = json!({"mediaType": manifest.media_type, "digest": digest, "size": stored.size});
        if let Some(artifact_type) = &manifest.artifact_type {
            descriptor["artifactType"] = json!(artifact_type);
        }
        if let Some(annotations) = &manifest.annotations {
            descriptor["annotations"] = serde_json::from_str(annotations).map_err(Error::internal)?;
        }
        found.push(descriptor);
        (n_bytes, last) = (n_bytes + stored.size, Some(*digest));
    }
    let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": found});
    let filters = wanted.map(|_| [("oci-filters-applied", "artifactType")]);
    Ok((link, filters, [("content-type", INDEX)], index.to_string()).into_response())
}

fn add_users(images: &mut [ListedImage], view: &View) {
    let untagged = images.iter_mut().filter_map(|listed| match listed.name.parse::<Image>() {
        Ok(image) if matches!(image.reference, Reference::Digest(_)) => Some((image, listed)),
        _ => None,
    });
    let untagged = Vec::from_iter(untagged);
    if untagged.is_empty() {
        return;
    }
    let repositories = BTreeSet::from_iter(untagged.iter().map(|(image, _)| image.repository.clone()));
    let users = users(view, |repository| repositories.contains(repository));
    for (image, listed) in untagged {
        let user = users.get(&image.repository).and_then(|used| used.get(&image.reference));
        if let Some(user) = user.filter(|user| user.namespace == image.repository.namespace) {
            listed.kept_by = Some(user.to_string());
        }
    }
}

impl Registry {
    pub(super) async fn list_tags(&self, call: &Call, repository: &Repository) -> Result<Response, Error> {
        let contents = self.contents(repository).await?;
        if contents.layers.is_empty() && contents.manifests.is_empty() {
            return Err(Error::NoRepository);
        }
        let (link, tags) = page(call, contents.tags.into_keys())?;
        Ok((link, json(&json!({"name": repository.to_string(), "tags": tags}))).into_response())
    }

    pub(super) async fn list_referrers(
        &self,
        call: &Call,
        repository: &Repository,
        subject: Digest,
    ) -> Result<Response, Error> {
        referrers(call, &self.contents(repository).await?, subject)
    }

    /// Those of the namespaces in which the caller may list images.
    pub(super) async fn list_repositories(&self, call: &Call) -> Result<Response, Error> {
        let view = self.front.store.read().await?;
        let list = || {
            let mut names = BTreeSet::new();
            for namespace in view.list(registry::NAMESPACE, "", None).map(|record| record.key.name.as_str()) {
                let has_images = view.list(registry::IMAGE_RECORD, namespace, None).next().is_some();
                if has_images && authorize(&view, &call.identity, "list", namespace, "").is_ok() {
                    names.extend(Catalog::of(&view, namespace)?.0.keys().map(Repository::to_string));
                }
            }
            page(call, names)
        };
        let (link, names) = self.compute(front::protection::tenant(&call.identity.user), list).await?;
        Ok((link, json(&json!({"repositories": names}))).into_response())
    }

    pub(super) async fn list_images(&self, call: &Call) -> Result<Response, Error> {
        let (namespace, view) = (call.parameter("namespace").unwrap_or_default(), self.front.store.read().await?);
        authorize(&view, &call.identity, "list", &namespace, "")?;
        let copies = self.count_copies().await;
        let bytes_max = if namespace.is_empty() { self.limits.total_bytes } else { self.limits.namespace_bytes };
        let list = || {
            let catalog = Catalog::of(&view, &namespace)?;
            let mut images = catalog.images(&|digest| copies.count(digest));
            let last = call.parameter("last").unwrap_or_default();
            images.retain(|image| image.name > last);
            images.sort_by(|a, b| a.name.cmp(&b.name));
            let has_more = images.len() > NAMES_MAX;
            images.truncate(NAMES_MAX);
            add_users(&mut images, &view);
            Ok(json(&Listing { images, has_more, bytes: catalog.layers().values().sum(), bytes_max }))
        };
        self.compute(&namespace, list).await
    }
}
