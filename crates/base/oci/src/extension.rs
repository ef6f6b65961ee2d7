//! Balsa's additions to the registry's protocol, which its commands and workers use.

use crate::Digest;
use serde::{Deserialize, Serialize};

/// `GET` returns a `Listing`. The parameter `namespace` is optional.
pub const IMAGES_PATH: &str = "/v2/_balsa/images";
/// `POST` removes the unused images and layers of the parameter `namespace`, and returns `Pruned`.
pub const PRUNE_PATH: &str = "/v2/_balsa/prune";
/// In a worker's request: the UID of the one pod whose rights apply.
pub const POD_HEADER: &str = "balsa-pod";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Listing {
    pub images: Vec<ListedImage>,
    /// The parameter `last`, with the last name, returns the next page.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_more: bool,
    /// The size of the layers, and the limit of the namespace or of the registry.
    pub bytes: u64,
    pub bytes_max: u64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedImage {
    /// With its tag, or with its digest if it has none.
    pub name: String,
    pub digest: Digest,
    pub bytes: u64,
    pub pushed: String,
    /// The number of reachable masters that have its rarest layer. With 0, it cannot be pulled.
    pub copies: usize,
    /// For an image without a tag: one of the objects of its namespace that keep it from being collected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_by: Option<String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Pruned {
    pub manifests: usize,
    pub layers: usize,
}

/// The body of a failed response.
#[derive(Debug, Serialize, Deserialize)]
pub struct Errors {
    pub errors: Vec<ErrorInfo>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ErrorInfo {
    pub code: String,
    pub message: String,
}

impl Errors {
    /// The first message in a response's body.
    pub fn message(body: &[u8]) -> Option<String> {
        Some(serde_json::from_slice::<Errors>(body).ok()?.errors.into_iter().next()?.message)
    }
}
