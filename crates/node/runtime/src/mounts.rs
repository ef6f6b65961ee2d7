//! The mount table: its only reader, and the only place that unmounts a tree.

use nix::mount::{MntFlags, MsFlags};
use rustix::fs::{AtFlags, StatxFlags};
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

const TABLE: &str = "/proc/thread-self/mountinfo";
/// Unmounting can uncover mounts that were hidden below it.
const PASSES_MAX: usize = 16;

/// One line of the table. See proc_pid_mountinfo(5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    pub id: u64,
    parent: u64,
    /// `MAJOR:MINOR`.
    pub device: String,
    /// The directory of the file system that is mounted. A bind mount has another one than `/`.
    pub root: PathBuf,
    pub point: PathBuf,
    /// Whether mounts below it propagate.
    pub is_shared: bool,
}

/// The mounts in the order in which they were made.
#[derive(Clone, Debug)]
pub struct Table(pub Vec<Mount>);

/// A path can hold any byte. The kernel writes some as a backslash and three octal digits.
fn decode(mut field: &[u8]) -> PathBuf {
    let mut path = Vec::with_capacity(field.len());
    loop {
        field = match field {
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', rest @ ..] => {
                path.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                path.push(*byte);
                rest
            }
            [] => return OsString::from_vec(path).into(),
        };
    }
}

impl Mount {
    fn parse(line: &[u8]) -> Option<Mount> {
        let mut fields = line.split(|byte| *byte == b' ');
        let mut text = || str::from_utf8(fields.next()?).ok();
        let (id, parent, device) = (text()?.parse().ok()?, text()?.parse().ok()?, text()?.to_string());
        let (root, point) = (decode(fields.next()?), decode(fields.next()?));
        let is_shared = fields.take_while(|field| *field != b"-").any(|field| field.starts_with(b"shared:"));
        Some(Mount { id, parent, device, root, point, is_shared })
    }

    /// The file behind the mount's loop device. `None` for any other device.
    pub fn backing_file(&self) -> io::Result<Option<PathBuf>> {
        match std::fs::read(format!("/sys/dev/block/{}/loop/backing_file", self.device)) {
            Ok(name) => Ok(Some(OsString::from_vec(name.strip_suffix(b"\n").unwrap_or(&name).to_vec()).into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Table {
    pub fn read() -> io::Result<Table> {
        let text = std::fs::read(TABLE)
            .map_err(|error| io::Error::other(format!("cannot read the mount table {TABLE}: {error}")))?;
        Table::parse(&text)
    }

    pub fn parse(text: &[u8]) -> io::Result<Table> {
        let parse = |line: &[u8]| {
            Mount::parse(line).ok_or_else(|| io::Error::other(format!("invalid mount entry: {}", line.escape_ascii())))
        };
        let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        lines.map(parse).collect::<io::Result<_>>().map(Table)
    }

    /// The mounts at or below a path without links.
    pub fn below<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a Mount> {
        self.0.iter().filter(move |mount| mount.point.starts_with(path))
    }

    /// The topmost mount at exactly this path.
    pub fn at(&self, path: &Path) -> Option<&Mount> {
        self.0.iter().rfind(|mount| mount.point == path)
    }

    /// The innermost mount that holds a path without links.
    pub fn containing(&self, path: &Path) -> Option<&Mount> {
        path.ancestors().find_map(|ancestor| self.at(ancestor))
    }

    /// The mount that provides the contents of a path. A directory that is bound onto itself, as a service manager's
    /// sandbox does it, provides none.
    pub fn provider(&self, path: &Path) -> Option<&Mount> {
        let mut mount = self.containing(path)?;
        while let Some(parent) = self.0.iter().find(|other| other.id == mount.parent && other.id != mount.id) {
            let covered = mount.point.strip_prefix(&parent.point).map(|rest| parent.root.join(rest));
            if parent.device != mount.device || covered.ok().as_ref() != Some(&mount.root) {
                break;
            }
            mount = parent;
        }
        Some(mount)
    }
}

/// The ID of the mount through which a file was opened. Unlike the device number, it distinguishes bind mounts.
pub fn id_of(file: impl AsFd) -> io::Result<u64> {
    if let Ok(found) = rustix::fs::statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID)
        && found.stx_mask & StatxFlags::MNT_ID.bits() != 0
    {
        return Ok(found.stx_mnt_id);
    }
    // Before Linux 5.8.
    let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_fd().as_raw_fd()))?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    id.ok_or_else(|| io::Error::other("the kernel reports no mount ID"))
}

/// A path as the table writes it. A link in the last component is not followed, because its target can be anybody's.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return path.canonicalize() };
    match parent.canonicalize() {
        Ok(parent) => Ok(parent.join(name)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(path),
        Err(error) => Err(error),
    }
}

/// The mount points at or below `dir`.
pub fn points_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(Table::read()?.below(&resolve(dir)?).map(|mount| mount.point.clone()).collect())
}

pub fn any_below(dir: &Path) -> io::Result<bool> {
    Ok(!points_below(dir)?.is_empty())
}

/// Unmounts everything at or below `dir`, which must be a directory that Balsa reserves for its mounts.
pub fn unmount_below(dir: &Path) -> io::Result<()> {
    let mut failure = String::from("it is mounted again and again");
    for _ in 0..PASSES_MAX {
        let mut points = points_below(dir)?;
        if points.is_empty() {
            return Ok(());
        }
        points.sort();
        // A mount that the host made can have propagated here. Unmounting the copy must not propagate back.
        for point in &points {
            let flags = MsFlags::MS_SLAVE | MsFlags::MS_REC;
            if points.iter().any(|other| other != point && other.starts_with(point)) {
                nix::mount::mount(None::<&str>, point, None::<&str>, flags, None::<&str>).ok();
            }
        }
        for point in points.iter().rev() {
            #[expect(clippy::disallowed_methods, reason = "this is the function that the others call")]
            if let Err(error) = nix::mount::umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
                failure = format!("{}: {error}", point.display());
            }
        }
    }
    Err(io::Error::other(format!("cannot unmount what is below {}: {failure}", dir.display())))
}

/// A disposable file system in a mount namespace that only the calling thread has. `None` without root.
#[cfg(test)]
pub(crate) fn sandbox(test: &str) -> Option<PathBuf> {
    if nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).is_err() {
        testkit::skip(test, "needs root");
        return None;
    }
    let (none, root) = (None::<&str>, PathBuf::from("/mnt"));
    nix::mount::mount(none, "/", none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none).unwrap();
    nix::mount::mount(Some("none"), &root, Some("tmpfs"), MsFlags::empty(), none).unwrap();
    Some(root)
}

#[cfg(test)]
pub(crate) fn bind(source: &Path, target: &Path) {
    std::fs::create_dir_all(source).unwrap();
    std::fs::create_dir_all(target).unwrap();
    nix::mount::mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStrExt;

    #[test]
    fn any_bytes_in_a_path_are_read() {
        let table = Table::parse(b"1 0 8:1 / /caf\xe9\\040a\\011b\\012c\\134040 rw - ext4 /dev/a rw\n").unwrap();
        assert_eq!(table.0[0].point.as_os_str().as_bytes(), b"/caf\xe9 a\tb\nc\\040");
        assert!(Table::parse(b"1 0 8:1 /\n").is_err());
    }

    #[test]
    fn the_innermost_mount_decides_the_propagation() {
        let text = b"1 0 8:1 / / rw shared:1 - ext4 /dev/a rw\n2 1 8:2 / /var rw master:3 - ext4 shared:x rw\n";
        let table = Table::parse(text).unwrap();
        let is_shared = |path: &str| table.containing(Path::new(path)).unwrap().is_shared;
        assert!(is_shared("/variant/kubelet") && !is_shared("/var/lib/kubelet"));
    }

    #[test]
    fn a_directory_that_is_bound_onto_itself_provides_nothing() {
        let text = b"1 0 8:1 / / rw -\n2 1 8:2 / /var rw -\n3 2 8:2 /lib/a /var/lib/a rw -\n4 2 8:2 /x /var/lib/b rw -";
        let table = Table::parse(text).unwrap();
        let provider = |path: &str| table.provider(Path::new(path)).unwrap().id;
        assert_eq!(["/etc", "/var/lib/a/raft", "/var/lib/b"].map(provider), [1, 2, 4]);
    }

    #[test]
    fn unmounting_reaches_neither_the_target_of_a_link_nor_a_peer() {
        let Some(root) = sandbox("unmounting") else { return };
        let (host, own) = (root.join("host"), root.join("own"));
        nix::mount::mount(None::<&str>, &root, None::<&str>, MsFlags::MS_SHARED, None::<&str>).unwrap();
        bind(&host, &own.join("volume"));
        bind(&root.join("disk"), &host.join("disk"));
        assert!(any_below(&own.join("volume/disk")).unwrap(), "the host's mount propagates");
        std::os::unix::fs::symlink(&host, root.join("link")).unwrap();
        unmount_below(&root.join("link")).unwrap();
        unmount_below(&own).unwrap();
        assert_eq!((any_below(&own).unwrap(), points_below(&host).unwrap()), (false, vec![host.join("disk")]));
    }
}
