//! Reads the volumes that an image declares, and fills empty volumes with its files, as Docker does.

use super::exec::{containers, scoped};
use super::{ContainerdRuntime, QUICK, cri, failed, request, within};
use crate::copy::confined::{Order, Outcome, Work};
use crate::{Error, Fill};
use objects::{Value, ValueExt};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use turns::{Slot, Slots};

/// One namespace can have half of them.
const FILLS_MAX: usize = 4;
const SLOT_WAIT_MAX: Duration = Duration::from_secs(20);

mod snapshots {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("containerd.services.snapshots.v1");
}

/// The directories of an image's layers, from the mounts of a container that has not started.
fn layers(mounts: &[snapshots::Mount]) -> Option<Vec<PathBuf>> {
    let [mount] = mounts else { return None };
    if mount.r#type == "bind" {
        return Some(vec![mount.source.as_str().into()]);
    }
    let lower = mount.options.iter().find_map(|option| option.strip_prefix("lowerdir="))?;
    Some(lower.split(':').map(PathBuf::from).collect())
}

async fn slot(namespace: &str) -> Result<Slot<String>, Error> {
    static FILLS: LazyLock<Slots<String>> = LazyLock::new(|| Slots::new(FILLS_MAX, 1));
    let started = Instant::now();
    while started.elapsed() < SLOT_WAIT_MAX {
        if let Some(slot) = FILLS.try_take(namespace.into()) {
            return Ok(slot);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Err(Error::Failed("the node is filling too many volumes from images; the start will be retried".into()))
}

impl ContainerdRuntime {
    pub(super) async fn volumes_of_image(&self, image: &str) -> Result<Vec<String>, Error> {
        let call = cri::ImageStatusRequest { image: Some(cri::ImageSpec { image: image.into() }), verbose: true };
        let status = within(QUICK, self.image_client().image_status(request(call, QUICK))).await.map_err(failed)?;
        let info: Option<Value> = status.info.get("info").and_then(|json| json.parse().ok());
        let info = info.ok_or_else(|| Error::Failed("the runtime does not report the image's configuration".into()))?;
        Ok(info.at("imageSpec.config.Volumes").as_object().into_iter().flat_map(|all| all.keys().cloned()).collect())
    }

    /// The container is created, which keeps its image's layers.
    pub(super) async fn fill(&self, namespace: &str, id: &str, fill: &Fill) -> Result<(), Error> {
        let _slot = slot(namespace).await?;
        let cannot =
            |why: &str| Error::Failed(format!("cannot fill the volume at {} from the image: {why}", fill.path));
        let mut client = containers::containers_client::ContainersClient::new(self.channel.clone());
        let found = within(QUICK, client.get(scoped(containers::GetContainerRequest { id: id.into() }))).await;
        let container = found.map_err(failed)?.container.unwrap_or_default();
        let call = snapshots::MountsRequest { snapshotter: container.snapshotter, key: container.snapshot_key };
        let mut client = snapshots::snapshots_client::SnapshotsClient::new(self.channel.clone());
        let mounts = within(QUICK, client.mounts(scoped(call))).await.map_err(failed)?.mounts;
        let layers = layers(&mounts).ok_or_else(|| cannot("containerd's snapshotter must be overlayfs or native"))?;
        let order = Order {
            volume: fill.volume.clone(),
            work: Work::Fill { layers, path: fill.path.clone() },
            cgroup: format!("{}/{id}", self.tree().jobs()),
        };
        let child = order.spawn().map_err(|error| cannot(&error.to_string()))?;
        match order.outcome(child).await {
            Outcome::Copied(_) | Outcome::NotEmpty => Ok(()),
            Outcome::Failed(why) => Err(cannot(&why)),
        }
    }
}
