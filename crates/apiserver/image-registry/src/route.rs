//! Parses the method and path of a request.

use crate::Error;
use http::Method;
use oci::extension::{IMAGES_PATH, PRUNE_PATH};
use oci::{Digest, Reference, Repository};

/// Between masters.
pub(crate) const LAYERS_PATH: &str = "/v2/_balsa/layers";

#[derive(Debug, PartialEq)]
pub(crate) enum Route {
    Ping,
    Repositories,
    Images,
    Prune,
    Peer(PeerCall),
    In(Repository, Operation),
}

#[derive(Debug, PartialEq)]
pub(crate) enum PeerCall {
    Inventory,
    Fetch,
    Layer(Digest),
}

#[derive(Debug, PartialEq)]
pub(crate) enum Operation {
    GetManifest(Reference),
    PutManifest(Reference),
    DeleteManifest(Reference),
    GetLayer(Digest),
    DeleteLayer(Digest),
    StartUpload,
    Upload(String, UploadStep),
    Tags,
    Referrers(Digest),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum UploadStep {
    Status,
    Append,
    Finish,
    Cancel,
}

impl Operation {
    /// The verb in RBAC.
    pub(crate) fn verb(&self) -> &'static str {
        match self {
            Operation::GetManifest(_) | Operation::GetLayer(_) | Operation::Referrers(_) => "get",
            Operation::Tags => "list",
            Operation::PutManifest(_) | Operation::StartUpload | Operation::Upload(..) => "create",
            Operation::DeleteManifest(_) | Operation::DeleteLayer(_) => "delete",
        }
    }
}

pub(crate) fn parse(method: &Method, path: &str) -> Result<Route, Error> {
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    match (method, path) {
        ("GET", "/v2" | "/v2/") => return Ok(Route::Ping),
        ("GET", "/v2/_catalog") => return Ok(Route::Repositories),
        ("GET", IMAGES_PATH) => return Ok(Route::Images),
        ("POST", PRUNE_PATH) => return Ok(Route::Prune),
        ("GET", LAYERS_PATH) => return Ok(Route::Peer(PeerCall::Inventory)),
        ("POST", LAYERS_PATH) => return Ok(Route::Peer(PeerCall::Fetch)),
        _ => {}
    }
    // A repository's name can contain slashes, so the path is read from its end.
    let (rest, last) = path.rsplit_once('/').ok_or(Error::NoRoute)?;
    let last = last.replace("%3A", ":");
    if (method, rest) == ("GET", LAYERS_PATH) {
        return Ok(Route::Peer(PeerCall::Layer(last.parse()?)));
    }
    let (mut name, section) = rest.strip_prefix("/v2/").and_then(|rest| rest.rsplit_once('/')).ok_or(Error::NoRoute)?;
    if section == "uploads" {
        name = name.strip_suffix("/blobs").ok_or(Error::NoRoute)?;
    }
    let operation = match (section, method) {
        // The specification asks for 404 if a tag is invalid.
        ("manifests", "GET") if !last.contains(':') => Operation::GetManifest(Reference::Tag(last)),
        ("manifests", "GET") => Operation::GetManifest(last.parse()?),
        ("manifests", "PUT") => Operation::PutManifest(last.parse()?),
        ("manifests", "DELETE") => Operation::DeleteManifest(last.parse()?),
        ("blobs", "GET") => Operation::GetLayer(last.parse()?),
        ("blobs", "DELETE") => Operation::DeleteLayer(last.parse()?),
        ("uploads", "POST") if last.is_empty() => Operation::StartUpload,
        ("uploads", "GET") => Operation::Upload(last, UploadStep::Status),
        ("uploads", "PATCH") => Operation::Upload(last, UploadStep::Append),
        ("uploads", "PUT") => Operation::Upload(last, UploadStep::Finish),
        ("uploads", "DELETE") => Operation::Upload(last, UploadStep::Cancel),
        ("tags", "GET") if last == "list" => Operation::Tags,
        ("referrers", "GET") => Operation::Referrers(last.parse()?),
        ("manifests" | "blobs" | "uploads" | "tags" | "referrers", _) => return Err(Error::Method),
        _ => return Err(Error::NoRoute),
    };
    Ok(Route::In(name.parse()?, operation))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_can_be_named_like_a_route() {
        let route = parse(&Method::POST, "/v2/a/manifests/blobs/blobs/uploads/").unwrap();
        assert_eq!(route, Route::In("a/manifests/blobs".parse().unwrap(), Operation::StartUpload));
        for path in ["/v2/a/tags/list", "/v2/a/../b/tags/list", "/v2/a/b@tag/tags/list", "/v2//b/tags/list"] {
            assert!(matches!(parse(&Method::GET, path), Err(Error::Invalid(oci::Error::Repository))), "{path}");
        }
    }
}
