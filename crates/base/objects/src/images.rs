//! What the object model knows of the built-in image registry. The crate `image-registry` implements it.

use crate::registry::{self, Kind};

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
    since: 5,
    read_only: Some("images are pushed to the registry"),
    ..crate::kinds::claim::NODE_PORT_CLAIM
};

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
