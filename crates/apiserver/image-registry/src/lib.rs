//! The built-in image registry, which every master serves at `/v2/`. See docs/internals/registry.md.
//!
//! The `catalog` of tags and manifests is in Raft. Layers are `files` on each master, which `replication` copies.

mod access;
pub mod archive;
mod catalog;
mod census;
mod collection;
mod error;
mod files;
mod replication;
mod route;
mod serve;
#[cfg(test)]
mod tests;
mod upkeep;

pub use catalog::Catalog;
pub use census::Health;
pub use error::Error;
pub use oci::Digest;
pub use replication::{Masters, Member, OwnNames};

use catalog::records::{self, Changes};
use fairness::{Slots, Turns};
use files::{Files, Room};
use front::Front;
use front::protection::{Writer, check_size};
use oci::Repository;
use parking_lot::Mutex;
use state::{Refusal, Txn, View};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use store::{Attempt, Failure, FirstRead};
use tokio::runtime::Handle;

/// In a master's data directory.
pub const DIRECTORY: &str = "image-layers";
/// Requests in progress, of which one caller gets half. Each can buffer about 1 MiB.
const REQUESTS_MAX: usize = 192;
/// Namespaces that change their catalogs, or compute on them, at the same time.
const WRITERS_MAX: usize = 8;
/// Attempts at a change that conflicts with those of other masters.
const ATTEMPTS_MAX: u64 = 30;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub total_bytes: u64,
    pub namespace_bytes: u64,
    /// Free space on the disk. `None` for 12 %, and at least 1 GiB.
    pub keep_free_bytes: Option<u64>,
}

pub struct Registry {
    front: Front,
    masters: Arc<dyn Masters>,
    limits: Limits,
    /// The threads for all work of the registry.
    runtime: Handle,
    files: Arc<Files>,
    uploads: serve::Uploads,
    requests: Slots<String>,
    /// By namespace.
    writers: Turns,
    readers: Turns,
    /// A layer is verified or fetched by one task at a time.
    layer_locks: replication::Locks,
    census: Mutex<census::Census>,
    /// Distinguishes this process's inventories from those of an earlier one.
    start_id: u64,
}

/// Runs `work` on a thread that may block.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    let contained = move || stdx::contain::run(stdx::contain::Unit::Request, work);
    tokio::task::spawn_blocking(contained).await.map_err(Error::internal)?.map_err(Error::internal)?
}

impl Registry {
    /// Reads the directory of the layers. A master also runs without them, so a failure is only logged.
    pub fn open(
        front: Front,
        masters: Arc<dyn Masters>,
        data_dir: &Path,
        limits: Limits,
        runtime: Handle,
    ) -> Arc<Registry> {
        let files = Files::new(&data_dir.join(DIRECTORY));
        if let Err(error) = files.scan().and(files.remove_partial()) {
            tracing::error!(%error, "cannot read the directory of image layers");
        }
        Arc::new(Registry {
            start_id: front.rng().next_u64(),
            front,
            masters,
            limits,
            runtime,
            files,
            uploads: serve::Uploads::new(),
            requests: Slots::new(REQUESTS_MAX, 1),
            writers: Turns::new(WRITERS_MAX, 1),
            readers: Turns::new(WRITERS_MAX, 1),
            layer_locks: replication::Locks::default(),
            census: Mutex::default(),
        })
    }

    /// For a copy of a layer that the cluster has already accepted. A snapshot and a compaction can each write the state.
    fn room_for_copy(&self) -> Room {
        let for_raft = 2 * self.front.store.view().n_bytes() as u64;
        Room { share_left: u64::MAX, total: u64::MAX, keep_free: self.limits.keep_free_bytes, for_raft }
    }

    /// Runs work whose cost grows with a namespace's catalog.
    async fn compute<T>(&self, namespace: &str, work: impl FnOnce() -> T) -> T {
        let _turn = self.readers.take(namespace).await;
        tokio::task::block_in_place(work)
    }

    /// Commits what `decide` returns for the current state, and returns it.
    async fn change(
        &self,
        repository: &Repository,
        decide: impl Fn(&View) -> Result<Changes, Error>,
    ) -> Result<Changes, Error> {
        let _turn = self.writers.take(&repository.namespace).await;
        self.transact(FirstRead::Linearizable, |view| {
            tokio::task::block_in_place(|| {
                let changes = decide(view)?;
                if changes.0.is_empty() {
                    return Ok((Txn::default(), changes));
                }
                let txn = records::transaction(view, repository, &changes, self.front.now())?;
                check_size(&txn, view, self.front.services.limits.state_bytes, Writer::User)
                    .map_err(|status| Error::Denied(status.message))?;
                Ok((txn, changes))
            })
        })
        .await
    }

    /// As `Store::transact`, for the records of one namespace. Random pauses separate masters that conflict.
    async fn transact<T>(
        &self,
        first_read: FirstRead,
        decide: impl Fn(&View) -> Result<(Txn, T), Error>,
    ) -> Result<T, Error> {
        let pauses =
            (1..ATTEMPTS_MAX).map(|attempt| Duration::from_millis(self.front.rng().next_u64() % (5 * attempt)));
        let attempt = |attempt: Attempt| match attempt.refusal {
            Some(Refusal::NamespaceMissing(name) | Refusal::NamespaceTerminating(name)) => {
                Err(Error::NoNamespace(name.into()))
            }
            _ => decide(attempt.view),
        };
        self.front.store.transact(first_read, pauses, attempt).await.map_err(|failure| match failure {
            Failure::Decision(error) => error,
            Failure::Store(error) => error.into(),
            Failure::Contended => Error::Busy("changes to the namespace's images"),
        })
    }
}
