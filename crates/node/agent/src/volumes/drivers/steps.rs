//! The calls to a driver. The caller holds the lock of the volume.

use super::ledger::{Publication, Stage, VolumeId};
use super::wanted::Wanted;
use crate::tasks::{blocking, off_thread};
use crate::volumes::State;
use crate::volumes::calls::call;
use crate::volumes::{create_dir, faults, ownership};
use objects::views::CSIDriverSpec;
use objects::volumes::protocol::{Call, Grant, PodVolume};
use objects::{Event, json};
use plugins::api::csi::capabilities::Type;
use plugins::api::csi::expand_request::CapacityRange;
use plugins::api::csi::{ExpandRequest, PublishRequest, StageRequest, StatsRequest, UnpublishRequest, UnstageRequest};
use plugins::csi::Driver;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tonic::{Code, Status};
use volume_moves::steps::{self, Flow, Host, Operation, Step};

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

/// One volume of one pod, while it is published or expanded.
struct Publishing<'a> {
    state: &'a State,
    wanted: &'a Wanted,
    driver: Arc<Driver>,
    target: PathBuf,
    grant: Grant,
    /// The new size, in an expansion.
    size: Option<&'a str>,
}

struct Unpublishing<'a> {
    state: &'a State,
    publication: &'a Publication,
}

async fn with_faults(step: Step, work: impl Future<Output = Result<(), String>>) -> Result<Flow, String> {
    let work = async { work.await.map_err(anyhow::Error::msg) };
    faults::around(step, &disks::Cancel::default(), work)
        .await
        .map(|()| Flow::Continue)
        .map_err(|error| error.to_string())
}

async fn run(mut host: impl Host, operation: Operation) -> Result<(), String> {
    steps::run(&mut host, operation.steps()).await.map(drop).map_err(|failure| failure.why)
}

impl Host for Publishing<'_> {
    async fn perform(&mut self, step: Step) -> Result<Flow, String> {
        with_faults(step, self.step(step)).await
    }
}

impl<'a> Publishing<'a> {
    fn new(state: &'a State, wanted: &'a Wanted, size: Option<&'a str>) -> Result<Publishing<'a>, String> {
        let (driver, target) = (driver(state, &wanted.id.0)?, state.mounts.target_of(wanted)?);
        Ok(Publishing { state, wanted, driver, target, grant: Grant::default(), size })
    }

    async fn step(&mut self, step: Step) -> Result<(), String> {
        let (state, wanted, driver) = (self.state, self.wanted, &*self.driver);
        match (step, self.size) {
            (Step::Acquire, None) => {
                self.grant = grant(state, driver, wanted, Call::Acquire(wanted.user.clone())).await?
            }
            (Step::RecordMount, _) => self.record_mount()?,
            (Step::Stage, _) if is_staged(wanted, driver) => self.stage().await?,
            (Step::Publish, _) => {
                make_directory(state, self.target.parent().unwrap_or(&self.target))?;
                call_publish(state, driver, wanted, &self.grant).await?;
            }
            (Step::SetOwner, _) => self.set_owner().await?,
            (Step::RecordPublished, _) => self.record_published()?,
            (Step::Acquire, Some(_)) if driver.has(Type::ExpandVolume) => {
                self.grant = grant(state, driver, wanted, Call::Refresh(wanted.user.clone())).await?;
            }
            (Step::Expand, Some(size)) if driver.has(Type::ExpandVolume) => self.expand(size).await?,
            (Step::ReportSize, Some(size)) => call(state, Call::Expanded(wanted.user.clone(), size.into())).await?,
            // The driver lacks the capability.
            _ => {}
        }
        Ok(())
    }

    fn record_mount(&self) -> Result<(), String> {
        let (wanted, is_repeated) =
            (self.wanted, CSIDriverSpec::of(&self.grant.driver).requires_republish() == Some(true));
        let stage = Stage { volume: wanted.id.clone(), path: wanted.staging_path() };
        self.state.mounts.record(|ledger| {
            if is_staged(wanted, &self.driver) && !ledger.stages.contains(&stage) {
                ledger.stages.push(stage);
            }
            ledger.publications.retain(|publication| publication.user != wanted.key());
            let (volume, user, path) = (wanted.id.clone(), wanted.key(), self.target.clone());
            ledger.publications.push(Publication { volume, user, path, completed_in: None, is_repeated });
        })
    }

    async fn stage(&self) -> Result<(), String> {
        make_directory(self.state, &self.wanted.staging_path())?;
        let request = StageRequest {
            volume_id: self.wanted.id.1.clone(),
            publish_context: self.grant.publish_context.clone().into_iter().collect(),
            staging_target_path: seen_stage(self.state, &self.driver, self.wanted),
            volume_capability: Some(self.wanted.capability(&self.driver)),
            secrets: self.grant.stage_secrets.clone().into_iter().collect(),
            volume_context: self.wanted.attributes(),
        };
        self.driver.node.stage(request).await.map_err(failed("NodeStageVolume"))
    }

    async fn set_owner(&self) -> Result<(), String> {
        let Some(group) = self.wanted.owning_group(&self.driver, &self.grant) else { return Ok(()) };
        let (path, only_on_mismatch) = (self.state.mounts.root.join(&self.target), self.wanted.owns_only_on_mismatch);
        let given = off_thread(move || ownership::give_to_group(&path, group, only_on_mismatch)).await;
        if let Err(error) = given.ok_or("cannot apply fsGroup")? {
            let PodVolume { namespace, pod, uid, volume } = &self.wanted.user;
            let pod = json!({"metadata": {"namespace": namespace, "name": pod, "uid": uid}});
            self.state.events.about_pod(
                &pod,
                Event::warning(ownership::REASON, ownership::warning(volume, &error)),
                "",
            );
        }
        Ok(())
    }

    fn record_published(&self) -> Result<(), String> {
        self.state.mounts.record(|ledger| {
            for publication in ledger.publications.iter_mut().filter(|one| one.user == self.wanted.key()) {
                publication.completed_in = Some(self.state.options.node.machine.boot_id.clone());
            }
        })?;
        self.state.mounts.published.send_replace(());
        Ok(())
    }

    async fn expand(&self, size: &str) -> Result<(), String> {
        let request = ExpandRequest {
            volume_id: self.wanted.id.1.clone(),
            volume_path: seen(self.state, &self.driver, &self.target),
            capacity_range: Some(CapacityRange { required_bytes: objects::storage::bytes(&size.into()) }),
            staging_target_path: seen_stage(self.state, &self.driver, self.wanted),
            volume_capability: Some(self.wanted.capability(&self.driver)),
            secrets: self.grant.expand_secrets.clone().into_iter().collect(),
        };
        self.driver.node.expand(request).await.map_err(failed("NodeExpandVolume"))
    }
}

pub(super) async fn publish(state: &State, wanted: &Wanted) -> Result<(), String> {
    run(Publishing::new(state, wanted, None)?, Operation::Publish).await
}

pub(super) async fn republish(state: &State, wanted: &Wanted) -> Result<(), String> {
    let driver = driver(state, &wanted.id.0)?;
    let grant = grant(state, &driver, wanted, Call::Refresh(wanted.user.clone())).await?;
    call_publish(state, &driver, wanted, &grant).await
}

pub(super) async fn expand(state: &State, wanted: &Wanted, size: &str) -> Result<(), String> {
    run(Publishing::new(state, wanted, Some(size))?, Operation::Expand).await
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

impl Host for Unpublishing<'_> {
    async fn perform(&mut self, step: Step) -> Result<Flow, String> {
        let Unpublishing { state, publication } = *self;
        let work = async {
            if step == Step::ForgetMount {
                remove_mount_point(state, &publication.path)?;
                state.mounts.usage.lock().remove(&publication.user);
                return state
                    .mounts
                    .record(|ledger| ledger.publications.retain(|other| other.user != publication.user));
            }
            let driver = driver(state, &publication.volume.0)?;
            let request = UnpublishRequest {
                volume_id: publication.volume.1.clone(),
                target_path: seen(state, &driver, &publication.path),
            };
            unless_unknown(driver.node.unpublish(request).await).map_err(failed("NodeUnpublishVolume"))
        };
        with_faults(step, work).await
    }
}

pub(super) async fn unpublish(state: &State, publication: &Publication) -> Result<(), String> {
    run(Unpublishing { state, publication }, Operation::Unpublish).await
}

pub(crate) fn is_mounted(state: &State, volume: &VolumeId) -> Result<bool, String> {
    state.mounts.read(|ledger| ledger.is_published(volume) || ledger.stages.iter().any(|stage| stage.volume == *volume))
}

/// Returns whether nothing of the volume is left on this node.
pub(crate) async fn unstage_if_unused(state: &State, volume: &VolumeId) -> Result<bool, String> {
    let (is_published, stages) = state.mounts.read(|ledger| {
        (
            ledger.is_published(volume),
            Vec::from_iter(ledger.stages.iter().filter(|stage| stage.volume == *volume).cloned()),
        )
    })?;
    if is_published || state.mounts.may_have_reader(volume) {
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
