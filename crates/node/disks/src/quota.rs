//! `sized` volumes that are directories with a project quota.
//!
//! Pods see only the subdirectory `data`. The file `quota.json` next to it has the project and the size.

use crate::project::{self, Usage};
use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

pub(crate) const SUFFIX: &str = "_quota";
const RECORD: &str = "quota.json";

/// The default of mkfs.ext4. Without a limit, empty files could use up the inodes of the node.
const BYTES_PER_INODE: u64 = 16 << 10;
const INODES_MIN: u64 = 4_096;
/// The options of `mount` that apply to a bind mount. It ignores the others.
const BIND_OPTIONS: [&str; 9] =
    ["ro", "rw", "noatime", "nodiratime", "relatime", "strictatime", "nodev", "noexec", "nosuid"];

/// A volume, a snapshot or an unfinished copy. Its methods block.
#[derive(Clone, Debug, PartialEq)]
pub struct Directory(pub(crate) PathBuf);

#[derive(Clone, Copy, Deserialize, Serialize)]
struct Record {
    project: u32,
    bytes: u64,
}

/// The owner of a file can move it into any project, so the ID is random. IDs below 2^30 are left to other programs.
fn unused_project(path: &Path) -> Result<u32> {
    let mut random = std::fs::File::open("/dev/urandom")?;
    loop {
        let mut bytes = [0; 4];
        random.read_exact(&mut bytes)?;
        let id = (u32::from_ne_bytes(bytes) >> 2) | (1 << 30);
        if project::usage(path, id).context("reading a project quota")? == Usage::default() {
            return Ok(id);
        }
    }
}

/// The options of `mount` for a volume with the `mountOptions` of its class.
pub(crate) fn mount_options(flags: &[String]) -> Result<String> {
    let mut options = String::from("bind,nodev");
    for flag in flags.iter().flat_map(|flag| flag.split(',')) {
        if !BIND_OPTIONS.contains(&flag) {
            bail!(
                "mountOptions: {flag:?} does not apply to a volume with a project quota; remove it, or use a class \
                 with the parameter fsType"
            );
        }
        options += &format!(",{flag}");
    }
    Ok(options)
}

/// Whether a mount has its source below a directory with this name.
fn is_mount_source(mounts: &runtime::mounts::Table, name: &str) -> bool {
    mounts.0.iter().any(|mount| mount.root.iter().any(|part| part == name))
}

impl Directory {
    /// The directory for the unfinished volume `scratch`.
    pub(crate) fn at_scratch(scratch: &Path) -> Directory {
        let mut path = scratch.as_os_str().to_owned();
        path.push(SUFFIX);
        Directory(path.into())
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.0.join("data")
    }

    fn record(&self) -> Result<Record> {
        let path = self.0.join(RECORD);
        let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(&path)?)?);
        read().with_context(|| format!("reading {}", path.display()))
    }

    fn save(&self, record: Record) -> Result<()> {
        Ok(runtime::files::replace_durably(&self.0.join(RECORD), serde_json::to_vec(&record)?)?)
    }

    pub(crate) fn bytes(&self) -> Result<u64> {
        Ok(self.record()?.bytes)
    }

    pub(crate) fn used_bytes(&self) -> Result<u64> {
        self.check_enforced()?;
        Ok(project::usage(&self.0, self.record()?.project).context("reading the project quota")?.bytes)
    }

    /// Creates it empty, with a project of its own. The limit follows in `enforce`.
    pub(crate) fn create(&self, bytes: u64) -> Result<()> {
        std::fs::DirBuilder::new().mode(0o700).create(&self.0)?;
        let project = unused_project(&self.0)?;
        self.save(Record { project, bytes })?;
        std::fs::create_dir(self.data())?;
        std::fs::set_permissions(self.data(), std::fs::Permissions::from_mode(0o777))?;
        project::assign(&self.data(), project).context("assigning a project")
    }

    fn check_enforced(&self) -> Result<()> {
        ensure!(
            project::is_enforced(&self.0),
            "{} needs project quotas, which its file system does not enforce; mount that with the option prjquota",
            self.0.display()
        );
        Ok(())
    }

    /// Applies the recorded size.
    pub(crate) fn enforce(&self) -> Result<()> {
        self.check_enforced()?;
        let Record { project, bytes } = self.record()?;
        let inodes = (bytes / BYTES_PER_INODE).max(INODES_MIN);
        project::set_limits(&self.0, project, bytes, inodes).context("setting the project quota")
    }

    /// Applies the recorded size before a mount. A volume that was copied from another disk gets its project back.
    ///
    /// No pod may have the volume, because it could replace a file with a device just before that is opened.
    pub(crate) fn prepare_mount(&self) -> Result<()> {
        self.check_enforced()?;
        let project = self.record()?.project;
        if project::inherited_in(&self.data())? != Some(project) {
            self.check_unmounted()?;
            let assign = |path: &Path, meta: &std::fs::Metadata| {
                if meta.is_dir() || meta.is_file() { project::assign(path, project) } else { Ok(()) }
            };
            // The root is last, so an interrupted walk is repeated.
            runtime::tree::walk(&self.data(), assign)
                .and_then(|()| project::assign(&self.data(), project))
                .context("assigning the volume's files to its project")?;
        }
        self.enforce()
    }

    fn check_unmounted(&self) -> Result<()> {
        let name = self.0.file_name().unwrap_or_default().to_string_lossy();
        ensure!(!is_mount_source(&runtime::mounts::Table::read()?, &name), "the volume is still mounted");
        Ok(())
    }

    /// Raises the size to at least `bytes`.
    pub(crate) fn grow(&self, bytes: u64) -> Result<()> {
        let record = self.record()?;
        self.save(Record { bytes: record.bytes.max(bytes), ..record })?;
        self.enforce()
    }

    /// Removes the limit, before the directory is deleted.
    pub(crate) fn release(&self) -> Result<()> {
        self.check_unmounted()?;
        // An interrupted creation or deletion leaves neither a record nor a limit.
        if let Ok(record) = self.record()
            && project::is_enforced(&self.0)
        {
            project::set_limits(&self.0, record.project, 0, 0).context("removing the project quota")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_that_a_bind_mount_ignores_is_rejected() {
        assert_eq!(mount_options(&["noatime,noexec".into()]).unwrap(), "bind,nodev,noatime,noexec");
        for flag in ["sync", "noatime,discard", "dev"] {
            assert!(mount_options(&[flag.into()]).unwrap_err().to_string().contains("parameter fsType"));
        }
    }

    #[test]
    fn a_bind_mount_of_any_part_keeps_a_volume_in_use() {
        let mountinfo =
            "20 1 8:1 / / rw - xfs /dev/sda1 rw\n31 20 8:1 /w/pvc-a_quota/data/sub /pods/x rw - xfs /dev/sda1 rw";
        let mountinfo = &runtime::mounts::Table::parse(mountinfo.as_bytes()).unwrap();
        assert!(is_mount_source(mountinfo, "pvc-a_quota"));
        assert!(!is_mount_source(mountinfo, "a_quota") && !is_mount_source(mountinfo, "x"));
    }
}
