//! Applies a directory of manifests with server-side apply, at the start and when a file changes.
//!
//! The master is its own REST client, so the objects pass admission like any others, with or without a local leader.

use anyhow::{Context, Result, bail};
use cli_support::discovery::{Catalog, Resource};
use cli_support::rest::{self, Rest};
use client::{Access, Identity, Server};
use member::files::DataDir;
use objects::views::Object;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SCAN_EVERY: Duration = Duration::from_secs(5);
const REQUEST_MAX: Duration = Duration::from_secs(35);
const MANAGER: &str = "balsa-manifests";

/// Five objects of the size that the API accepts. A parsed file takes up to 40 times its size.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The outcome for one version of a file.
#[derive(Default)]
struct Attempt {
    digest: [u8; 32],
    /// The positions of the objects that are applied. A retry must not undo later edits of those.
    applied: BTreeSet<usize>,
    /// All objects are applied, or the file does not parse.
    is_final: bool,
    error: Option<String>,
}

fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        bail!("the file is larger than {} MiB; split it", FILE_BYTES_MAX >> 20);
    }
    Ok(bytes)
}

fn scan(directory: &Path) -> Result<Vec<PathBuf>> {
    if directory.try_exists()? { cli_support::manifests::files_below(directory) } else { Ok(Vec::new()) }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}

fn own_client(dir: &DataDir, address: &str) -> Result<Rest> {
    let pki::Credential { certificate, key } = dir.credential("master")?;
    let servers = vec![Server { name: address.into(), address: address.into() }];
    let access = Access { ca: dir.ca()?, identity: Some(Identity { certificate, key }), servers, namespace: None };
    Rest::new(&access, None, REQUEST_MAX)
}

async fn apply_object(rest: &Rest, catalog: &mut Catalog, object: Object<'_>) -> Result<()> {
    let resource: Resource =
        catalog.find(rest, &object.tree()).await?.context("the cluster does not serve this kind")?;
    let name = object.name();
    if name.is_empty() {
        bail!("metadata.name is required");
    }
    let path = resource.path(object.namespace(), name);
    let path = format!("{path}?fieldManager={MANAGER}&force=true&fieldValidation=Strict");
    let response =
        rest.send(http::Method::PATCH, &path, "application/apply-patch+yaml", object.tree().to_string().into()).await?;
    rest::document(&response).map(drop)
}

impl Attempt {
    /// Applies the objects that this version of the file still lacks. Returns whether it had any, or the first error.
    async fn advance(&mut self, path: PathBuf, dir: &DataDir, address: &str) -> Result<bool> {
        let (digest, bytes) = blocking(move || read(&path).map(|bytes| (Sha256::digest(&bytes).into(), bytes))).await?;
        if self.digest != digest {
            *self = Attempt { digest, ..Attempt::default() };
        }
        if self.is_final {
            return Ok(false);
        }
        let objects =
            blocking(move || cli_support::manifests::parse(&bytes)).await.inspect_err(|_| self.is_final = true)?;
        let (rest, mut catalog, mut outcome) = (own_client(dir, address)?, Catalog::default(), Ok(true));
        for (position, object) in objects.iter().enumerate() {
            if self.applied.contains(&position) {
                continue;
            }
            match apply_object(&rest, &mut catalog, Object::of(object)).await {
                Ok(()) => drop(self.applied.insert(position)),
                Err(error) => {
                    let name = format!("{} {}", Object::of(object).kind(), Object::of(object).name());
                    outcome = outcome.and(Err(error.context(name)));
                }
            }
        }
        self.is_final = outcome.is_ok();
        outcome
    }
}

/// Logs an error unless it is the same as the last one.
fn report(last: &mut Option<String>, path: &Path, error: &anyhow::Error) {
    let error = format!("{error:#}");
    if last.as_ref() != Some(&error) {
        tracing::error!(file = %path.display(), error, "cannot apply a manifest; retrying");
    }
    *last = Some(error);
}

/// An object that fails is tried again after each scan, because it may depend on another one.
pub(crate) async fn keep(directory: PathBuf, dir: DataDir, address: String) {
    let (mut attempts, mut scan_error) = (BTreeMap::<PathBuf, Attempt>::new(), None);
    loop {
        let scanned = directory.clone();
        match blocking(move || scan(&scanned)).await {
            // The attempts are kept, because the files may be unchanged.
            Err(error) => report(&mut scan_error, &directory, &error),
            Ok(files) => {
                scan_error = None;
                attempts.retain(|path, _| files.binary_search(path).is_ok());
                for path in files {
                    let attempt = attempts.entry(path.clone()).or_default();
                    match attempt.advance(path.clone(), &dir, &address).await {
                        Ok(true) => tracing::info!(file = %path.display(), "applied a manifest"),
                        Ok(false) => {}
                        Err(error) => report(&mut attempt.error, &path, &error),
                    }
                }
            }
        }
        tokio::time::sleep(SCAN_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_rejected() {
        assert!(read(Path::new("/dev/zero")).unwrap_err().to_string().contains("16 MiB"));
    }
}
