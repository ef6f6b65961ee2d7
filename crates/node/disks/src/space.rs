//! The space that `sized` volumes take on the node's disk, and the space that running jobs are about to take.

use crate::quota::{self, Directory};
use crate::{Store, images, off_thread};
use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use std::io::ErrorKind;

/// This much of the disk stays free, which is twice the default threshold for disk pressure.
pub(crate) const SPARED_BYTES: u64 = 2 << 30;
/// The node's capacity changes only in these steps.
const CAPACITY_STEP: u64 = 256 << 20;

/// The sum of all reservations. A process has one worker, and so one store.
static RESERVED: Mutex<u64> = Mutex::new(0);
/// Held from measuring the disk until the reservation is made.
static RESERVING: Mutex<()> = Mutex::new(());

/// Space that no other job can take until this is dropped.
pub struct Reservation(u64);

impl Drop for Reservation {
    fn drop(&mut self) {
        *RESERVED.lock() -= self.0;
    }
}

/// The sizes of a node's volumes together, in bytes.
#[derive(Debug, Default, PartialEq)]
struct Promised {
    total: u64,
    /// A quota allocates nothing, so the disk still counts this part as free.
    unallocated: u64,
}

/// A volume that is being created or deleted has no size.
fn unless_absent(bytes: Result<u64>) -> Result<u64> {
    let is_absent = |error: &anyhow::Error| {
        error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == ErrorKind::NotFound)
    };
    bytes.or_else(|error| if is_absent(&error) { Ok(0) } else { Err(error) })
}

impl Store {
    /// Snapshots do not count.
    fn promised(&self) -> Result<Promised> {
        let mut promised = Promised::default();
        for name in self.names()?.iter().filter(|name| name.starts_with("pvc-")) {
            let path = self.0.join(name);
            if name.ends_with(images::SUFFIX) {
                promised.total += unless_absent(path.metadata().map(|meta| meta.len()).map_err(Into::into))?;
            } else if name.ends_with(quota::SUFFIX) {
                let directory = Directory(path);
                let bytes = unless_absent(directory.bytes())?;
                promised.total += bytes;
                // If its usage is unknown, all of it may still be needed.
                promised.unallocated += bytes.saturating_sub(directory.used_bytes().unwrap_or(0));
            }
        }
        Ok(promised)
    }

    fn free_bytes(&self, promised: &Promised) -> Result<u64> {
        let on_disk = if self.0.try_exists()? { &self.0 } else { self.0.parent().unwrap_or(&self.0) };
        let disk = nix::sys::statvfs::statvfs(on_disk)?;
        Ok((disk.blocks_available() * disk.fragment_size()).saturating_sub(SPARED_BYTES + promised.unallocated))
    }

    pub async fn reserve(&self, bytes: u64) -> Result<Reservation> {
        off_thread(self, move |store| {
            let _reserving = RESERVING.lock();
            // A reservation that ends during the measurement may have taken its space after it.
            let reserved = *RESERVED.lock();
            let free = store.free_bytes(&store.promised().context("cannot measure the node's volumes")?)?;
            let free = free.saturating_sub(reserved);
            ensure!(
                bytes <= free,
                "{} MiB are needed, and the node's disk has {} MiB to spare",
                bytes >> 20,
                free >> 20
            );
            *RESERVED.lock() += bytes;
            Ok(Reservation(bytes))
        })
        .await
    }

    /// The bytes that all volumes can have together. 0 if that cannot be measured, so that the node gets no new volume.
    pub fn capacity(&self) -> u64 {
        let measured = self.promised().and_then(|promised| Ok(promised.total + self.free_bytes(&promised)?));
        let bytes = measured.inspect_err(|error| tracing::warn!("cannot measure the node's volumes: {error:#}"));
        bytes.unwrap_or(0) / CAPACITY_STEP * CAPACITY_STEP
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sized::tests::store;

    #[test]
    fn the_unused_part_of_a_quota_is_not_free() {
        let data = tempfile::tempdir().unwrap();
        let store = store(data.path());
        assert_eq!(store.promised().unwrap(), Promised { total: 3_200, unallocated: 3_000 });
        assert_eq!(store.free_bytes(&Promised { total: 0, unallocated: 1 << 60 }).unwrap(), 0);
        std::fs::write(store.0.join("pvc-q_quota/quota.json"), "").unwrap();
        store.promised().unwrap_err();
    }

    #[tokio::test]
    async fn two_jobs_cannot_count_on_the_same_space() {
        let data = tempfile::tempdir().unwrap();
        let store = Store::in_data_dir(data.path());
        let most = store.free_bytes(&Promised::default()).unwrap() / 4 * 3;
        let first = store.reserve(most).await.unwrap();
        assert!(store.reserve(most.max(1)).await.is_err());
        drop(first);
        store.reserve(most).await.unwrap();
    }
}
