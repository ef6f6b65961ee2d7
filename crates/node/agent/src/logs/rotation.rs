//! Bounds the logs of running containers by size and count. `N.log` is rotated to `N.log.1`, `N.log.2` and so on.

use super::Options;
use super::State;
use crate::assigned::paths;
use objects::Event;
use runtime::{ContainerState, SandboxInfo};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// For a while after a rotation, because a container can write many megabytes in a second.
const CHECK_BUSY_EVERY: Duration = Duration::from_millis(50);
const BUSY_FOR: Duration = Duration::from_secs(5);

/// The rotated files of a log with their numbers, oldest first.
fn list_rotated(path: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let prefix = format!("{}.", path.file_name().unwrap_or_default().display());
    let entries: Vec<_> = std::fs::read_dir(path.parent().unwrap_or(path))?.collect::<io::Result<_>>()?;
    let mut files: Vec<_> = entries
        .iter()
        .filter_map(|entry| Some((entry.file_name().to_str()?.strip_prefix(&prefix)?.parse().ok()?, entry.path())))
        .collect();
    files.sort();
    Ok(files)
}

/// The same for a reader, which skips what cannot be listed.
pub(crate) fn rotated(path: &Path) -> Vec<(u64, PathBuf)> {
    list_rotated(path).unwrap_or_default()
}

/// How many of the newest rotated files are kept, given their sizes. A file can be larger than the limit, so the total
/// counts too. The newest one always stays, because it has the latest lines.
fn n_kept(sizes_newest_first: impl Iterator<Item = u64>, options: &Options) -> usize {
    let mut total = 0;
    let fits = |size: &u64| {
        total += size;
        total <= options.file_bytes.saturating_mul(options.n_files)
    };
    sizes_newest_first.take(options.n_files as usize - 1).take_while(fits).count().max(1)
}

async fn rotate(state: &State, id: &str, path: &Path) -> io::Result<()> {
    let mut files = list_rotated(path)?;
    let number = files.last().map_or(1, |(number, _)| number + 1);
    let next = path.with_extension(format!("log.{number}"));
    std::fs::rename(path, &next)?;
    if let Err(error) = state.options.runtime.reopen_log(id).await {
        // The runtime goes on writing to the same file, so it gets its name back.
        if !path.exists() {
            std::fs::rename(next, path)?;
        }
        return Err(io::Error::other(error));
    }
    files.push((number, next));
    let n =
        n_kept(files.iter().rev().map(|(_, path)| path.metadata().map_or(0, |meta| meta.len())), &state.options.logs);
    files[..files.len() - n].iter().try_for_each(|(_, path)| std::fs::remove_file(path))
}

/// Whether the runtime writes to a file that no longer has this name. `before` is the inode at the last check.
fn is_lost(path: &Path, before: Option<u64>) -> bool {
    match path.metadata() {
        Ok(meta) => !meta.is_file() || before.is_some_and(|inode| inode != meta.ino()),
        Err(error) => [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory].contains(&error.kind()),
    }
}

/// Creates the directory of a log, and removes whatever of another type has taken its place or the log's.
fn make_room(path: &Path) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    if dir.exists() && !dir.is_dir() {
        std::fs::remove_file(dir)?;
    }
    if path.exists() && !path.is_file() {
        runtime::tree::remove(path)?;
    }
    std::fs::create_dir_all(dir)
}

/// Continues a log whose file or directory was removed, as by a clean-up of /var/log.
async fn reopen(state: &State, sandbox: &SandboxInfo, id: &str, path: &Path) -> io::Result<()> {
    // The list of containers can be older than the removal of their pod.
    if state.pods.lock().get(&sandbox.uid).is_none_or(|pod| pod.borrow().stopped) {
        return Ok(());
    }
    let pod = runtime::host_logs::Pod { namespace: &sandbox.namespace, name: &sandbox.name, uid: &sandbox.uid };
    super::host::prepare(state, pod);
    crate::tasks::blocking(|| make_room(path))?;
    state.options.runtime.reopen_log(id).await.map_err(io::Error::other)
}

pub(crate) async fn keep(state: &State) {
    let mut rotated_at: Option<Instant> = None;
    // By container ID.
    let mut inodes: BTreeMap<String, u64> = BTreeMap::new();
    loop {
        tokio::time::sleep(if rotated_at.is_some_and(|at| at.elapsed() < BUSY_FOR) {
            CHECK_BUSY_EVERY
        } else {
            CHECK_EVERY
        })
        .await;
        let (sandboxes, before) = (state.worlds.borrow().clone(), std::mem::take(&mut inodes));
        for sandbox in sandboxes.iter() {
            for container in sandbox.containers.iter().filter(|one| matches!(one.state, ContainerState::Running { .. }))
            {
                let path = paths::log_dir(&state.options.dir, &sandbox.uid)
                    .join(paths::log_file(&container.name, container.attempt));
                if state.options.logs.host_dir.is_some() && is_lost(&path, before.get(&container.id).copied()) {
                    if let Err(error) = reopen(state, sandbox, &container.id, &path).await {
                        tracing::debug!(path = %path.display(), %error, "failed to reopen a container log");
                    }
                } else if path.metadata().is_ok_and(|meta| meta.len() > state.options.logs.file_bytes) {
                    match rotate(state, &container.id, &path).await {
                        Ok(()) => rotated_at = Some(Instant::now()),
                        Err(error) => {
                            tracing::warn!(path = %path.display(), %error, "failed to rotate a container log");
                            let pod = state.pods.lock().get(&sandbox.uid).map(|sender| sender.borrow().pod.clone());
                            if let Some(pod) = pod {
                                let message = format!("Failed to rotate the log: {error}");
                                state.events.about_pod(
                                    &pod,
                                    Event::warning("FailedLogRotation", &message),
                                    &container.name,
                                );
                            }
                        }
                    }
                }
                inodes.extend(path.metadata().ok().map(|meta| (container.id.clone(), meta.ino())));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotated_files_are_bounded_by_count_and_by_their_total() {
        let options = Options { file_bytes: 10, n_files: 5, ..Options::default() };
        assert_eq!([11, 20, 90].map(|size| n_kept([size; 9].into_iter(), &options)), [4, 2, 1]);
    }

    #[test]
    fn a_removed_or_replaced_log_is_lost() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        let open = std::fs::File::create(&path).unwrap();
        let inode = Some(open.metadata().unwrap().ino());
        assert!(!is_lost(&path, None) && !is_lost(&path, inode));
        std::fs::remove_file(&path).unwrap();
        assert!(is_lost(&path, None));
        std::fs::write(&path, "").unwrap();
        assert!(is_lost(&path, inode));
        let below_a_file = path.join("0.log");
        for log in [below_a_file, path] {
            assert!(is_lost(&log, None));
            make_room(&log).unwrap();
            std::fs::write(&log, "").unwrap();
            assert!(!is_lost(&log, None));
        }
    }

    #[test]
    fn a_failed_listing_does_not_restart_the_numbers() {
        let file = tempfile::NamedTempFile::new().unwrap();
        list_rotated(&file.path().join("0.log")).unwrap_err();
    }
}
