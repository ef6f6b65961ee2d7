//! The data of built-in volumes: the images and quotas of `sized` volumes, and backups with restic.

mod driver;
mod frozen;
mod images;
mod project;
mod quota;
pub mod restic;
mod sized;

pub use driver::driver;
pub use frozen::thaw;
pub use sized::Volume;

use anyhow::{Context, Result, bail};
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::process::Command;

/// The directory, in a worker's data directory, that holds built-in volumes.
#[derive(Clone, Debug)]
pub struct Store(pub PathBuf);

impl Store {
    pub fn in_data_dir(data: &Path) -> Store {
        Store(std::path::absolute(data).unwrap_or_else(|_| data.into()).join("persistent"))
    }

    /// A handle has no `_`, so no suffix makes it the name of another volume.
    pub fn path(&self, handle: &str, suffix: &str) -> Result<PathBuf> {
        if !objects::validate::is_dns_subdomain(handle) {
            bail!("the volume handle {handle:?} is not a valid name");
        }
        Ok(self.0.join(format!("{handle}{suffix}")))
    }

    /// A new path for an unfinished volume. What earlier attempts have left is removed.
    pub async fn scratch(&self, handle: &str) -> Result<PathBuf> {
        self.remove_scratch(handle).await?;
        tokio::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.0).await?;
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
        self.path(handle, &format!("_new{}", now.as_nanos()))
    }

    pub async fn remove_scratch(&self, handle: &str) -> Result<()> {
        let Ok(mut entries) = tokio::fs::read_dir(&self.0).await else { return Ok(()) };
        while let Some(entry) = entries.next_entry().await? {
            if entry.file_name().to_string_lossy().starts_with(&format!("{handle}_new")) {
                remove(&entry.path()).await?;
            }
        }
        Ok(())
    }

    /// Gives a finished volume its name, once all of it is on the disk.
    pub async fn commit(&self, scratch: &Path, path: &Path) -> Result<()> {
        let scope = if scratch.is_dir() { "--file-system" } else { "--" };
        run("sync", [scope.as_ref(), scratch.as_os_str()]).await?;
        tokio::fs::rename(scratch, path).await?;
        Ok(tokio::fs::File::open(&self.0).await?.sync_all().await?)
    }

    /// Deletes a volume of either class, or a snapshot.
    pub async fn delete(&self, handle: &str) -> Result<()> {
        let image = self.path(handle, images::SUFFIX)?;
        if image.exists() && images::device_of(&image).await?.is_some() {
            bail!("the volume is still mounted");
        }
        self.remove_scratch(handle).await?;
        for suffix in [images::SUFFIX, images::GROWN_SUFFIX, quota::SUFFIX, ""] {
            remove(&self.path(handle, suffix)?).await?;
        }
        Ok(())
    }
}

async fn remove(path: &Path) -> Result<()> {
    if runtime::mounts::any_below(path)? {
        bail!("{} is still mounted", path.display());
    }
    if path.to_string_lossy().ends_with(quota::SUFFIX) {
        off_thread(&quota::Directory(path.into()), quota::Directory::release).await?;
    }
    let own = path.to_path_buf();
    let removed = tokio::task::spawn_blocking(move || runtime::tree::remove(&own)).await?;
    match removed {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("removing {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Runs blocking work on a clone of `subject`.
async fn off_thread<S: Clone + Send + 'static, T: Send + 'static>(
    subject: &S,
    work: impl FnOnce(&S) -> Result<T> + Send + 'static,
) -> Result<T> {
    let subject = subject.clone();
    tokio::task::spawn_blocking(move || work(&subject)).await?
}

/// Runs a program to its end, and returns its output.
async fn run(program: &str, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Result<String> {
    let output = Command::new(program).args(arguments).env("LC_ALL", "C").stdin(Stdio::null()).output().await;
    let output = output.with_context(|| format!("cannot run {program}; install it on this node"))?;
    if !output.status.success() {
        bail!("{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_deletion_touches_only_its_own_volume() {
        let data = tempfile::tempdir().unwrap();
        let store = Store::in_data_dir(data.path());
        for handle in ["a", "a.b"] {
            let scratch = store.scratch(handle).await.unwrap();
            std::fs::create_dir(&scratch).unwrap();
            store.commit(&scratch, &store.path(handle, "").unwrap()).await.unwrap();
            std::fs::write(store.scratch(handle).await.unwrap(), "unfinished").unwrap();
        }
        for handle in ["", "..", "a/../a.b"] {
            store.delete(handle).await.unwrap_err();
        }
        store.delete("a").await.unwrap();
        let left = Vec::from_iter(std::fs::read_dir(&store.0).unwrap().map(|entry| entry.unwrap().file_name()));
        assert!(left.len() == 2 && left.iter().all(|name| name.to_string_lossy().starts_with("a.b")), "{left:?}");
    }
}
