//! The data of built-in volumes: the images and quotas of `sized` volumes, backups with restic, and moves with rsync.

mod children;
mod driver;
mod freeze;
mod images;
mod leftovers;
pub mod mirror;
mod namespace;
mod need;
mod privileges;
mod project;
mod quota;
pub mod restic;
mod root;
mod sized;
mod space;
pub mod transfer;

pub use children::{Cancel, Children, Lock, kill_holders};
pub use driver::driver;
pub use freeze::{Freeze, WATCHDOG_COMMAND, Writers, run_watchdog};
pub use leftovers::Scratch;
pub use need::has_rsync;
pub use sized::Volume;
pub use space::Reservation;

use anyhow::{Context, Result, bail};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The name of an unfinished volume has this after its handle.
const SCRATCH: &str = "_new";
/// What a finished volume has after its handle.
const FORMS: [&str; 3] = [images::SUFFIX, quota::SUFFIX, ""];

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
        self.path(handle, &format!("{SCRATCH}{}", now.as_nanos()))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        match std::fs::read_dir(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
        }
    }

    /// The handles of the volumes that are images. This blocks.
    pub fn images(&self) -> io::Result<Vec<String>> {
        Ok(self.names()?.iter().filter_map(|name| name.strip_suffix(images::SUFFIX)).map(String::from).collect())
    }

    pub async fn remove_scratch(&self, handle: &str) -> Result<()> {
        for scratch in off_thread(self, |store| Ok(store.scratches()?)).await? {
            if scratch.handle == handle {
                scratch.remove().await?;
            }
        }
        Ok(())
    }

    /// Gives a finished volume its name, once all of it is on the disk.
    pub async fn commit(&self, scratch: &Path, path: &Path) -> Result<()> {
        off_thread(&scratch.to_path_buf(), |scratch| {
            let file = File::open(scratch)?;
            let has_files = file.metadata()?.is_dir() && std::fs::read_dir(scratch)?.next().is_some();
            if has_files { Ok(nix::unistd::syncfs(&file)?) } else { Ok(file.sync_all()?) }
        })
        .await?;
        tokio::fs::rename(scratch, path).await?;
        self.sync().await
    }

    /// Puts the names of the volumes on the disk, and the name of the store.
    pub async fn sync(&self) -> Result<()> {
        off_thread(self, |store| {
            for directory in store.0.ancestors().take(2) {
                match File::open(directory) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    opened => opened?.sync_all()?,
                }
            }
            Ok(())
        })
        .await
    }

    /// The path of a volume of either class, or of a snapshot. `None` if it is not on this node. This blocks.
    pub fn locate(&self, handle: &str) -> Result<Option<PathBuf>> {
        for suffix in FORMS {
            let path = self.path(handle, suffix)?;
            if path.try_exists()? {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// The handles of all finished volumes and snapshots. This blocks.
    pub fn handles(&self) -> io::Result<Vec<String>> {
        let handle = |name: &String| FORMS.iter().find_map(|suffix| name.strip_suffix(suffix)).map(String::from);
        let mut handles = Vec::from_iter(self.names()?.iter().filter_map(handle));
        handles.retain(|handle| objects::validate::is_dns_subdomain(handle));
        handles.sort();
        Ok(handles)
    }

    /// Waits until nothing can write to a volume's image through a loop device.
    pub async fn release_image(&self, handle: &str) -> Result<()> {
        let image = self.path(handle, images::SUFFIX)?;
        if image.try_exists()? { images::release(&image).await } else { Ok(()) }
    }

    /// Gives an unused volume another handle. It never replaces a volume.
    pub async fn rename(&self, handle: &str, new: &str) -> Result<()> {
        if let Some(existing) = self.locate(new)? {
            bail!("{} already exists; move it out of the way", existing.display());
        }
        self.release_image(handle).await?;
        for suffix in [images::GROWN_SUFFIX].into_iter().chain(FORMS) {
            match tokio::fs::rename(self.path(handle, suffix)?, self.path(new, suffix)?).await {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                renamed => renamed?,
            }
        }
        self.sync().await
    }

    /// Deletes a volume of either class, or a snapshot, and what a cancelled restore has staged for it.
    pub async fn delete(&self, handle: &str) -> Result<()> {
        let image = self.path(handle, images::SUFFIX)?;
        if image.try_exists()? && images::device_of(&image).await?.is_some() {
            bail!("the volume is still mounted");
        }
        self.remove_scratch(handle).await?;
        let staged = objects::volumes::moves::staged_handle(handle);
        for handle in [handle, &staged].into_iter().filter(|handle| objects::validate::is_dns_subdomain(handle)) {
            for suffix in [images::SUFFIX, images::GROWN_SUFFIX, quota::SUFFIX, ""] {
                remove(&self.path(handle, suffix)?).await?;
            }
        }
        self.sync().await
    }
}

impl Scratch {
    pub async fn remove(&self) -> Result<()> {
        if self.path.is_file() {
            images::release(&self.path).await?;
        }
        remove(&self.path).await
    }
}

async fn remove(path: &Path) -> Result<()> {
    if let Err(error) = path.symlink_metadata()
        && error.kind() == ErrorKind::NotFound
    {
        return Ok(());
    }
    if let Some(point) = runtime::mounts::points_below(path)?.first() {
        bail!("{} is a mount point, so it was left as it is; unmount it first", point.display());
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

/// Runs a quick program that belongs to no job, and returns its output.
async fn run(program: &str, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Result<String> {
    Children::default().run(program, arguments).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_rename_replaces_no_volume_of_any_form() {
        let data = tempfile::tempdir().unwrap();
        let store = crate::sized::tests::store(data.path());
        std::fs::create_dir(store.path("local", "").unwrap()).unwrap();
        assert!(store.rename("local", "pvc-q").await.unwrap_err().to_string().contains("already exists"));
        store.rename("pvc-q", "pvc-r").await.unwrap();
        assert_eq!(store.handles().unwrap(), ["local", "pvc-i", "pvc-r", "snapshot-i", "snapshot-q"]);
    }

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
