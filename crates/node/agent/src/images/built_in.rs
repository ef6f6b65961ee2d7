//! Decides whether a pod may use an image of the built-in registry. All pods of a node share its cache, so a master is
//! asked before every start.

use crate::pod::{NotStarted, Reason, Task};
use async_trait::async_trait;
use objects::images::is_built_in;
use objects::views::Pod;
use oci::Reference;
use runtime::{Image, reference};

/// A master's response for one pod and one image.
#[derive(Clone, Debug, PartialEq)]
pub enum ImageAccess {
    Granted,
    /// The pod may pull from the repository, which lacks the image.
    NotFound,
    Denied(String),
    Unknown(String),
}

impl ImageAccess {
    /// A refusal stays in effect while no master responds.
    fn or(self, earlier: Option<ImageAccess>) -> ImageAccess {
        match (self, earlier) {
            (ImageAccess::Unknown(_), Some(refusal @ (ImageAccess::NotFound | ImageAccess::Denied(_)))) => refusal,
            (access, _) => access,
        }
    }
}

/// The port to the built-in registry.
#[async_trait]
pub trait ImageSource: Send + Sync + 'static {
    async fn access(&self, pod_uid: &str, image: &oci::Image) -> ImageAccess;
    /// Writes the runtime's settings of all registries, before a pull.
    async fn configure(&self) -> std::io::Result<()>;
}

#[derive(Clone, Copy)]
struct Start {
    is_own_namespace: bool,
    /// The container has run this image in this pod before.
    is_restart: bool,
}

/// Whether a cached copy may be used. Otherwise only a pull can provide the image.
fn may_use_cache(access: ImageAccess, start: Start) -> Result<bool, String> {
    match access {
        ImageAccess::Granted => Ok(true),
        // The copy can be from a deleted namespace of the same name.
        ImageAccess::NotFound => Ok(start.is_restart),
        ImageAccess::Denied(why) => Err(why),
        // A worker needs no master to keep its pods running.
        ImageAccess::Unknown(_) if start.is_restart || start.is_own_namespace => Ok(true),
        ImageAccess::Unknown(why) => Err(format!("cannot check the access to the image: {why}")),
    }
}

/// containerd also finds an image by its ID, or by a prefix of that.
pub(super) fn is_found_by_id(name: &str, cached: &Image) -> bool {
    cached.names.iter().any(|known| is_built_in(known))
        && !reference::asked_for(name).is_ok_and(|name| cached.names.contains(&name))
}

/// A tag can have moved since it was pulled, so the question is about the digest of the cached copy.
fn as_cached(image: oci::Image, cached: Option<&Image>) -> oci::Image {
    if let Reference::Digest(_) = image.reference {
        return image;
    }
    let mut known = cached.iter().flat_map(|cached| &cached.names).filter_map(|name| name.parse::<oci::Image>().ok());
    let found =
        known.find(|known| known.repository == image.repository && matches!(known.reference, Reference::Digest(_)));
    found.unwrap_or(image)
}

/// containerd reports any of the names of a cached image. The collector needs the one in the pod's own repository.
pub(crate) fn image_id(image: &str, reported: &str) -> String {
    match (image.parse::<oci::Image>(), reported.split_once('@')) {
        (Ok(image), Some(_)) if matches!(image.reference, Reference::Digest(_)) => image.to_string(),
        (Ok(image), Some((_, digest))) => format!("{}/{}@{digest}", objects::images::DOMAIN, image.repository),
        _ => reported.into(),
    }
}

impl Task<'_> {
    fn has_run(&self, container: &str, image: &str) -> bool {
        let sandboxes = self.shared.worlds.borrow();
        let mut containers =
            sandboxes.iter().filter(|sandbox| sandbox.uid == self.uid).flat_map(|sandbox| &sandbox.containers);
        containers.any(|one| one.name == container && one.image == image)
    }

    /// The same, also in an earlier sandbox, as before a boot.
    pub(super) fn is_restart(&self, container: &str, image: &str) -> bool {
        let status = Pod::of(&self.assignment.pod).status();
        let mut reported = status.init_container_statuses().iter().chain(status.container_statuses());
        self.has_run(container, image)
            || reported.any(|one| one.name() == container && one.image() == image && !one.container_id().is_empty())
    }

    /// Whether the node has a copy of the image that this pod may use. Fails if the pod may not pull it either.
    pub(super) async fn has_usable_copy(&mut self, container: &str, name: &str) -> Result<bool, NotStarted> {
        let cached = self.inspect(name).await?;
        if !is_built_in(name) {
            if cached.as_ref().is_some_and(|cached| is_found_by_id(name, cached)) {
                let why = "an image of balsa.internal cannot be used by its ID; use its name";
                return Err(NotStarted::Failed(Reason::InvalidImageName, why.into()));
            }
            let Some(cached) = cached else { return Ok(false) };
            let is_allowed = self.shared.images.cache.allows(&self.assignment, name, &cached).await;
            return is_allowed.map_err(|why| NotStarted::Failed(Reason::ImageInspect, why));
        }
        let image: oci::Image =
            name.parse().map_err(|why| NotStarted::Failed(Reason::InvalidImageName, format!("{name:?}: {why}")))?;
        let Some(source) = &self.shared.options.image_source else {
            let why = "this node's runtime cannot pull from balsa.internal; run `balsa doctor`";
            return Err(NotStarted::Failed(Reason::ImagePull, why.into()));
        };
        let start = Start {
            is_own_namespace: image.repository.namespace == Pod::of(&self.assignment.pod).namespace(),
            is_restart: self.has_run(container, name),
        };
        let access = source.access(&self.uid, &as_cached(image, cached.as_ref())).await;
        let access = access.or(self.images.access.remove(name));
        self.images.access.insert(name.into(), access.clone());
        Ok(may_use_cache(access, start).map_err(|why| NotStarted::Failed(Reason::ImagePull, why))? && cached.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_master_only_a_restart_uses_another_namespaces_image() {
        let results = |access: ImageAccess| {
            let starts = [(false, false), (true, false), (false, true)];
            starts.map(|(is_own_namespace, is_restart)| {
                may_use_cache(access.clone(), Start { is_own_namespace, is_restart }).ok()
            })
        };
        assert_eq!(results(ImageAccess::Unknown(String::new())), [None, Some(true), Some(true)]);
        assert_eq!(results(ImageAccess::NotFound), [Some(false), Some(false), Some(true)]);
        assert_eq!(results(ImageAccess::Denied(String::new())), [None; 3]);
    }

    #[test]
    fn a_cached_image_is_identified_by_its_digest_and_not_reached_by_its_id() {
        let [other, own] =
            ["b", "a"].map(|namespace| format!("balsa.internal/{namespace}/web@{}", oci::Digest::of(b"")));
        let names = vec!["docker.io/library/redis:latest".into(), "balsa.internal/a/web:1".into(), other, own.clone()];
        let cached = Image { names, ..Image::default() };
        assert_eq!(as_cached("balsa.internal/a/web:1".parse().unwrap(), Some(&cached)).to_string(), own);
        assert_eq!(["redis", "ab12", "sha256:ab12"].map(|name| is_found_by_id(name, &cached)), [false, true, true]);
    }

    #[test]
    fn a_pods_image_id_is_in_its_own_repository() {
        assert_eq!(image_id("balsa.internal/b/web:1", "balsa.internal/a/x@sha256:1"), "balsa.internal/b/web@sha256:1");
        assert_eq!(image_id("b/web", "docker.io/b/web@sha256:1"), "docker.io/b/web@sha256:1");
    }

    #[test]
    fn only_a_master_ends_a_refusal() {
        assert_eq!(ImageAccess::Unknown(String::new()).or(Some(ImageAccess::NotFound)), ImageAccess::NotFound);
        assert_eq!(ImageAccess::Granted.or(Some(ImageAccess::NotFound)), ImageAccess::Granted);
    }
}
