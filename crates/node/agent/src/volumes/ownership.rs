//! Applies a pod's `fsGroup` to the files of a persistent volume.
//!
//! Rules: kubernetes.io/docs/tasks/configure-pod-container/security-context.

use nix::fcntl::OFlag;
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

pub(crate) const REASON: &str = "VolumePermissionChangeFailed";
const FILE_BITS: u32 = 0o660;
const DIRECTORY_BITS: u32 = 0o2770;

/// Changes every file that it can, and returns the first error. Like the kubelet, callers still start the pod, because
/// a server with `root_squash` rejects every change.
pub(crate) fn give_to_group(root: &Path, group: u32, only_on_mismatch: bool) -> io::Result<()> {
    let meta = root.metadata()?;
    if only_on_mismatch && meta.gid() == group && meta.mode() & DIRECTORY_BITS == DIRECTORY_BITS {
        return Ok(());
    }
    let root = root.canonicalize()?;
    let mount = runtime::mounts::id_of(open(&root)?)?;
    let mut first_error = None;
    if meta.is_dir() {
        runtime::tree::walk(&root, |path, _| {
            if let Err(error) = change(path, group, mount)
                && error.kind() != io::ErrorKind::NotFound
            {
                first_error.get_or_insert(error);
            }
            Ok(())
        })?;
    }
    // The root comes last, so that an interrupted change is repeated under OnRootMismatch.
    change(&root, group, mount)?;
    first_error.map_or(Ok(()), Err)
}

pub(crate) fn warning(volume: &str, error: &io::Error) -> String {
    format!("Volume {volume:?}: fsGroup was not applied to all files: {error}")
}

fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags((OFlag::O_PATH | OFlag::O_NOFOLLOW).bits()).open(path)
}

/// A file that is mounted into the volume is not part of it.
fn change(path: &Path, group: u32, mount: u64) -> io::Result<()> {
    // Another pod may be changing the volume. Each file is changed through a handle, so no link leads out of the volume.
    let handle = open(path)?;
    let (own, meta) = (PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd())), handle.metadata()?);
    if meta.is_symlink() || runtime::mounts::id_of(&handle)? != mount {
        return Ok(());
    }
    let mode = meta.mode() | if meta.is_dir() { DIRECTORY_BITS } else { FILE_BITS };
    if (meta.gid(), meta.mode()) != (group, mode) {
        std::os::unix::fs::chown(&own, None, Some(group))?;
        std::fs::set_permissions(&own, Permissions::from_mode(mode))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_become_writable_for_the_group_and_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let mode = |name: &str| path(name).metadata().unwrap().mode() & 0o7777;
        let restrict = |name: &str| std::fs::set_permissions(path(name), Permissions::from_mode(0o600)).unwrap();
        std::fs::create_dir_all(path("volume/sub")).unwrap();
        for file in ["outside", "volume/sub/file"] {
            std::fs::write(path(file), "").unwrap();
            restrict(file);
        }
        std::os::unix::fs::symlink(path("outside"), path("volume/link")).unwrap();
        let group = dir.path().metadata().unwrap().gid();
        give_to_group(&path("volume"), group, true).unwrap();
        assert_eq!((mode("outside"), mode("volume/sub/file"), mode("volume/sub") & 0o2770), (0o600, 0o660, 0o2770));
        restrict("volume/sub/file");
        give_to_group(&path("volume"), group, true).unwrap();
        assert_eq!(mode("volume/sub/file"), 0o600);
    }

    #[test]
    fn a_file_that_cannot_be_changed_does_not_stop_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let chattr = |flag: &str| std::process::Command::new("chattr").arg(flag).arg(path("b")).status();
        ["a", "b", "c"].iter().for_each(|name| std::fs::write(path(name), "").unwrap());
        if !chattr("+i").is_ok_and(|status| status.success()) {
            return testkit::skip("a_file_that_cannot_be_changed_does_not_stop_the_others", "needs immutable files");
        }
        let given = give_to_group(dir.path(), 4321, false);
        chattr("-i").unwrap();
        assert_eq!(given.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        assert_eq!(["a", "b", "c", ""].map(|name| path(name).metadata().unwrap().gid()), [4321, 0, 4321, 4321]);
    }
}
