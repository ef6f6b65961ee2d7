//! The names, digests and manifests of container images, as the built-in registry accepts them.
//!
//! Pure. Rules: github.com/opencontainers/distribution-spec and image-spec, version 1.1.

mod digest;
pub mod extension;
pub mod manifest;
mod name;

pub use digest::{Digest, Hasher};
pub use manifest::{Descriptor, Manifest};
pub use name::{Image, Reference, Repository, is_component, is_tag};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("a digest must be sha256: followed by 64 lowercase hexadecimal digits")]
    Digest,
    #[error(
        "a repository must be NAMESPACE/NAME with at most 240 lowercase letters and digits, separated by '.', '_', '__', \
         '-' or '/'"
    )]
    Repository,
    #[error("a tag must have at most 128 letters, digits, '_', '.' and '-', and must not start with '.' or '-'")]
    Tag,
    #[error("an image of the built-in registry must start with balsa.internal/, in lowercase and without a port")]
    Domain,
    #[error("invalid manifest: {0}")]
    Manifest(String),
}
