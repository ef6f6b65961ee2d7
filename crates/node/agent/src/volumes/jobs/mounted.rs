//! Lets a backup read a volume that is not built in, through the mount of a pod that uses it.

use super::hooks;
use crate::assigned::paths;
use crate::tasks::blocking;
use crate::volumes::{self, State, drivers};
use anyhow::{Result, bail};
use disks::Cancel;
use disks::restic::Data;
use objects::views::Pod;
use std::time::Duration;
use volume_protocol::Job;

/// After a reboot, the pod is known before its volume is mounted again.
const WAIT_MAX: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(500);

pub(super) struct Mounted {
    pub(super) data: Data,
    pod_uid: String,
}

/// `None` if the pod's volume is not mounted now.
fn look(state: &State, job: &Job, pod_uid: &str, volume: &str) -> Result<Option<Data>> {
    let own = paths::volumes_dir(&state.options.dir).join(pod_uid).join(volume);
    if !own.try_exists()? {
        return Ok(None);
    }
    // The identity comes first, so that restic notices an unmount after the check.
    let data = Data::directory(own.clone())?;
    let is_mounted = if !job.driver.is_empty() {
        drivers::is_complete(state, &(pod_uid.into(), volume.into())).map_err(anyhow::Error::msg)?
            && runtime::mounts::any_below(&own.canonicalize()?)?
    } else {
        // A link leads to a directory of the host. Anything else is the mount point of an NFS share.
        own.is_symlink() || volumes::is_mounted(&own)?
    };
    Ok(is_mounted.then_some(data))
}

/// The volume stays published on this node until `release`, which must follow also after an error.
pub(super) async fn acquire(state: &State, job: &Job, cancel: &Cancel) -> Result<Mounted> {
    state.mounts.add_reader(&job.subject.uid, (job.driver.clone(), job.handle.clone()));
    let started = tokio::time::Instant::now();
    loop {
        for (pod, volume) in hooks::users(state, &job.subject) {
            let pod_uid = Pod::of(&pod).uid();
            if let Some(data) = blocking(|| look(state, job, pod_uid, &volume))? {
                return Ok(Mounted { data, pod_uid: pod_uid.into() });
            }
        }
        if started.elapsed() > WAIT_MAX {
            bail!("no running pod on this node has the volume mounted");
        }
        cancel.unless_cancelled(tokio::time::sleep(LOOK_EVERY)).await?;
    }
}

pub(super) fn release(state: &State, job_name: &str) {
    state.mounts.remove_reader(job_name);
}

impl Mounted {
    /// Runs `reading`, and cancels it if the pod ends. Its volume may be needed on another node.
    pub(super) async fn while_held<T>(&self, state: &State, cancel: &Cancel, reading: impl Future<Output = T>) -> T {
        let mut reading = Box::pin(reading);
        loop {
            if let Ok(result) = tokio::time::timeout(LOOK_EVERY, &mut reading).await {
                return result;
            }
            if !drivers::is_held(state, &self.pod_uid) {
                cancel.cancel("the pod that had the volume mounted has ended");
            }
        }
    }
}
