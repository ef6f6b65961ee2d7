//! Replaces a host's files so that the change can be undone, also after a crash at any step.
//!
//! The replaced files are saved first, and the record of the trial is stored before any file is replaced.

use crate::package::File;
use anyhow::{Context, Result};
use member::files::DataDir;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const RECORD: &str = "state.json";
const PREVIOUS: &str = "previous";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Trial {
    /// `ROLE/NAME`.
    pub(crate) member: String,
    pub(crate) digest: String,
    paths: Vec<PathBuf>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The last committed package of each member, and the digest of its program.
    installed: BTreeMap<String, (String, String)>,
    pub(crate) trial: Option<Trial>,
    /// A committed trial whose replaced files stay saved, because the host's other member has yet to try the package.
    shared: Option<Trial>,
}

pub(crate) struct Installation {
    root: PathBuf,
    state: DataDir,
    pub(crate) record: Record,
}

/// A process that runs the old file keeps it.
pub(crate) fn replace(path: &Path, content: &[u8], is_executable: bool) -> Result<()> {
    let write = || -> std::io::Result<()> {
        std::fs::create_dir_all(path.parent().ok_or(ErrorKind::InvalidInput)?)?;
        host_os::files::replace_durably_with_mode(path, content, if is_executable { 0o755 } else { 0o644 })
    };
    write().with_context(|| format!("writing {}", path.display()))
}

/// Returns whether `from` exists.
fn copy(from: &Path, to: &Path) -> Result<bool> {
    match std::fs::read(from) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        read => {
            let content = read.with_context(|| format!("reading {}", from.display()))?;
            replace(to, &content, from.metadata()?.permissions().mode() & 0o100 != 0).map(|()| true)
        }
    }
}

impl Installation {
    pub(crate) fn open(root: &Path, state: DataDir) -> Result<Installation> {
        let record = state.read(RECORD)?.map(|text| serde_json::from_str(&text)).transpose();
        let record =
            record.with_context(|| format!("{} is damaged", state.path(RECORD).display()))?.unwrap_or_default();
        Ok(Installation { root: root.into(), state, record })
    }

    fn store(&self) -> Result<()> {
        self.state.write(RECORD, &serde_json::to_string(&self.record)?)
    }

    pub(crate) fn program(&self) -> PathBuf {
        self.root.join(crate::package::PROGRAM)
    }

    fn program_digest(&self) -> String {
        crate::package::digest(&std::fs::read(self.program()).unwrap_or_default())
    }

    /// The digest of the member's package. Empty if the program has been replaced by other means since.
    pub(crate) fn installed(&self, member: &str) -> String {
        match self.record.installed.get(member) {
            Some((package, program)) if *program == self.program_digest() => package.clone(),
            _ => String::new(),
        }
    }

    /// Whether the member was started from this package, whose program is no longer installed.
    pub(crate) fn has_lost(&self, member: &str, digest: &str) -> bool {
        self.record.installed.get(member).is_some_and(|(package, _)| package == digest)
            && self.installed(member) != digest
    }

    /// After a failure, call `undo`.
    pub(crate) fn start_trial(&mut self, member: &str, digest: &str, files: &[File]) -> Result<()> {
        // The record proves that the directory is an agent's, so it is stored before the first copy.
        if !self.state.path(RECORD).exists() && self.state.path(PREVIOUS).exists() {
            anyhow::bail!("{} holds other data; give the agent an empty state directory", self.state.0.display());
        }
        if let Some(shared) = self.record.shared.take()
            && shared.member != member
            && self.installed(&shared.member) == digest
        {
            self.record.trial = Some(Trial { member: member.into(), ..shared });
            return self.store();
        }
        self.store()?;
        self.state.remove_all(PREVIOUS)?;
        let differs = |file: &&File| std::fs::read(self.root.join(&file.path)).ok().as_ref() != Some(&file.content);
        let changed: Vec<&File> = files.iter().filter(differs).collect();
        for file in &changed {
            copy(&self.root.join(&file.path), &self.state.path(PREVIOUS).join(&file.path))?;
        }
        let paths = changed.iter().map(|file| file.path.clone()).collect();
        self.record.trial = Some(Trial { member: member.into(), digest: digest.into(), paths });
        self.store()?;
        changed.iter().try_for_each(|file| replace(&self.root.join(&file.path), &file.content, file.is_executable))
    }

    /// Puts the previous files back. The trial stays recorded until `end_trial`.
    pub(crate) fn undo(&self) -> Result<()> {
        for path in self.record.trial.iter().flat_map(|trial| &trial.paths) {
            let installed = self.root.join(path);
            if !copy(&self.state.path(PREVIOUS).join(path), &installed)? && installed.exists() {
                std::fs::remove_file(&installed).with_context(|| format!("removing {}", installed.display()))?;
            }
        }
        Ok(())
    }

    pub(crate) fn end_trial(&mut self) -> Result<()> {
        self.record.trial = None;
        self.store()?;
        self.state.remove_all(PREVIOUS)
    }

    /// `members` are all members of the host.
    pub(crate) fn commit(&mut self, members: &[String]) -> Result<()> {
        if let Some(Trial { member, digest, .. }) = self.record.trial.clone() {
            self.record.installed.insert(member, (digest.clone(), self.program_digest()));
            if members.iter().any(|other| self.installed(other) != digest) {
                self.record.shared = self.record.trial.take();
                return self.store();
            }
        }
        self.end_trial()
    }

    /// Once the feature level may rise, the master can no longer run the previous program.
    pub(crate) fn forget_previous(&mut self) -> Result<()> {
        if self.record.shared.take().is_some() { self.end_trial() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trial_is_undone_after_a_restart_of_the_agent_or_kept() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Installation::open(dir.path(), DataDir::create(&dir.path().join("state")).unwrap()).unwrap();
        let read = |path: &str| std::fs::read_to_string(dir.path().join(path)).ok();
        let files = ["usr/bin/balsa", "usr/new"].map(|path| File {
            path: path.into(),
            is_executable: true,
            content: b"2".into(),
        });
        replace(&open().program(), b"1", true).unwrap();

        open().start_trial("master/a", "d", &files).unwrap();
        assert_eq!(read("usr/bin/balsa").unwrap(), "2");
        open().undo().unwrap();
        open().end_trial().unwrap();
        assert_eq!((read("usr/bin/balsa").unwrap().as_str(), read("usr/new")), ("1", None));
        assert_eq!(open().program().metadata().unwrap().permissions().mode() & 0o777, 0o755);

        open().start_trial("master/a", "d", &files).unwrap();
        open().commit(&[]).unwrap();
        assert_eq!([open().installed("master/a"), open().installed("worker/a")], ["d", ""]);
        replace(&open().program(), b"3", true).unwrap();
        assert_eq!(open().installed("master/a"), "");
    }

    #[test]
    fn the_second_member_of_a_host_returns_to_the_program_from_before_the_first() {
        for (is_level_released, expected) in [(false, "1"), (true, "2")] {
            let dir = tempfile::tempdir().unwrap();
            let open = || Installation::open(dir.path(), DataDir::create(&dir.path().join("state")).unwrap()).unwrap();
            let files = [File { path: "usr/bin/balsa".into(), is_executable: true, content: b"2".into() }];
            replace(&open().program(), b"1", true).unwrap();
            open().start_trial("master/a", "d", &files).unwrap();
            open().commit(&["master/a".into(), "worker/a".into()]).unwrap();
            if is_level_released {
                open().forget_previous().unwrap();
            }
            open().start_trial("worker/a", "d", &files).unwrap();
            open().undo().unwrap();
            assert_eq!(std::fs::read_to_string(open().program()).unwrap(), expected);
            assert_eq!(open().has_lost("master/a", "d"), !is_level_released);
        }
    }
}
