//! Image manifests and indexes, in the formats of OCI and Docker.
//!
//! The registry checks that a repository has everything that a manifest names, because a node would otherwise take it from
//! its cache. So a manifest is rejected if containerd could read more references in it than this parser does.

use crate::{Digest, Error};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const IMAGE: &str = "application/vnd.oci.image.manifest.v1+json";
pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const DOCKER_IMAGE: &str = "application/vnd.docker.distribution.manifest.v2+json";
const DOCKER_INDEX: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const TYPES: [&str; 4] = [IMAGE, INDEX, DOCKER_IMAGE, DOCKER_INDEX];

/// Manifests are stored in the Raft log. An image with 128 layers needs about 30 KiB.
pub const BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    pub media_type: String,
    pub digest: Digest,
    pub size: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Manifest {
    pub media_type: &'static str,
    /// The configuration and then the layers of an image, or the entries of an index that are no manifests.
    pub blobs: Vec<Descriptor>,
    /// The manifests of an index.
    pub children: Vec<Descriptor>,
    /// The manifest that this one describes, for example as its signature.
    pub subject: Option<Digest>,
    pub artifact_type: Option<String>,
    /// As JSON, because a map of short entries takes ten times as much memory.
    pub annotations: Option<String>,
}

type Others = BTreeMap<String, IgnoredAny>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawManifest {
    schema_version: u32,
    media_type: Option<String>,
    artifact_type: Option<String>,
    config: Option<RawDescriptor>,
    layers: Option<Vec<RawDescriptor>>,
    manifests: Option<Vec<RawDescriptor>>,
    subject: Option<RawDescriptor>,
    annotations: Option<BTreeMap<String, String>>,
    #[serde(flatten)]
    others: Others,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawDescriptor {
    #[serde(default)]
    media_type: String,
    digest: Digest,
    size: u64,
    urls: Option<Vec<String>>,
    #[serde(flatten)]
    others: Others,
}

fn invalid<T>(why: impl Into<String>) -> Result<T, Error> {
    Err(Error::Manifest(why.into()))
}

/// Go matches the names of fields without regard to case, by the rules of Unicode.
fn reject_variants(others: &Others, known: &[&str]) -> Result<(), Error> {
    match others.keys().find(|key| !key.is_ascii() || known.iter().any(|name| key.eq_ignore_ascii_case(name))) {
        Some(key) => invalid(format!("the field {key:?} must be spelled as in the specification")),
        None => Ok(()),
    }
}

impl RawDescriptor {
    /// containerd also reads the types of Docker's first schema.
    fn may_be_manifest(&self) -> bool {
        self.media_type.is_empty() || ["manifest", "index"].iter().any(|word| self.media_type.contains(word))
    }

    fn checked(self, is_manifest: bool) -> Result<Descriptor, Error> {
        let RawDescriptor { media_type, digest, size, urls, others } = self;
        reject_variants(&others, &["mediaType", "digest", "size", "urls"])?;
        if urls.is_some_and(|urls| !urls.is_empty()) {
            return invalid(format!("{digest}: urls is not supported; push the layer itself"));
        }
        if TYPES.contains(&media_type.as_str()) != is_manifest {
            return invalid(format!("{digest}: the mediaType {media_type:?} is not allowed in this field"));
        }
        Ok(Descriptor { media_type, digest, size })
    }
}

impl Manifest {
    pub fn is_index(&self) -> bool {
        [INDEX, DOCKER_INDEX].contains(&self.media_type)
    }

    /// `content_type` is the request's, and can be empty.
    pub fn parse(bytes: &[u8], content_type: &str) -> Result<Manifest, Error> {
        let raw: RawManifest = serde_json::from_slice(bytes).map_err(|error| Error::Manifest(error.to_string()))?;
        reject_variants(&raw.others, &["schemaVersion", "mediaType", "config", "layers", "manifests"])?;
        if raw.schema_version != 2 {
            return invalid("schemaVersion must be 2; build the image again with a current tool");
        }
        let content_type = content_type.split(';').next().unwrap_or("").trim();
        let stated = raw.media_type.as_deref().filter(|stated| !stated.is_empty()).unwrap_or(content_type);
        let Some(media_type) = TYPES.into_iter().find(|known| *known == stated) else {
            return invalid(format!("mediaType must be one of {}", TYPES.join(", ")));
        };
        if TYPES.contains(&content_type) && content_type != media_type {
            return invalid("mediaType must equal the Content-Type");
        }
        let is_well_formed = if [INDEX, DOCKER_INDEX].contains(&media_type) {
            raw.config.is_none() && raw.layers.is_none()
        } else {
            raw.config.is_some() && raw.manifests.is_none()
        };
        if !is_well_formed {
            return invalid("an image must have config and layers, and an index only manifests");
        }
        let artifact_type = raw.artifact_type.or_else(|| Some(raw.config.as_ref()?.media_type.clone()));
        // The cache of BuildKit is an index of layers.
        let (children, others): (Vec<_>, Vec<_>) =
            raw.manifests.into_iter().flatten().partition(RawDescriptor::may_be_manifest);
        let blobs = raw.config.into_iter().chain(raw.layers.into_iter().flatten()).chain(others);
        Ok(Manifest {
            media_type,
            blobs: blobs.map(|blob| blob.checked(false)).collect::<Result<_, _>>()?,
            children: children.into_iter().map(|child| child.checked(true)).collect::<Result<_, _>>()?,
            subject: raw.subject.map(|subject| subject.digest),
            artifact_type,
            annotations: raw.annotations.and_then(|all| serde_json::to_string(&all).ok()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_cannot_hide_a_reference() {
        let blob = format!(r#""digest": "{}", "size": 0"#, Digest::of(b""));
        let parse = |more: &str| {
            let text = format!(r#"{{"schemaVersion": 2, "config": {{BLOB}}, {more}}}"#).replace("BLOB", &blob);
            Manifest::parse(text.as_bytes(), IMAGE)
        };
        assert_eq!(parse(r#""layers": [{BLOB}], "other": 1"#).unwrap().blobs.len(), 2);
        for (more, why) in [
            (r#""Layers": [{BLOB}]"#, "spelled"),
            (r#""layerſ": [{BLOB}]"#, "spelled"),
            (r#""layers": [{BLOB, "DIGEST": "x"}]"#, "spelled"),
            (r#""layers": [], "layers": [{BLOB}]"#, "duplicate"),
            (r#""layers": [{BLOB, "urls": ["http://a"]}]"#, "urls"),
            (&format!(r#""layers": [{{BLOB, "mediaType": "{INDEX}"}}]"#), "not allowed"),
            (r#""manifests": []"#, "only manifests"),
            (&format!(r#""mediaType": "{INDEX}""#), "Content-Type"),
        ] {
            let error = parse(more).unwrap_err().to_string();
            assert!(error.contains(why), "{more}: {error}");
        }
    }
}
