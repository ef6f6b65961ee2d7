//! What the object model knows of the built-in image registry. The crate `image-registry` implements it.

use crate::Key;
use crate::registry::{self, Kind};
use crate::strategy::Objects;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The registry in an image's name.
pub const DOMAIN: &str = "balsa.internal";
/// The API group and the resource in RBAC rules. A resource name is a repository.
pub const GROUP: &str = "balsa.dev";
pub const RESOURCE: &str = "images";

/// Tags, manifests and the layers of repositories. They are deleted with their namespace.
pub const RECORD: Kind = Kind {
    id: registry::IMAGE_RECORD,
    kind: "ImageRecord",
    plural: "imagerecords",
    singular: "imagerecord",
    namespaced: true,
    read_only: Some("images are pushed to the registry"),
    ..crate::kinds::claim::NODE_PORT_CLAIM
};

/// On a Secret: names of images, which the registry keeps as long as the Secret exists.
pub const KEPT_IMAGES: &str = "balsa.dev/kept-images";

/// The pods that can use an address in the name of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AddressScope {
    /// Another registry can listen on that port of the host, so a tenant's push must not affect other namespaces.
    Namespace,
    Cluster,
}

/// The `ImageRecord` with the addresses to which the images of a namespace were pushed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PushAddresses {
    pub addresses: BTreeMap<String, AddressScope>,
}

impl PushAddresses {
    pub fn key(namespace: &str) -> Key {
        Key::new(registry::IMAGE_RECORD, namespace, "addresses")
    }

    /// `HOST[:PORT]`, as it is stored.
    pub fn normalized(address: &str) -> String {
        address.strip_suffix(":443").unwrap_or(address).to_ascii_lowercase()
    }
}

/// It is unknown whether a name refers to the built-in registry.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {key}: {why}")]
pub struct UnreadableAddresses {
    key: Key,
    why: String,
    /// The image's name under `DOMAIN`, if it does refer to it.
    pub possible_name: String,
}

/// The name under `DOMAIN` of an image that was pushed as `image`, for a pod of `namespace`.
pub fn by_pushed_name(
    image: &str,
    namespace: &str,
    objects: &dyn Objects,
) -> Result<Option<String>, Box<UnreadableAddresses>> {
    let Some((address, path)) = image.split_once('/') else { return Ok(None) };
    let Some((owner, _)) = path.split_once('/') else { return Ok(None) };
    // Any other first component is a user of Docker Hub.
    if !address.contains(['.', ':']) && address != "localhost" {
        return Ok(None);
    }
    let key = PushAddresses::key(owner);
    let Some(record) = objects.get(&key) else { return Ok(None) };
    let name = || format!("{DOMAIN}/{path}");
    match &*record.derived(|| record.decode::<PushAddresses>()) {
        Ok(known) => {
            let scope = known.addresses.get(&PushAddresses::normalized(address));
            Ok(scope.filter(|scope| **scope == AddressScope::Cluster || owner == namespace).map(|_| name()))
        }
        Err(why) => Err(Box::new(UnreadableAddresses { key, why: why.to_string(), possible_name: name() })),
    }
}

/// Whether a host name is `DOMAIN` or below it. Such a name must not reach a DNS server outside the cluster.
pub fn is_reserved_host(host: &str) -> bool {
    let mut labels = host.trim_end_matches('.').rsplit('.');
    DOMAIN.rsplit('.').all(|own| labels.next().is_some_and(|label| label.eq_ignore_ascii_case(own)))
}

/// Whether an image's registry has such a name, with any port.
pub fn is_built_in(image: &str) -> bool {
    let Some((registry, _)) = image.split_once('/') else { return false };
    is_reserved_host(registry.split_once(':').map_or(registry, |(host, _)| host))
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_spelling_of_the_domain_is_recognized() {
        for image in ["balsa.internal/a/b", "Balsa.INTERNAL/a", "balsa.internal.:443/a", "x.balsa.internal/a"] {
            assert!(super::is_built_in(image), "{image}");
        }
        for image in
            ["balsa.internal", "xbalsa.internal/a", "internal/a", "balsa.internal.example/a", "a/balsa.internal/b"]
        {
            assert!(!super::is_built_in(image), "{image}");
        }
    }
}
