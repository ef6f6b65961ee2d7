//! The owner, mode, time and extended attributes of an entry, on a disk and in an archive.

use rustix::fs::{XattrFlags, fgetxattr, flistxattr, fremovexattr, fsetxattr};
use rustix::io::Errno;
use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::time::{Duration, UNIX_EPOCH};

/// The pax keyword of GNU tar.
const PLAIN: &str = "SCHILY.xattr.";
/// For a value with a line break, at which the crate `tar` would split the record.
const HEXADECIMAL: &str = "BALSA.xattr.";
/// The others belong to the host, such as SELinux labels.
const KEPT: [&str; 3] = ["user.", "system.posix_acl_", "security.capability"];
/// The kernel's limit for a value, and for a list of names.
const XATTR_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, Default)]
pub(super) struct Attributes {
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) mode: u32,
    pub(super) modified: u64,
    pub(super) extended: Vec<(String, Vec<u8>)>,
}

fn is_kept(name: &str) -> bool {
    KEPT.iter().any(|start| name.starts_with(start)) && !name.contains(['=', '\n'])
}

fn extended_of(file: &File) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut buffer = vec![0; XATTR_BYTES_MAX];
    let names = match flistxattr(file, &mut buffer[..]) {
        Err(Errno::NOTSUP) => String::new(),
        size => String::from_utf8_lossy(&buffer[..size?]).into_owned(),
    };
    let mut all = Vec::new();
    for name in names.split('\0').filter(|name| is_kept(name)) {
        let size = fgetxattr(file, name, &mut buffer[..])?;
        all.push((name.into(), buffer[..size].to_vec()));
    }
    Ok(all)
}

/// Whether a change succeeded. It is no error that a user other than root may not make it.
pub(super) fn is_permitted(change: io::Result<()>) -> io::Result<bool> {
    match change {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && !nix::unistd::geteuid().is_root() => Ok(false),
        other => other.map(|()| true),
    }
}

impl Attributes {
    pub(super) fn of_file(file: &File) -> io::Result<Attributes> {
        let meta = file.metadata()?;
        let (mode, modified) = (meta.mode() & 0o7777, meta.mtime().max(0).unsigned_abs());
        Ok(Attributes { uid: meta.uid(), gid: meta.gid(), mode, modified, extended: extended_of(file)? })
    }

    pub(super) fn of_entry(entry: &mut tar::Entry<impl Read>) -> io::Result<Attributes> {
        let mut extended = Vec::new();
        for record in entry.pax_extensions()?.into_iter().flatten() {
            let record = record?;
            let (key, value) = (record.key().map_err(io::Error::other)?, record.value_bytes());
            if let Some(name) = key.strip_prefix(PLAIN) {
                extended.push((name.to_string(), value.to_vec()));
            } else if let Some(name) = key.strip_prefix(HEXADECIMAL) {
                extended.push((name.to_string(), hex::decode(value).map_err(|_| io::ErrorKind::InvalidData)?));
            } else if key.starts_with("GNU.sparse.") {
                return Err(io::Error::other("sparse files in the pax format are not supported; omit --sparse"));
            } else if key.starts_with("SCHILY.acl.") {
                return Err(io::Error::other("ACLs as text are not supported; pass --xattrs to tar, and not --acls"));
            }
        }
        extended.retain(|(name, _)| is_kept(name));
        let id = |number: u64| match u32::try_from(number) {
            Ok(id) if id != u32::MAX => Ok(id),
            _ => Err(io::Error::other(format!("{number} is not a user or group ID"))),
        };
        let header = entry.header();
        let (uid, gid) = (id(header.uid()?)?, id(header.gid()?)?);
        Ok(Attributes { uid, gid, mode: header.mode()? & 0o7777, modified: header.mtime()?, extended })
    }

    pub(super) fn pax_records(&self) -> Vec<(String, Vec<u8>)> {
        let record = |(name, value): &(String, Vec<u8>)| {
            if value.contains(&b'\n') {
                return (format!("{HEXADECIMAL}{name}"), hex::encode(value).into_bytes());
            }
            (format!("{PLAIN}{name}"), value.clone())
        };
        self.extended.iter().map(record).collect()
    }

    /// Returns whether it had any.
    pub(super) fn drop_privileges(&mut self) -> bool {
        let before = (self.mode, self.extended.len());
        self.mode &= !0o6000;
        self.extended.retain(|(name, _)| name != "security.capability");
        before != (self.mode, self.extended.len())
    }

    /// Returns whether all of them were set.
    pub(super) fn apply(&self, file: &File) -> io::Result<bool> {
        // This clears the set-ID bits and the capabilities, so it comes first.
        let has_owner = is_permitted(std::os::unix::fs::fchown(file, Some(self.uid), Some(self.gid)))?;
        let mut is_exact = has_owner;
        // A new entry inherits the default ACL of its directory.
        for (name, _) in extended_of(file)? {
            is_exact &= is_permitted(fremovexattr(file, name).map_err(Into::into))?;
        }
        for (name, value) in &self.extended {
            let set = is_permitted(fsetxattr(file, name, value, XattrFlags::empty()).map_err(Into::into));
            is_exact &= set.map_err(|error| io::Error::other(format!("cannot set the attribute {name:?}: {error}")))?;
        }
        is_exact &= is_permitted(file.set_permissions(Permissions::from_mode(if has_owner {
            self.mode
        } else {
            self.mode & !0o6000
        })))?;
        is_exact &= is_permitted(
            file.set_modified(UNIX_EPOCH.checked_add(Duration::from_secs(self.modified)).unwrap_or(UNIX_EPOCH)),
        )?;
        Ok(is_exact)
    }
}
