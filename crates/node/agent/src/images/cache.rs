//! Pulls images, and decides which pods may use the cached ones. `podlife::image_grants` has the rules.

use super::logins::{self, Credential};
use super::pull;
use crate::Options;
use crate::assigned::assignment::Assignment;
use at_rest::frames;
use parking_lot::Mutex;
use podlife::image_grants::{Cached, Grant, Grants, Intent};
use runtime::{Image, reference};
use std::io;
use std::sync::Arc;

/// In the worker's directory. It has digests of passwords, so it is encrypted like the other caches.
pub(crate) const FILE: &str = "image-grants.json";

pub(crate) struct Cache {
    options: Arc<Options>,
    /// It is loaded at the first use, because that needs the runtime.
    grants: tokio::sync::OnceCell<Mutex<Grants>>,
}

/// CRI reports every pull failure with one code, so the registry's status is found only in containerd's text.
fn is_denial(error: &str) -> bool {
    ["401 Unauthorized", "403 Forbidden", "authorization failed", "access denied", "no basic auth credentials"]
        .iter()
        .any(|sign| error.contains(sign))
}

fn has_come_from_a_registry(image: &runtime::StoredImage) -> bool {
    !image.pinned && image.names.iter().any(|name| name.contains('@'))
}

impl Cache {
    pub(crate) fn new(options: Arc<Options>) -> Cache {
        Cache { options, grants: tokio::sync::OnceCell::new() }
    }

    async fn load(&self) -> Result<Mutex<Grants>, String> {
        let path = self.options.dir.join(FILE);
        let stored = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Mutex::default()),
            read => read.map_err(|error| format!("cannot read {}: {error}", path.display()))?,
        };
        let images = self.options.runtime.images().await.map_err(|error| error.to_string())?;
        let (plain, _) = frames::decode(&self.options.keys, stored);
        let mut grants = serde_json::from_slice(&plain).unwrap_or_else(|error| {
            tracing::warn!(%error, path = %path.display(), "the record of pulls is corrupt; images are pulled again");
            Grants::of_unknown(images.iter().filter(|image| has_come_from_a_registry(image)).map(|image| &*image.id))
        });
        grants.settle(images.iter().map(|image| Cached { id: &image.id, names: &image.names }));
        Ok(Mutex::new(grants))
    }

    async fn grants(&self) -> Result<&Mutex<Grants>, String> {
        self.grants.get_or_try_init(|| self.load()).await
    }

    async fn change(&self, change: impl FnOnce(&mut Grants)) -> Result<(), String> {
        let grants = self.grants().await?;
        crate::tasks::blocking(|| {
            let mut grants = grants.lock();
            let mut changed = grants.clone();
            change(&mut changed);
            if changed != *grants {
                let bytes = frames::encode(&self.options.keys, serde_json::to_vec(&changed)?);
                runtime::files::replace_durably_with_mode(&self.options.dir.join(FILE), bytes, 0o600)?;
                *grants = changed;
            }
            io::Result::Ok(())
        })
        .map_err(|error| format!("cannot record the pull: {error}"))
    }

    /// The pod's logins for an image, and the problems of those that cannot be used.
    pub(crate) fn logins(&self, assignment: &Assignment, image: &str) -> (Vec<Credential>, Vec<String>) {
        logins::for_image(assignment, self.options.registry_auth.as_deref(), image)
    }

    /// Whether the pod may use this copy of an image without a pull.
    pub(crate) async fn allows(&self, assignment: &Assignment, image: &str, cached: &Image) -> Result<bool, String> {
        let held = Vec::from_iter(self.logins(assignment, image).0.into_iter().flat_map(|login| login.grants));
        let cached = Cached { id: &cached.id, names: &cached.names };
        Ok(self.grants().await?.lock().allow(&reference::asked_for(image)?, cached, &held))
    }

    pub(crate) async fn pull(&self, image: &str, logins: &[Credential]) -> Result<(), String> {
        let runtime = &*self.options.runtime;
        if let Some(source) = &self.options.image_source {
            source.configure().await.map_err(|error| format!("cannot configure the registries: {error}"))?;
        }
        let current_id = async || {
            let found = runtime.image(image).await.map_err(|error| error.to_string())?;
            Ok::<_, String>(found.map(|found| found.id))
        };
        let name = reference::asked_for(image)?;
        let mut intent = None;
        if logins.iter().any(|login| !login.grants.contains(&Grant::Everyone)) {
            let started = intent.insert(Intent { name: name.clone(), earlier_id: current_id().await? });
            self.change(|grants| grants.start(started.clone())).await?;
        }
        let pulled = pull::unless_stalled(pull::with_logins(runtime, image, logins), || runtime.pull_progress()).await;
        let id = if pulled.is_ok() { current_id().await? } else { None };
        self.change(|grants| {
            if let (Ok(earned), Some(id)) = (&pulled, &id) {
                grants.grant(&name, id, earned);
            }
            if let Some(intent) = &intent {
                grants.finish(intent);
            }
        })
        .await?;
        pulled.map(drop)
    }

    /// Whether a usable copy stands in for a pull that has failed with `error`. A tag can have moved since the copy was
    /// pulled, so only a container that has already run it gets that copy.
    pub(crate) async fn stands_in(&self, image: &str, error: &str, is_restart: bool) -> bool {
        let (Ok(name), Ok(images)) = (reference::asked_for(image), self.options.runtime.images().await) else {
            return false;
        };
        let is_imported = images.iter().any(|one| one.names.contains(&name) && !has_come_from_a_registry(one));
        is_imported || (!is_denial(error) && (is_restart || name.contains('@')))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_of_the_registry_is_no_denial() {
        assert!(is_denial("pull access denied, repository does not exist or may require authorization"));
        assert!(!is_denial("failed to authorize: failed to fetch anonymous token: dial tcp: connection refused"));
        assert!(!is_denial(r#"failed to resolve reference "shop/authorization:1": dial tcp: i/o timeout"#));
    }
}
