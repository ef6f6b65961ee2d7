//! The files in `volume-jobs` of a job that has guards: `UID.json` lists them, and its processes hold `UID.lock`.

use crate::tasks::blocking;
use crate::volumes::drivers::VolumeId;
use anyhow::{Context, Result, ensure};
use disks::Lock;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use volume_moves::steps::Guard;

/// A killed process that waits for a dead disk or server does not exit. Its job then fails, and keeps its guards.
const EXIT_MAX: Duration = Duration::from_secs(30);

/// All that the undoing of the guards needs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) guards: Vec<Guard>,
    /// The handle of the unfinished volume.
    pub(super) scratch: String,
    /// The volume that the job reads.
    pub(super) source: VolumeId,
}

pub(super) struct Journal {
    directory: PathBuf,
    name: String,
    pub(super) lock: Option<Lock>,
}

fn directory(data: &Path) -> PathBuf {
    data.join("volume-jobs")
}

/// This blocks.
pub(super) fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

/// The names of all journals. The lock file is created first and removed last. This blocks.
pub(super) fn all(data: &Path) -> io::Result<BTreeSet<String>> {
    let names = names_in(&directory(data))?;
    let stems = names.iter().filter_map(|name| name.strip_suffix(".lock").or(name.strip_suffix(".json")));
    Ok(stems.map(String::from).collect())
}

fn remove(path: &Path) -> io::Result<()> {
    std::fs::remove_file(path)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

impl Journal {
    pub(super) fn new(data: &Path, name: &str) -> Result<Journal> {
        ensure!(!name.is_empty() && !name.contains('/'), "{name:?} is not the UID of an object");
        Ok(Journal { directory: directory(data), name: name.into(), lock: None })
    }

    pub(super) fn lock_path(&self) -> PathBuf {
        self.directory.join(format!("{}.lock", self.name))
    }

    fn entry_path(&self) -> PathBuf {
        self.directory.join(format!("{}.json", self.name))
    }

    /// A torn file counts as no guards. The worker's start thaws every volume, and the sweep finds the rest without
    /// the journal. This blocks.
    pub(super) fn read(&self) -> io::Result<Entry> {
        match std::fs::read(self.entry_path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Entry::default()),
            read => Ok(runtime::unsynced_record(&read?)?.unwrap_or_else(|| {
                tracing::warn!(job = self.name, "the journal of a volume job is damaged");
                Entry::default()
            })),
        }
    }

    /// Ends the processes of an earlier run, and returns what that has left.
    pub(super) async fn take_over(&mut self) -> Result<Entry> {
        if blocking(|| self.lock_path().try_exists())? {
            self.lock = Some(Lock::seize(&self.lock_path(), EXIT_MAX).await?);
        }
        blocking(|| self.read()).with_context(|| format!("reading {}", self.entry_path().display()))
    }

    /// An entry without guards removes the files.
    pub(super) async fn write(&mut self, entry: &Entry) -> Result<()> {
        let (path, failed) = (self.entry_path(), "cannot write the journal of the job");
        if entry.guards.is_empty() {
            // An interrupted write leaves this file.
            let unfinished = self.directory.join(format!(".{}.json.new", self.name));
            blocking(|| [&unfinished, &path, &self.lock_path()].into_iter().try_for_each(|path| remove(path)))
                .context(failed)?;
            self.lock = None;
            return Ok(());
        }
        if self.lock.is_none() {
            blocking(|| crate::volumes::create_dir(&self.directory, 0o700)).context(failed)?;
            self.lock = Some(Lock::seize(&self.lock_path(), EXIT_MAX).await?);
        }
        let json = serde_json::to_vec(entry)?;
        blocking(|| runtime::files::replace_durably(&path, json)).context(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_next_run_finds_the_guards_and_a_finished_one_leaves_no_file() {
        let data = tempfile::tempdir().unwrap();
        let entry = Entry {
            guards: vec![Guard::Scratch, Guard::Freeze],
            scratch: "b".into(),
            source: ("d".into(), "a".into()),
        };
        Journal::new(data.path(), "uid").unwrap().write(&entry).await.unwrap();
        assert_eq!(all(data.path()).unwrap(), BTreeSet::from(["uid".into()]));
        let mut next = Journal::new(data.path(), "uid").unwrap();
        assert_eq!(next.take_over().await.unwrap(), entry);
        next.write(&Entry::default()).await.unwrap();
        assert_eq!(names_in(&directory(data.path())).unwrap(), [""; 0]);
        assert!(Journal::new(data.path(), "../uid").is_err());
    }
}
