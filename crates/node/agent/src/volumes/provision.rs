//! Creates and deletes the directories of built-in volumes, as the masters request.

use super::State;
use protos::dispatch as pb;
use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A task is repeated until the masters withdraw it.
const REPEAT_EVERY: Duration = Duration::from_secs(5);

/// The directory of a built-in volume, below the worker's data directory.
pub(crate) fn directory(data: &Path, handle: &str) -> io::Result<PathBuf> {
    match objects::validate::is_dns_subdomain(handle) {
        true => Ok(data.join("persistent").join(handle)),
        false => Err(io::Error::other(format!("the volume handle {handle:?} is not a valid name"))),
    }
}

fn perform(data: &Path, task: &pb::VolumeTask) -> io::Result<()> {
    let path = directory(data, &task.handle)?;
    let parent = path.parent().unwrap_or(data);
    DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    if task.delete {
        // Balsa mounts nothing here, so a mount is an administrator's, and stays.
        runtime::tree::remove_if_present(&path)?;
    } else {
        std::fs::create_dir_all(&path)?;
        std::fs::set_permissions(&path, Permissions::from_mode(0o777))?;
    }
    File::open(parent)?.sync_all()?;
    File::open(data)?.sync_all()
}

pub(crate) async fn keep(state: &State) {
    let mut pending = state.volume_tasks.subscribe();
    // Repeating the creation of a volume that is in use would reset its permissions.
    let mut done: Vec<pb::VolumeTask> = Vec::new();
    loop {
        let tasks = pending.borrow_and_update().clone();
        done.retain(|task| tasks.contains(task));
        for task in &tasks {
            if !done.contains(task) && pending.borrow().contains(task) {
                let (data, own) = (state.options.dir.clone(), task.clone());
                match tokio::task::spawn_blocking(move || perform(&data, &own))
                    .await
                    .unwrap_or_else(|error| Err(error.into()))
                {
                    Ok(()) => done.push(task.clone()),
                    Err(error) => {
                        let (reason, verb) = if task.delete {
                            ("VolumeFailedDelete", "delete")
                        } else {
                            ("ProvisioningFailed", "create")
                        };
                        state.events.about_node((
                            "Warning",
                            reason,
                            &format!("Failed to {verb} volume {}: {error}", task.name),
                        ));
                    }
                }
            }
            if done.contains(task) {
                drop(state.up.try_send(pb::from_worker::Message::VolumeDone(task.clone())));
            }
        }
        tokio::select! {
            _ = pending.changed() => {}
            () = tokio::time::sleep(REPEAT_EVERY), if !tasks.is_empty() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_touches_only_its_own_directory() {
        let data = tempfile::tempdir().unwrap();
        let task = |handle: &str, delete| {
            perform(data.path(), &pb::VolumeTask { handle: handle.into(), delete, ..Default::default() })
        };
        task("a", false).unwrap();
        task("b", false).unwrap();
        std::fs::write(data.path().join("persistent/b/kept"), "x").unwrap();
        std::os::unix::fs::symlink("../b", data.path().join("persistent/a/link")).unwrap();
        for handle in ["", "..", ".", "a/../b", "/"] {
            task(handle, true).unwrap_err();
        }
        task("a", true).unwrap();
        task("a", true).unwrap();
        assert!(!data.path().join("persistent/a").exists() && data.path().join("persistent/b/kept").exists());
    }
}
