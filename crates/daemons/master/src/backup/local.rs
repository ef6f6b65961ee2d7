//! The encrypted backups that every master keeps on its own disk, without any setting.

use super::schedule::{self, Taken};
use super::{Contents, Keeper};
use anyhow::{Context, Result};
use backup_catalog::retention::Retention;
use backup_store::RecoveryKey;
use member::config::Backup;
use member::files::DataDir;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const DIRECTORY: &str = "backups";
/// The end of the name of each hourly backup.
const HOURLY: &str = "local";
const INTERVAL: Duration = Duration::from_secs(3600);
/// A master that has just started has more urgent work.
const FIRST_AFTER: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(60);

pub(super) struct Local {
    key_file: PathBuf,
    turn: tokio::sync::Mutex<()>,
    /// Why the last attempt failed.
    pub(super) failure: Mutex<Option<String>>,
}

impl Local {
    pub(super) fn new(key_file: PathBuf) -> Local {
        Local { key_file, turn: Default::default(), failure: Mutex::default() }
    }
}

/// What must stay free on the master's disk, where Raft's log and its compactions need room.
fn spared_bytes(backup_bytes: u64) -> u64 {
    ((256 << 20) + backup_bytes.saturating_mul(16)).min((2 << 30) + backup_bytes.saturating_mul(2))
}

/// The files of a series, the newest first.
fn series(directory: &Path, name: &str) -> Result<Vec<(Taken, PathBuf)>> {
    if !directory.try_exists()? {
        return Ok(Vec::new());
    }
    let files = schedule::names(directory)?.into_iter();
    let mut files =
        Vec::from_iter(files.filter_map(|file| Some((schedule::parse(name, &file)?, directory.join(file)))));
    files.sort_by_key(|(taken, _)| std::cmp::Reverse(*taken));
    Ok(files)
}

/// The file keeps any earlier key, because backups may still need that.
fn store_key(path: &Path, key: &RecoveryKey) -> Result<()> {
    let directory = DataDir(path.parent().unwrap_or(Path::new("/")).into());
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let stored = directory.read(&name)?.unwrap_or_default();
    if stored.contains(&key.text()) {
        return Ok(());
    }
    directory.write(&name, &format!("{}\n{stored}", key.text()))
}

/// Writes a backup, and then deletes those of its series that have expired. This blocks.
fn write(directory: &Path, name: &str, key: &RecoveryKey, retention: Retention, contents: Contents) -> Result<PathBuf> {
    DataDir::create(directory)?;
    let remove = |path: &Path| std::fs::remove_file(path).with_context(|| format!("removing {}", path.display()));
    for unfinished in schedule::unfinished(name, schedule::names(directory)?) {
        remove(&directory.join(unfinished))?;
    }
    let last_bytes = series(directory, HOURLY)?.first().map(|(_, path)| path.metadata()).transpose()?;
    let config = Backup {
        directory: directory.into(),
        interval: String::new(),
        keep: 0,
        recipients: vec![key.recipient().to_string()],
        s3: None,
        images: false,
    };
    let path = schedule::write(&config, spared_bytes(last_bytes.map_or(0, |file| file.len())), name, contents)?;
    let files = series(directory, name)?;
    let kept = retention.kept(&Vec::from_iter(files.iter().map(|(taken, _)| taken.at.0)));
    for ((_, expired), _) in files.iter().zip(kept).filter(|(_, is_kept)| !is_kept) {
        remove(expired)?;
    }
    Ok(path)
}

impl Keeper {
    async fn save_in_series(&self, name: String, retention: Retention) -> Result<PathBuf> {
        let _turn = self.local.turn.lock().await;
        let saving = async {
            let key = self.recovery_key().await?;
            let contents = self.contents(self.front.store.read().await?);
            let directory = self.dir.path(DIRECTORY);
            let key_file = self.local.key_file.clone();
            let work = move || {
                // `balsa backup key` prints the key in any case.
                if let Err(error) = store_key(&key_file, &key) {
                    tracing::warn!(file = %key_file.display(), "cannot store the recovery key: {error:#}");
                }
                write(&directory, &name, &key, retention, contents)
            };
            tokio::task::spawn_blocking(work).await?
        };
        let saved = saving.await;
        *self.local.failure.lock() = saved.as_ref().err().map(|error| format!("{error:#}"));
        saved
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.0.clone()
    }

    /// Why the last backup to this master's disk has failed.
    pub(crate) fn local_failure(&self) -> Option<String> {
        self.local.failure.lock().clone()
    }

    pub(super) async fn save_locally(&self) -> Result<PathBuf> {
        self.save_in_series(HOURLY.into(), Retention::LOCAL).await
    }

    /// The version of that level can restore it. Hourly backups do not displace it.
    pub(crate) async fn save_level(&self, level: u32) -> Result<PathBuf> {
        self.save_in_series(format!("level{level}"), Retention::newest(2)).await
    }

    /// The hourly backups, the newest first.
    pub(super) async fn local_backups(&self) -> Result<Vec<(Taken, PathBuf)>> {
        let directory = self.dir.path(DIRECTORY);
        tokio::task::spawn_blocking(move || series(&directory, HOURLY)).await?
    }
}

pub(crate) async fn keep(keeper: Arc<Keeper>) {
    // After a restore, this also records the epoch.
    while keeper.recovery_key().await.is_err() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    tokio::time::sleep(FIRST_AFTER).await;
    loop {
        // The attempt reports a directory that cannot be read.
        let newest = keeper.local_backups().await.unwrap_or_default().first().map(|(taken, _)| *taken);
        tokio::time::sleep(schedule::wait(newest.map(|taken| taken.at), INTERVAL, keeper.front.now())).await;
        match keeper.save_locally().await {
            Ok(path) => tracing::info!(path = %path.display(), "saved a backup on this master's disk"),
            Err(error) => {
                tracing::warn!("cannot save a backup on this master's disk: {error:#}");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_file_keeps_an_earlier_key_and_starts_with_the_current_one() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("recovery.key");
        let [old, new] = [RecoveryKey::generate(), RecoveryKey::generate()];
        for key in [&old, &new, &new] {
            store_key(&path, key).unwrap();
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("{}\n{}\n", new.text(), old.text()));
    }
}
