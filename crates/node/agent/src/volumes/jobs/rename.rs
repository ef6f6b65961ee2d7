//! Renames the two copies after the switch of a move, and tells whether a pod still has a volume.

use crate::assigned::paths::volumes_dir;
use crate::tasks::blocking;
use crate::volumes::{State, drivers};
use anyhow::{Result, bail, ensure};
use disks::{Cancel, Store};
use std::io;
use std::path::Path;
use std::time::Duration;
use volume_protocol::{Job, Work};

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// For the worker to remove the volumes of a pod that the masters no longer have.
const UNUSED_MAX: Duration = Duration::from_secs(60);

fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The UIDs of the pods with a link to a `local` volume. A pod has it from before its first container starts until its last
/// process has exited.
pub(crate) fn linked_pods(data: &Path, handle: &str) -> io::Result<Vec<String>> {
    let mut uids = Vec::new();
    for pod in unless_gone(std::fs::read_dir(volumes_dir(data)))?.into_iter().flatten() {
        let pod = pod?;
        if !pod.file_type()?.is_dir() {
            continue;
        }
        for volume in unless_gone(std::fs::read_dir(pod.path()))?.into_iter().flatten() {
            let volume = volume?;
            let target = if volume.file_type()?.is_symlink() { unless_gone(volume.path().read_link())? } else { None };
            if target.is_some_and(|target| target.ends_with(Path::new("persistent").join(handle))) {
                uids.push(pod.file_name().to_string_lossy().into_owned());
            }
        }
    }
    Ok(uids)
}

fn is_linked(data: &Path, handle: &str) -> io::Result<bool> {
    Ok(!linked_pods(data, handle)?.is_empty())
}

pub(super) fn is_in_use(state: &State, job: &Job) -> Result<bool> {
    let is_mounted =
        drivers::is_mounted(state, &(job.driver.clone(), job.handle.clone())).map_err(anyhow::Error::msg)?;
    Ok(is_mounted || blocking(|| is_linked(&state.options.dir, &job.handle))?)
}

/// A pod that was deleted by force can outlive its object.
pub(super) async fn until_unused(state: &State, job: &Job) -> Result<()> {
    let started = tokio::time::Instant::now();
    while is_in_use(state, job)? {
        ensure!(started.elapsed() < UNUSED_MAX, "a deleted pod still has the volume");
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

pub(super) async fn perform(state: &State, job: &Job, cancel: &Cancel) -> Result<()> {
    let (Work::Adopt { handle } | Work::SetAside { handle }) = &job.work else { bail!("this job renames nothing") };
    let store = Store::in_data_dir(&state.options.dir);
    let exists = |handle: &str| blocking(|| store.locate(handle)).map(|path| path.is_some());
    let is_done = match job.work {
        // The volume can have returned to this node since.
        Work::SetAside { .. } => exists(handle)? || !exists(&job.handle)?,
        _ if exists(&job.handle)? => false,
        _ if exists(handle)? => true,
        _ => bail!("the copy {} is not in {}", job.handle, store.0.display()),
    };
    if is_done {
        // The earlier attempt may have ended just after the rename.
        return store.sync().await;
    }
    cancel.unless_cancelled(until_unused(state, job)).await??;
    let _locked = cancel.unless_cancelled(state.mounts.lock(&(job.driver.clone(), job.handle.clone()))).await?;
    store.rename(&job.handle, handle).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_link_to_the_volume_itself_is_a_use() {
        let data = tempfile::tempdir().unwrap();
        assert!(!is_linked(data.path(), "pvc-a").unwrap());
        let pod = volumes_dir(data.path()).join("uid");
        std::fs::create_dir_all(pod.join("scratch")).unwrap();
        std::os::unix::fs::symlink(data.path().join("persistent/pvc-a"), pod.join("data")).unwrap();
        assert_eq!(["pvc-a", "a", "pvc-b"].map(|handle| is_linked(data.path(), handle).unwrap()), [true, false, false]);
    }
}
