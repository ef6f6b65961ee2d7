//! Reads what an image declares, and fills empty volumes with its files, as Docker does.

use super::exec::{containers, scoped};
use super::snapshots;
use super::{ContainerdRuntime, IMAGE, QUICK, content, cri, failed, request, within};
use crate::copy::confined::{Order, Outcome, Work};
use crate::{ContainerSpec, Error, Fill, ImageConfig, Runtime, SandboxSpec};
use fairness::{Slot, Slots};
use objects::{Value, ValueExt};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// One namespace can have half of them.
const FILLS_MAX: usize = 4;
const SLOT_WAIT_MAX: Duration = Duration::from_secs(20);
const CONFIG_BYTES_MAX: usize = 4 << 20;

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

    /// CRI reports only the fields of the OCI specification, which has no health check.
    pub(super) async fn config_of_image(&self, image: &str) -> Result<ImageConfig, Error> {
        let call = cri::ImageStatusRequest { image: Some(cri::ImageSpec { image: image.into() }), verbose: false };
        let status = within(QUICK, self.image_client().image_status(request(call, QUICK))).await.map_err(failed)?;
        let id = status.image.ok_or_else(|| Error::Failed("the image was removed".into()))?.id;
        let mut client = content::content_client::ContentClient::new(self.channel.clone());
        let read = async {
            let mut parts = client.read(scoped(content::ReadContentRequest { digest: id.clone() })).await?.into_inner();
            let mut json = Vec::new();
            while let Some(part) = parts.message().await? {
                json.extend(part.data);
                if json.len() > CONFIG_BYTES_MAX {
                    return Err(tonic::Status::out_of_range("the image's configuration is larger than 4 MiB"));
                }
            }
            Ok(tonic::Response::new(json))
        };
        let json = within(QUICK, read).await.map_err(failed)?;
        Ok(ImageConfig { id, json })
    }

    /// Fills each volume through a container that has the name of this attempt, and never starts. `made` is the container
    /// of an earlier try, and is returned if it stays.
    pub(super) async fn fill_from_other_images(
        &self,
        sandbox: &str,
        pod: &SandboxSpec,
        spec: &ContainerSpec,
        made: Option<cri::Container>,
    ) -> Result<Option<cri::Container>, Error> {
        let fills = Vec::from_iter(spec.fills.iter().filter_map(|fill| Some((fill, fill.image.clone()?))));
        if let Some(container) = made {
            let has_own_image = container.annotations.get(IMAGE).is_none_or(|image| *image == spec.image);
            if container.state() != cri::ContainerState::ContainerCreated || (has_own_image && fills.is_empty()) {
                return Ok(Some(container));
            }
            self.remove_container(&container.id).await?;
        }
        for (fill, image) in fills {
            let holder = ContainerSpec {
                name: spec.name.clone(),
                attempt: spec.attempt,
                log_file: spec.log_file.clone(),
                image,
                command: vec!["/none".into()],
                ..ContainerSpec::default()
            };
            let id = self.create_container(sandbox, pod, &holder).await?;
            let filled = self.fill(&pod.namespace, &id, fill).await;
            self.remove_container(&id).await.and(filled)?;
        }
        Ok(None)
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
            Outcome::Copied(_) | Outcome::NotEmpty | Outcome::LastChange(_) => Ok(()),
            Outcome::Failed(why) => Err(cannot(&why)),
        }
    }
}
