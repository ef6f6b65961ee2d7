//! Applies a directory of manifests with server-side apply, at the start and when a file changes.
//!
//! The master is its own REST client, so the objects pass admission like any others, with or without a local leader.

use anyhow::{Context, Result, bail};
use cli_support::discovery::{Catalog, Resource};
use cli_support::rest::{self, Rest};
use client::{Access, Identity, Server};
use member::files::DataDir;
use objects::{Value, ValueExt};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SCAN_EVERY: Duration = Duration::from_secs(5);
const REQUEST_MAX: Duration = Duration::from_secs(35);
const MANAGER: &str = "balsa-manifests";

/// The outcome for one version of a file.
struct Attempt {
    digest: [u8; 32],
    /// `None` after a success.
    error: Option<String>,
}

type Files = BTreeMap<PathBuf, Result<Vec<u8>>>;

fn scan(directory: &Path) -> Files {
    let files = cli_support::manifests::files_below(directory).unwrap_or_default();
    files.into_iter().map(|path| (path.clone(), std::fs::read(path).map_err(Into::into))).collect()
}

fn own_client(dir: &DataDir, address: &str) -> Result<Rest> {
    let pki::Credential { certificate, key } = dir.credential("master")?;
    let servers = vec![Server { name: address.into(), address: address.into() }];
    let access = Access { ca: dir.ca()?, identity: Some(Identity { certificate, key }), servers, namespace: None };
    Rest::new(&access, None, REQUEST_MAX)
}

async fn apply_object(rest: &Rest, catalog: &mut Catalog, object: &Value) -> Result<()> {
    let resource: Resource = catalog.find(rest, object).await?.context("the cluster does not serve this kind")?;
    let name = object.text("metadata.name");
    if name.is_empty() {
        bail!("metadata.name is required");
    }
    let path = resource.path(object.text("metadata.namespace"), name);
    let path = format!("{path}?fieldManager={MANAGER}&force=true&fieldValidation=Strict");
    let response =
        rest.send(http::Method::PATCH, &path, "application/apply-patch+yaml", object.to_string().into()).await?;
    rest::document(&response).map(drop)
}

/// Applies every object, and returns the first error.
async fn apply_file(dir: &DataDir, address: &str, bytes: Vec<u8>) -> Result<()> {
    let objects = tokio::task::spawn_blocking(move || cli_support::manifests::parse(&bytes)).await??;
    let (rest, mut catalog) = (own_client(dir, address)?, Catalog::default());
    let mut outcome = Ok(());
    for object in &objects {
        let applied = apply_object(&rest, &mut catalog, object).await;
        outcome =
            outcome.and(applied.with_context(|| format!("{} {}", object.text("kind"), object.text("metadata.name"))));
    }
    outcome
}

/// A file that fails is tried again after each scan, because it may depend on another one.
pub(crate) async fn keep(directory: PathBuf, dir: DataDir, address: String) {
    let mut attempts: BTreeMap<PathBuf, Attempt> = BTreeMap::new();
    loop {
        let scanned = directory.clone();
        let files = tokio::task::spawn_blocking(move || scan(&scanned)).await.unwrap_or_default();
        attempts.retain(|path, _| files.contains_key(path));
        for (path, content) in files {
            let digest: [u8; 32] = Sha256::digest(content.as_deref().unwrap_or_default()).into();
            let earlier = attempts.get(&path).filter(|attempt| attempt.digest == digest);
            if earlier.is_some_and(|attempt| attempt.error.is_none()) {
                continue;
            }
            let applied = async { apply_file(&dir, &address, content?).await }.await;
            let error = applied.err().map(|error| format!("{error:#}"));
            match &error {
                None => tracing::info!(file = %path.display(), "applied a manifest"),
                Some(_) if earlier.is_some_and(|attempt| attempt.error == error) => {}
                Some(error) => tracing::error!(file = %path.display(), error, "cannot apply a manifest; retrying"),
            }
            attempts.insert(path, Attempt { digest, error });
        }
        tokio::time::sleep(SCAN_EVERY).await;
    }
}
