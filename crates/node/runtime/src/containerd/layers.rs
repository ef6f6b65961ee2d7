//! Keeps a power failure from corrupting an image.
//!
//! containerd syncs its record of an unpacked layer, but not the layer's files. They can then be empty after a boot, and
//! no pull repairs them. So the worker records the layers that it has synced, and removes the others after a boot. CRI
//! unpacks a missing layer again from its archive, which containerd does sync.

use super::exec::scoped;
use super::snapshots::snapshots_client::SnapshotsClient;
use super::snapshots::{Info, Kind, ListSnapshotsRequest, RemoveSnapshotRequest};
use super::{SLOW, channel, failed, within};
use crate::Error;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::transport::Channel;

const SNAPSHOTTER: &str = "overlayfs";
const FILE: &str = "synced-layers.json";
/// Below containerd's root. It changes with every snapshot.
const DATABASE: &str = "data/io.containerd.snapshotter.v1.overlayfs/metadata.db";
/// Exists in the run directory from the start of a repair until its success. No layer is recorded meanwhile, so the next
/// boot tries again.
const UNREPAIRED: &str = "layers-unrepaired";
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// Each has its name and the time of its creation, because a removed layer can be unpacked again.
type Synced = BTreeSet<String>;

pub(super) struct Layers {
    root: PathBuf,
    unrepaired: PathBuf,
    client: SnapshotsClient<Channel>,
}

fn identity(layer: &Info) -> String {
    format!("{} {}", layer.name, layer.created_at.unwrap_or_default())
}

/// The names of the layers that may be incomplete and of the snapshots on top of them, with children before their parents.
fn doubtful<'a>(all: &'a [Info], synced: &Synced) -> Vec<&'a str> {
    let by_name = BTreeMap::from_iter(all.iter().map(|one| (one.name.as_str(), one)));
    let mut found = Vec::new();
    for snapshot in all {
        let chain = Vec::from_iter(std::iter::successors(Some(snapshot), |one| by_name.get(&*one.parent).copied()));
        if chain.iter().any(|one| one.kind() == Kind::Committed && !synced.contains(&identity(one))) {
            found.push((chain.len(), snapshot.name.as_str()));
        }
    }
    found.sort_unstable();
    found.into_iter().rev().map(|(_, name)| name).collect()
}

/// Whether a container was not created because a removed layer has no archive. A pull skips the archive of a layer that
/// another image has brought.
pub(super) fn lacks_archive(status: &tonic::Status) -> bool {
    status.message().contains("error unpacking image") && status.message().contains("not found")
}

impl Layers {
    pub(super) fn new(root: &Path, state: &Path) -> Layers {
        let client = SnapshotsClient::new(channel(&super::Daemon::socket(state)));
        Layers { root: root.into(), unrepaired: state.join(UNREPAIRED), client }
    }

    async fn list(&self) -> Result<Vec<Info>, Error> {
        let (mut client, mut all) = (self.client.clone(), Vec::new());
        let read = async {
            let mut pages = client.list(scoped(ListSnapshotsRequest { snapshotter: SNAPSHOTTER.into() })).await?;
            while let Some(page) = pages.get_mut().message().await? {
                all.extend(page.info);
            }
            Ok(tonic::Response::new(all))
        };
        within(SLOW, read).await.map_err(failed)
    }

    /// `None` if no worker has kept a record here.
    fn read_record(&self) -> Result<Option<Synced>, Error> {
        let path = self.root.join(FILE);
        match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            // With a corrupt record, every layer is unpacked again.
            read => Ok(Some(serde_json::from_slice(&read.map_err(Error::io("reading", &path))?).unwrap_or_default())),
        }
    }

    /// Syncs and records the layers that are new.
    async fn sync(&self) -> Result<(), Error> {
        if self.unrepaired.exists() {
            return Ok(());
        }
        let layers =
            Synced::from_iter(self.list().await?.iter().filter(|one| one.kind() == Kind::Committed).map(identity));
        if self.read_record()?.is_some_and(|synced| layers.is_subset(&synced)) {
            return Ok(());
        }
        let root = self.root.clone();
        let write = move || {
            rustix::fs::syncfs(std::fs::File::open(root.join("data"))?)?;
            crate::files::replace_durably(&root.join(FILE), serde_json::to_vec(&layers)?)
        };
        let written = tokio::task::spawn_blocking(write).await.map_err(io::Error::other).flatten();
        written.map_err(Error::io("syncing the layers in", &self.root))
    }

    /// Call this before anything is unpacked, and only if no container's files are mounted.
    pub(super) async fn repair(&self) -> Result<(), Error> {
        let Some(synced) = self.read_record()? else { return self.sync().await };
        std::fs::write(&self.unrepaired, "").map_err(Error::io("creating", &self.unrepaired))?;
        let (all, mut client) = (self.list().await?, self.client.clone());
        for name in doubtful(&all, &synced) {
            tracing::info!(name, "removing a snapshot whose layers may not have reached the disk");
            let call = RemoveSnapshotRequest { snapshotter: SNAPSHOTTER.into(), key: name.into() };
            super::gone_is_fine(within(SLOW, client.remove(scoped(call))).await)?;
        }
        std::fs::remove_file(&self.unrepaired).map_err(Error::io("removing", &self.unrepaired))
    }

    /// Runs for as long as the worker does.
    pub(super) async fn keep_synced(&self) {
        let (mut checked, mut n_failures) = (None, 0);
        loop {
            tokio::time::sleep(CHECK_EVERY * (1 << n_failures.min(4))).await;
            let changed = self.root.join(DATABASE).metadata().and_then(|file| file.modified()).ok();
            if changed == checked {
                continue;
            }
            match self.sync().await {
                Ok(()) => (checked, n_failures) = (changed, 0),
                Err(error) => {
                    tracing::warn!(%error, "cannot sync the layers of new images");
                    n_failures += 1;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsynced_layer_is_removed_after_everything_on_top_of_it() {
        let snapshot = |name: &str, parent: &str, kind: Kind, seconds| Info {
            name: name.into(),
            parent: parent.into(),
            kind: kind.into(),
            created_at: Some(prost_types::Timestamp { seconds, nanos: 0 }),
        };
        let all = [
            snapshot("base", "", Kind::Committed, 1),
            snapshot("old-container", "base", Kind::Active, 2),
            snapshot("new", "base", Kind::Committed, 3),
            snapshot("container", "new", Kind::Active, 4),
            snapshot("unpacked-again", "", Kind::Committed, 5),
        ];
        let synced = [identity(&all[0]), identity(&snapshot("unpacked-again", "", Kind::Committed, 1))].into();
        assert_eq!(doubtful(&all, &synced), ["container", "new", "unpacked-again"]);
        assert!(doubtful(&all, &all.iter().map(identity).collect()).is_empty());
    }
}
