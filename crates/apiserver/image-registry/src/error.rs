//! The errors of the registry, with the codes of the distribution specification.

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use oci::extension::{ErrorInfo, Errors};
use oci::{Digest, Image};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("a client certificate or a token is required; run `balsa image login` for the steps")]
    Unauthenticated,
    #[error("{0}")]
    Denied(String),
    #[error(transparent)]
    Invalid(#[from] oci::Error),
    #[error("{0}")]
    BadRequest(String),
    #[error("the registry has no such route")]
    NoRoute,
    #[error("the registry does not support this method here")]
    Method,
    #[error("the namespace {0} does not exist or is being deleted; run `kubectl create namespace {0}`")]
    NoNamespace(String),
    #[error("the repository does not exist")]
    NoRepository,
    #[error("{0} does not exist; `balsa image list` shows the images")]
    NoManifest(Image),
    #[error("the repository has no layer {0}")]
    NoLayer(Digest),
    #[error("no reachable master has the layer {0}; start the other masters, or push the image again")]
    NoCopy(Digest),
    #[error("the manifest refers to {0}, which is not in the repository; push that first")]
    Incomplete(Digest),
    #[error("the upload does not exist: it has ended, was idle for 10 minutes, or its master restarted; push again")]
    NoUpload,
    #[error("the content has the digest {found}, and not {stated}; nothing was stored")]
    WrongDigest { stated: Digest, found: Digest },
    #[error("the manifest is larger than {} KiB; use fewer layers or annotations", oci::manifest::BYTES_MAX >> 10)]
    ManifestTooLarge,
    #[error("{0}")]
    Range(String),
    #[error("{0}")]
    InUse(String),
    #[error("the namespace's share of the registry is full; {FREE_SPACE}, or raise limits.registryNamespaceSize")]
    ShareFull,
    #[error("the namespace has too many tags, manifests and layers; {FREE_SPACE}")]
    TooManyRecords,
    #[error("the registry is full; {FREE_SPACE}, or raise limits.registrySize")]
    RegistryFull,
    #[error("{} MiB must stay free on the master's disk (limits.registryKeepFree); {FREE_SPACE}, or free other space", .0 >> 20)]
    DiskFull(u64),
    #[error(
        "{} MiB must stay free on the disk of {master} (limits.registryKeepFree); push again to use another master, \
         {FREE_SPACE}, or free other space",
        .reserve >> 20
    )]
    MasterFull { master: String, reserve: u64 },
    #[error("too many {0} are in progress; try again")]
    Busy(&'static str),
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error("cannot use the master's layer files: {0}")]
    Io(#[from] std::io::Error),
    #[error("{0}")]
    Internal(String),
}

const FREE_SPACE: &str = "delete images and run `balsa image prune`, with --unfinished after a failed push";

impl Error {
    /// Clients repeat a request after a status of 500 or more, and may hide its message, so a full registry is `DENIED`.
    pub(crate) fn code(&self) -> (StatusCode, &'static str) {
        match self {
            Error::Unauthenticated => (StatusCode::UNAUTHORIZED, "UNAUTHORIZED"),
            Error::Denied(_) => (StatusCode::FORBIDDEN, "DENIED"),
            Error::ShareFull
            | Error::TooManyRecords
            | Error::RegistryFull
            | Error::DiskFull(_)
            | Error::MasterFull { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "DENIED"),
            Error::Invalid(oci::Error::Digest) | Error::WrongDigest { .. } => {
                (StatusCode::BAD_REQUEST, "DIGEST_INVALID")
            }
            Error::Invalid(oci::Error::Manifest(_) | oci::Error::Tag) => (StatusCode::BAD_REQUEST, "MANIFEST_INVALID"),
            Error::Invalid(_) => (StatusCode::BAD_REQUEST, "NAME_INVALID"),
            Error::BadRequest(_) => (StatusCode::BAD_REQUEST, "UNSUPPORTED"),
            Error::NoRoute => (StatusCode::NOT_FOUND, "UNSUPPORTED"),
            Error::Method => (StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED"),
            Error::InUse(_) => (StatusCode::METHOD_NOT_ALLOWED, "DENIED"),
            Error::NoNamespace(_) | Error::NoRepository => (StatusCode::NOT_FOUND, "NAME_UNKNOWN"),
            Error::NoManifest(_) => (StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN"),
            Error::NoLayer(_) | Error::NoCopy(_) => (StatusCode::NOT_FOUND, "BLOB_UNKNOWN"),
            Error::Incomplete(_) => (StatusCode::BAD_REQUEST, "MANIFEST_BLOB_UNKNOWN"),
            Error::NoUpload => (StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN"),
            Error::ManifestTooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID"),
            Error::Range(_) => (StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID"),
            Error::Busy(_) => (StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS"),
            Error::Unavailable(_) | Error::Store(_) => (StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE"),
            Error::Io(_) | Error::Internal(_) => (StatusCode::INTERNAL_SERVER_ERROR, "UNKNOWN"),
        }
    }

    pub(crate) fn internal(error: impl std::fmt::Display) -> Error {
        Error::Internal(error.to_string())
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let (status, code) = self.code();
        let errors =
            Errors { errors: vec![ErrorInfo { code: code.into(), message: format!("{:.2000}", self.to_string()) }] };
        let mut response =
            (status, [(header::CONTENT_TYPE, "application/json")], objects::json!(errors).to_string()).into_response();
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"balsa\""));
        }
        response
    }
}
