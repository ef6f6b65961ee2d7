//! The calls to a driver. The caller holds the lock of the volume.

use super::ledger::{Publication, Stage, VolumeId};
use super::wanted::Wanted;
use crate::tasks::{blocking, off_thread};
use crate::volumes::State;
use crate::volumes::calls::call;
use crate::volumes::{create_dir, ownership};
use objects::volumes::protocol::{Call, Grant, PodVolume};
use objects::{ValueExt, json};
use plugins::api::csi::capabilities::Type;
use plugins::api::csi::expand_request::CapacityRange;
use plugins::api::csi::{ExpandRequest, PublishRequest, StageRequest, StatsRequest, UnpublishRequest, UnstageRequest};
use plugins::csi::Driver;
use std::path::Path;
use std::sync::Arc;
use tonic::{Code, Status};

fn driver(state: &State, name: &str) -> Result<Arc<Driver>, String> {
    state.options.host.drivers.get(name).ok_or_else(|| format!("the CSI driver {name} is not registered on this node"))
}

/// A path below the kubelet's directory, as a driver sees it.
fn seen(state: &State, driver: &Driver, path: &Path) -> String {
    driver.sees_root_at.as_ref().unwrap_or(&state.mounts.root).join(path).display().to_string()
}

fn is_staged(wanted: &Wanted, driver: &Driver) -> bool {
    !wanted.is_inline && driver.has(Type::StageUnstageVolume)
}

fn seen_stage(state: &State, driver: &Driver, wanted: &Wanted) -> String {
    if is_staged(wanted, driver) { seen(state, driver, &wanted.staging_path()) } else { String::new() }
}

fn failed(method: &str) -> impl Fn(Status) -> String {
    move |status| format!("{method} failed: {:?}: {}", status.code(), status.message())
}

fn make_directory(state: &State, path: &Path) -> Result<(), String> {
    let path = state.mounts.root.join(path);
    match blocking(|| create_dir(&path, 0o750)) {
        // A mount whose server has died cannot be examined. Its driver repairs it.
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
            Err(format!("cannot create {}: {error}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Removes a mount point and the empty directories above it. It never deletes the contents of a directory.
fn remove_mount_point(state: &State, path: &Path) -> Result<(), String> {
    let root = &state.mounts.root;
    blocking(|| {
        if runtime::mounts::any_below(&root.join(path)).map_err(|error| error.to_string())? {
            return Err(format!("the driver has left {} mounted", root.join(path).display()));
        }
        drop(std::fs::remove_file(root.join(path)));
        for directory in path.ancestors().filter(|directory| directory.components().count() > 1) {
            drop(std::fs::remove_dir(root.join(directory)));
        }
        Ok(())
    })
}

/// A built-in volume is on this node alone, so it needs no master.
async fn grant(state: &State, driver: &Driver, wanted: &Wanted, request: Call) -> Result<Grant, String> {
    match (&driver.info, wanted.is_inline) {
        (None, true) => Err(format!("{} has no inline volumes; use an ephemeral volume", wanted.id.0)),
        (None, false) => Ok(Grant { driver: json!({"fsGroupPolicy": "File"}), ..Grant::default() }),
        (Some(_), _) => call(state, request).await,
    }
}

async fn call_publish(state: &State, driver: &Driver, wanted: &Wanted, grant: &Grant) -> Result<(), String> {
    let [volume_context, secrets] = wanted.publish_arguments(grant);
    let request = PublishRequest {
        volume_id: wanted.id.1.clone(),
        publish_context: grant.publish_context.clone().into_iter().collect(),
        staging_target_path: seen_stage(state, driver, wanted),
        target_path: seen(state, driver, &state.mounts.target_of(wanted)?),
        volume_capability: Some(wanted.capability(driver)),
        readonly: wanted.is_read_only,
        secrets,
        volume_context,
    };
    driver.node.publish(request).await.map_err(failed("NodePublishVolume"))
}

pub(super) async fn publish(state: &State, wanted: &Wanted) -> Result<(), String> {
    let driver = driver(state, &wanted.id.0)?;
    let grant = grant(state, &driver, wanted, Call::Acquire(wanted.user.clone())).await?;
    let (target, stage) =
        (state.mounts.target_of(wanted)?, Stage { volume: wanted.id.clone(), path: wanted.staging_path() });
    state.mounts.record(|ledger| {
        if is_staged(wanted, &driver) && !ledger.stages.contains(&stage) {
            ledger.stages.push(stage.clone());
        }
        ledger.publications.retain(|publication| publication.user != wanted.key());
        let is_repeated = grant.driver.at("requiresRepublish") == true;
        let (volume, user) = (wanted.id.clone(), wanted.key());
        ledger.publications.push(Publication { volume, user, path: target.clone(), completed_in: None, is_repeated });
    })?;
    if is_staged(wanted, &driver) {
        make_directory(state, &stage.path)?;
        let request = StageRequest {
            volume_id: wanted.id.1.clone(),
            publish_context: grant.publish_context.clone().into_iter().collect(),
            staging_target_path: seen(state, &driver, &stage.path),
            volume_capability: Some(wanted.capability(&driver)),
            secrets: grant.stage_secrets.clone().into_iter().collect(),
            volume_context: wanted.attributes(),
        };
        driver.node.stage(request).await.map_err(failed("NodeStageVolume"))?;
    }
    make_directory(state, target.parent().unwrap_or(&target))?;
    call_publish(state, &driver, wanted, &grant).await?;
    if let Some(group) = wanted.owning_group(&driver, &grant) {
        let (path, only_on_mismatch) = (state.mounts.root.join(&target), wanted.owns_only_on_mismatch);
        let given = off_thread(move || ownership::give_to_group(&path, group, only_on_mismatch)).await;
        if let Err(error) = given.ok_or("cannot apply fsGroup")? {
            let PodVolume { namespace, pod, uid, volume } = &wanted.user;
            let pod = json!({"metadata": {"namespace": namespace, "name": pod, "uid": uid}});
            state.events.about_pod(&pod, ("Warning", ownership::REASON, &ownership::warning(volume, &error)), "");
        }
    }
    state.mounts.record(|ledger| {
        for publication in ledger.publications.iter_mut().filter(|publication| publication.user == wanted.key()) {
            publication.completed_in = Some(state.options.node.machine.boot_id.clone());
        }
    })?;
    state.mounts.published.send_replace(());
    Ok(())
}

pub(super) async fn republish(state: &State, wanted: &Wanted) -> Result<(), String> {
    let driver = driver(state, &wanted.id.0)?;
    let grant = grant(state, &driver, wanted, Call::Refresh(wanted.user.clone())).await?;
    call_publish(state, &driver, wanted, &grant).await
}

pub(super) async fn expand(state: &State, wanted: &Wanted, size: &str) -> Result<(), String> {
    let driver = driver(state, &wanted.id.0)?;
    if driver.has(Type::ExpandVolume) {
        let grant = grant(state, &driver, wanted, Call::Refresh(wanted.user.clone())).await?;
        let request = ExpandRequest {
            volume_id: wanted.id.1.clone(),
            volume_path: seen(state, &driver, &state.mounts.target_of(wanted)?),
            capacity_range: Some(CapacityRange { required_bytes: objects::storage::bytes(&size.into()) }),
            staging_target_path: seen_stage(state, &driver, wanted),
            volume_capability: Some(wanted.capability(&driver)),
            secrets: grant.expand_secrets.into_iter().collect(),
        };
        driver.node.expand(request).await.map_err(failed("NodeExpandVolume"))?;
    }
    call(state, Call::Expanded(wanted.user.clone(), size.into())).await
}

/// A volume whose usage is not known has no metrics.
pub(super) async fn measure(state: &State, wanted: &Wanted) {
    let Some(driver) = driver(state, &wanted.id.0).ok().filter(|driver| driver.has(Type::GetVolumeStats)) else {
        return;
    };
    let Ok(target) = state.mounts.target_of(wanted) else { return };
    let request = StatsRequest {
        volume_id: wanted.id.1.clone(),
        volume_path: seen(state, &driver, &target),
        staging_target_path: seen_stage(state, &driver, wanted),
    };
    let stats = driver.node.stats(request).await.unwrap_or_default();
    state.mounts.usage.lock().insert(wanted.key(), stats);
}

/// A driver does not know a volume that was deleted, or that it has never published.
fn unless_unknown(result: Result<(), Status>) -> Result<(), Status> {
    result.or_else(|status| if status.code() == Code::NotFound { Ok(()) } else { Err(status) })
}

pub(super) async fn unpublish(state: &State, publication: &Publication) -> Result<(), String> {
    let driver = driver(state, &publication.volume.0)?;
    let request = UnpublishRequest {
        volume_id: publication.volume.1.clone(),
        target_path: seen(state, &driver, &publication.path),
    };
    unless_unknown(driver.node.unpublish(request).await).map_err(failed("NodeUnpublishVolume"))?;
    remove_mount_point(state, &publication.path)?;
    state.mounts.usage.lock().remove(&publication.user);
    state.mounts.record(|ledger| ledger.publications.retain(|other| other.user != publication.user))
}

/// Returns whether nothing of the volume is left on this node.
pub(crate) async fn unstage_if_unused(state: &State, volume: &VolumeId) -> Result<bool, String> {
    let (is_published, stages) = state.mounts.read(|ledger| {
        (
            ledger.is_published(volume),
            Vec::from_iter(ledger.stages.iter().filter(|stage| stage.volume == *volume).cloned()),
        )
    })?;
    if is_published {
        return Ok(false);
    }
    for stage in stages {
        let driver = driver(state, &volume.0)?;
        let request =
            UnstageRequest { volume_id: volume.1.clone(), staging_target_path: seen(state, &driver, &stage.path) };
        unless_unknown(driver.node.unstage(request).await).map_err(failed("NodeUnstageVolume"))?;
        remove_mount_point(state, &stage.path)?;
        state.mounts.record(|ledger| ledger.stages.retain(|other| *other != stage))?;
    }
    Ok(true)
}
