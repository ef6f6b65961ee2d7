//! The cluster's bucket: its layout, its sealed records, and its encrypted files.
//!
//! docs/internals/backups.md describes the layout.

mod files;
mod key;
pub mod layout;
mod setup;

pub use key::RecoveryKey;

use anyhow::{Context, Result};
use backup_catalog::{Backup, StateBackup};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use s3_client::{Bucket, Credentials, DEFAULT_REGION, Location};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use trust::Destination;

/// restic's packs have about 16 MiB. Only the tree of a huge directory is larger.
pub const OBJECT_BYTES_MAX: usize = 128 << 20;
/// In one list. With packs of 16 MiB, that is a repository of 30 TiB.
pub const OBJECTS_MAX: usize = 2_000_000;
const REQUEST_MAX: Duration = Duration::from_secs(300);
const READS_AT_ONCE: usize = 16;

/// A record never changes, so each is read once.
type Cache<T> = Mutex<BTreeMap<String, Arc<T>>>;

pub struct Store {
    pub bucket: Bucket,
    pub key: RecoveryKey,
    pub destination: Destination,
    backups: Cache<Backup>,
    state_backups: Cache<StateBackup>,
}

pub struct Records<T> {
    pub by_name: BTreeMap<String, Arc<T>>,
    /// The names of those that the key does not authenticate.
    pub unreadable: Vec<String>,
}

impl<T: Clone> Records<T> {
    pub fn to_vec(&self) -> Vec<T> {
        self.by_name.values().map(|record| T::clone(record)).collect()
    }
}

impl Store {
    /// Sends no request.
    pub fn new(destination: Destination, key: RecoveryKey) -> Result<Store> {
        let location = Location::parse(&destination.url)?;
        let is_plain = |part: &str| {
            !matches!(part, "" | "." | "..")
                && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        };
        // restic and this client must agree on every name.
        anyhow::ensure!(
            location.prefix.split_terminator('/').all(is_plain) && !destination.url.contains(['?', '#']),
            "the path of the URL can have only letters, digits, and the characters . _ - /"
        );
        let trust = match destination.ca.as_str() {
            "" => None,
            bundle => Some(outbound::Trust::bundle(bundle.as_bytes())?),
        };
        let bucket = Bucket {
            location,
            region: if destination.region.is_empty() { DEFAULT_REGION.into() } else { destination.region.clone() },
            credentials: Credentials::new(&destination.access_key, &destination.secret_key),
            call: outbound::Call { trust, timeout: REQUEST_MAX, response_bytes_max: OBJECT_BYTES_MAX },
            connector: s3_client::direct(),
            pool: outbound::Pool::default(),
            n_retries: 3,
        };
        Ok(Store { bucket, key, destination, backups: Cache::default(), state_backups: Cache::default() })
    }

    /// Returns the storage's own time, if it sends one.
    pub async fn write(&self, name: &str, record: &impl Serialize) -> Result<Option<SystemTime>> {
        let sealed = self.key.seal(name, record)?;
        self.bucket.put(name, sealed.into()).await.with_context(|| format!("cannot write {name}"))
    }

    /// The outer `None` is for a record that does not exist, and the inner for one that the key does not authenticate.
    pub async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<Option<T>>> {
        let sealed = self.bucket.get(name).await.with_context(|| format!("cannot read {name}"))?;
        Ok(sealed.map(|sealed| self.key.open(name, &sealed)))
    }

    pub async fn names(&self, start: &str) -> Result<Vec<String>> {
        self.bucket.list(start, OBJECTS_MAX).await.with_context(|| format!("cannot list {start}"))
    }

    async fn records<T: DeserializeOwned>(&self, start: &str, cache: &Cache<T>) -> Result<Records<T>> {
        let mut records = Records { by_name: BTreeMap::new(), unreadable: Vec::new() };
        let mut unknown = Vec::new();
        for name in self.names(start).await? {
            match cache.lock().get(&name) {
                Some(record) => drop(records.by_name.insert(name, record.clone())),
                None => unknown.push(name),
            }
        }
        let read = |name: String| async move { anyhow::Ok((self.read::<T>(&name).await?, name)) };
        let mut reads = futures::stream::iter(unknown).map(read).buffer_unordered(READS_AT_ONCE);
        while let Some((record, name)) = reads.try_next().await? {
            match record {
                Some(Some(record)) => drop(records.by_name.insert(name, Arc::new(record))),
                Some(None) => records.unreadable.push(name),
                // It was pruned after the list.
                None => {}
            }
        }
        let mut cache = cache.lock();
        let cached = cache.range(start.to_string()..).map(|(name, _)| name).take_while(|name| name.starts_with(start));
        for name in Vec::from_iter(cached.cloned()) {
            cache.remove(&name);
        }
        cache.extend(records.by_name.clone());
        Ok(records)
    }

    /// The backups of claims whose names start with `start`, which comes from `layout`.
    pub async fn backups(&self, start: &str) -> Result<Records<Backup>> {
        self.records(start, &self.backups).await
    }

    pub async fn state_backups(&self) -> Result<Records<StateBackup>> {
        self.records(layout::STATE_RECORDS, &self.state_backups).await
    }

    /// The name of an image layer's file.
    pub fn layer(&self, digest: &str) -> String {
        format!("{}{}", layout::LAYERS, self.key.layer_name(digest))
    }
}
