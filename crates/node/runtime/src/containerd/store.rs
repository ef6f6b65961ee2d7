//! Rebuilds the store of a worker's own containerd, which holds only images and the writable layers of containers.

use super::daemon::{Daemon, DaemonOptions, clean_up};
use crate::Error;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const DATABASE: &str = "io.containerd.metadata.v1.bolt/meta.db";
/// In the run directory: the database that the containers of this boot are in.
const DATABASE_ID: &str = "database-id";
/// What bbolt reports about a file that it cannot open, and its name in the stack trace of a panic.
const DAMAGE: [&str; 5] = ["invalid database", "checksum error", "version mismatch", "file size too small", "/bbolt"];

fn names_damage(log: &str) -> bool {
    !log.contains("no space left on device") && DAMAGE.iter().any(|sign| log.contains(sign))
}

/// Distinguishes the database from one that takes its place, which can get the same inode number. `None` if it is missing.
fn database_id(store: &Path) -> std::io::Result<Option<String>> {
    match store.join(DATABASE).metadata() {
        Ok(meta) => Ok(Some(format!("{} {:?}", meta.ino(), meta.created().ok()))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether the containers of this boot are in another database than the store has, because the data directory was
/// emptied or replaced. containerd would not know them, and the worker would start each a second time.
fn is_replaced(state: &Path, store: &Path) -> bool {
    match (std::fs::read_to_string(state.join(DATABASE_ID)), database_id(store)) {
        (Ok(used), Ok(current)) => Some(used) != current,
        // An older worker has recorded nothing.
        (Err(_), Ok(None)) => state.join("containerd.pid").exists(),
        _ => false,
    }
}

fn record(state: &Path, store: &Path) -> std::io::Result<()> {
    database_id(store)?.map_or(Ok(()), |id| crate::files::replace(&state.join(DATABASE_ID), id))
}

/// Ends containerd and its containers, and removes their state, as a reboot does.
async fn end(options: &DaemonOptions) -> Result<(), Error> {
    let (state, cgroup_parent) = (options.state.clone(), options.cgroup_parent.clone());
    let work = move || {
        clean_up(&state, &cgroup_parent);
        let remove =
            |name| crate::tree::remove_if_present(&state.join(name)).map_err(Error::io("removing", &state.join(name)));
        ["containerd", "runc", "crun", "containerd.pid", DATABASE_ID].into_iter().try_for_each(remove)
    };
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Failed(error.to_string()))?
}

/// Starts containerd. Also returns why its containers had to be ended first, if they had.
///
/// `release_all` is called when no sandbox is left, and containerd knows none whose address it would ever release.
pub async fn start(
    options: DaemonOptions,
    release_all: impl Fn() -> std::io::Result<()>,
) -> Result<(Daemon, Option<&'static str>), Error> {
    let (state, store) = (options.state.clone(), options.root.join("data"));
    let release_all =
        || release_all().map_err(|error| Error::Failed(format!("releasing the addresses of pods: {error}")));
    let started = repair_and_start(options, release_all).await?;
    record(&state, &store).map_err(Error::io("writing", &state.join(DATABASE_ID)))?;
    Ok(started)
}

async fn repair_and_start(
    options: DaemonOptions,
    release_all: impl Fn() -> Result<(), Error>,
) -> Result<(Daemon, Option<&'static str>), Error> {
    let (store, log) = (options.root.join("data"), options.root.join("containerd.log"));
    let mut repaired = None;
    if is_replaced(&options.state, &store) {
        tracing::warn!("the data directory was replaced under a running containerd; restarting all containers");
        end(&options).await?;
        repaired = Some("The data directory was replaced under a running containerd, so all containers were restarted");
    }
    // The operator has removed the store, or a rebuild was interrupted.
    if matches!(database_id(&store), Ok(None)) {
        release_all()?;
    }
    let logged = log.metadata().map_or(0, |meta| meta.len() as usize);
    let error = match Daemon::start(options.clone()).await {
        Ok(daemon) => return Ok((daemon, repaired)),
        Err(error) => error,
    };
    let text = std::fs::read(&log).unwrap_or_default();
    if !names_damage(&String::from_utf8_lossy(text.get(logged..).unwrap_or_default())) {
        let (store, remedy) = (store.display(), "which holds no volumes, and restart the host");
        return Err(Error::Failed(format!("{error}\nIf its store is damaged, remove {store}, {remedy}")));
    }
    tracing::warn!(%error, store = %store.display(), "the database of containerd is damaged; rebuilding its store");
    end(&options).await?;
    release_all()?;
    let removed =
        tokio::task::spawn_blocking(move || crate::tree::empty(&store).map_err(Error::io("emptying", &store)));
    removed.await.map_err(|error| Error::Failed(error.to_string()))??;
    let why = "The database of containerd was damaged, so its store was rebuilt. Images are pulled again; volumes are unchanged";
    Ok((Daemon::start(options).await?, Some(why)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_damaged_database_is_a_reason_to_rebuild() {
        assert!(names_damage("panic: invalid freelist page: 0\ngo.etcd.io/bbolt.(*freelist).read(0xc0)"));
        assert!(names_damage(r#"msg="failed to load plugin" error="invalid database""#));
        assert!(!names_damage("containerd: failed to load TOML") && !names_damage("/bbolt: no space left on device"));
    }

    #[test]
    fn a_database_that_is_missing_or_another_was_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (state, store) = (dir.path(), dir.path().join("data"));
        assert!(!is_replaced(state, &store), "the first start");
        std::fs::create_dir_all(store.join(DATABASE).parent().unwrap()).unwrap();
        std::fs::write(store.join(DATABASE), "").unwrap();
        record(state, &store).unwrap();
        std::fs::write(store.join(DATABASE), "more").unwrap();
        assert!(!is_replaced(state, &store));
        std::fs::rename(store.join(DATABASE), state.join("aside")).unwrap();
        assert!(is_replaced(state, &store));
        std::fs::copy(state.join("aside"), store.join(DATABASE)).unwrap();
        assert!(is_replaced(state, &store));
    }
}
