//! Walks a volume in a fixed order, and compares the trees of the source and the target.
//!
//! It uses whole paths, as rsync does. The helper's root limits where a link that a pod plants can lead.

use super::digests::Digests;
use anyhow::{Context, Result, bail};
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::fs::Metadata;
use std::io::{self, BufRead, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The starts of the extended attributes that belong to a host or its file system. XFS also lists its ACLs in this way.
pub(super) const HOST_ATTRIBUTES: [&str; 7] =
    ["security.selinux", "security.ima", "security.evm", "security.SMACK64", "trusted.SGI_ACL_", "btrfs.", "bcachefs"];
const ACLS: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];
/// Linux allows this much for a value, and for the list of names.
pub(crate) const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// The digest of a path.
pub(super) type Id = [u8; 16];
/// The digests of an entry's path, of its metadata and of its contents.
type Listed = [Id; 3];

pub(super) struct Entry<'a> {
    pub(super) path: &'a Path,
    pub(super) id: Id,
    pub(super) meta: &'a Metadata,
    /// The position of its directory in the walk. The root has the position 0, and is its own parent.
    pub(super) parent: usize,
}

/// Whether an extended attribute belongs to the file, and not to its host.
pub(crate) fn is_copied(name: &[u8]) -> bool {
    let is_of_host = HOST_ATTRIBUTES.iter().chain(&["system."]).any(|start| name.starts_with(start.as_bytes()));
    !name.is_empty() && (!is_of_host || ACLS.contains(&name))
}

pub(super) fn shortened(digest: Sha256) -> Id {
    let mut id = Id::default();
    id.copy_from_slice(&digest.finalize()[..size_of::<Id>()]);
    id
}

fn id_of(path: &Path, root: &Path) -> Id {
    shortened(Sha256::new_with_prefix(path.strip_prefix(root).unwrap_or(path).as_os_str().as_bytes()))
}

/// `None` if a pod has removed or replaced the entry.
fn unless_gone<T>(result: io::Result<T>, path: &Path) -> Result<Option<T>> {
    let is_loop = |error: &io::Error| error.raw_os_error() == Some(nix::libc::ELOOP);
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) || is_loop(&error) => {
            Ok(None)
        }
        other => other.map(Some).with_context(|| format!("cannot read {:.300}", format!("{path:?}"))),
    }
}

/// Visits a directory before its contents, and those in the order of their names.
pub(super) fn walk(root: &Path, mut visit: impl FnMut(Entry) -> Result<()>) -> Result<()> {
    let (mut waiting, mut position): (Vec<(PathBuf, usize)>, _) = (vec![(root.into(), 0)], 0);
    while let Some((path, parent)) = waiting.pop() {
        let Some(meta) = unless_gone(path.symlink_metadata(), &path)? else { continue };
        visit(Entry { path: &path, id: id_of(&path, root), meta: &meta, parent })?;
        if meta.is_dir() {
            let listed =
                std::fs::read_dir(&path).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
            let mut names: Vec<_> = unless_gone(listed, &path)?.unwrap_or_default();
            names.sort_unstable();
            waiting.extend(names.into_iter().rev().map(|name| (path.join(name), position)));
        }
        position += 1;
    }
    Ok(())
}

/// `runtime::tree::remove` needs `/proc`, which the helper does not have.
pub(super) fn remove(root: &Path) -> Result<()> {
    let mut directories = Vec::new();
    walk(root, |entry| {
        if !entry.meta.is_dir() {
            return Ok(std::fs::remove_file(entry.path)?);
        }
        directories.push(entry.path.to_path_buf());
        Ok(())
    })?;
    Ok(directories.iter().rev().try_for_each(std::fs::remove_dir)?)
}

/// Computes the digest of everything about an entry but the contents of a file.
struct Describer {
    /// The first name of each file that has several.
    links: HashMap<(u64, u64), Id>,
    names: Vec<u8>,
    value: Vec<u8>,
}

impl Describer {
    fn new() -> Describer {
        Describer { links: HashMap::new(), names: vec![0; ATTRIBUTE_BYTES_MAX], value: vec![0; ATTRIBUTE_BYTES_MAX] }
    }

    fn add_attributes(&mut self, path: &Path, digest: &mut Sha256) -> io::Result<()> {
        let size = match rustix::fs::llistxattr(path, &mut self.names[..]) {
            Err(rustix::io::Errno::NOTSUP) => 0,
            listed => listed?,
        };
        let mut names = Vec::from_iter(self.names[..size].split(|byte| *byte == 0).filter(|name| is_copied(name)));
        names.sort_unstable();
        for name in names {
            let size = rustix::fs::lgetxattr(path, name, &mut self.value[..])?;
            digest.update([name, &[0], &(size as u64).to_le_bytes(), &self.value[..size]].concat());
        }
        Ok(())
    }

    /// Only whole seconds count, because not every file system stores more.
    fn describe(&mut self, Entry { path, id, meta, .. }: &Entry) -> Result<Id> {
        let size = if meta.is_file() { meta.size() } else { 0 };
        let numbers =
            [meta.mode().into(), meta.uid().into(), meta.gid().into(), meta.rdev(), size, meta.mtime().cast_unsigned()];
        let mut digest = Sha256::new_with_prefix(numbers.map(u64::to_le_bytes).concat());
        let is_linked = meta.nlink() > 1 && !meta.is_dir();
        digest.update(if is_linked { *self.links.entry((meta.dev(), meta.ino())).or_insert(*id) } else { *id });
        if meta.is_symlink() {
            digest.update([path.read_link()?.as_os_str().as_bytes(), &[0]].concat());
        }
        self.add_attributes(path, &mut digest).with_context(|| format!("cannot read the attributes of {path:?}"))?;
        Ok(shortened(digest))
    }
}

/// Nothing may write to the tree meanwhile. Both ends make their listings at the same time.
pub(super) fn listing(root: &Path, digests: &mut Digests) -> Result<Vec<Listed>> {
    let mut describer = Describer::new();
    let mut listing = Vec::new();
    walk(root, |entry| {
        let contents = if entry.meta.is_file() { digests.of(entry.path, entry.meta) } else { Ok(Id::default()) };
        let contents = contents.with_context(|| format!("cannot verify {}", shown(entry.path, root)))?;
        listing.push([entry.id, describer.describe(&entry)?, contents]);
        Ok(())
    })?;
    Ok(listing)
}

fn shown(path: &Path, root: &Path) -> String {
    format!("{:.300}", format!("{:?}", Path::new("/").join(path.strip_prefix(root).unwrap_or(path))))
}

/// A listing has no paths, so this walks the tree again.
fn path_of(id: Id, root: &Path) -> Result<String> {
    let mut found = String::new();
    walk(root, |entry| {
        if entry.id == id {
            found = shown(entry.path, root);
        }
        Ok(())
    })?;
    Ok(found)
}

/// `own` is the listing of `root`, and `input` has that of the source.
pub(super) fn compare_listing(root: &Path, own: &[Listed], mut input: impl BufRead) -> Result<()> {
    for [id, metadata, contents] in own {
        let mut sent = Listed::default();
        let has_ended = input.read_exact(sent.as_flattened_mut()).is_err();
        let [sent_id, sent_metadata, sent_contents] = &sent;
        if has_ended || sent_id != id {
            bail!("the copy does not have the same files as the volume, at or before {}", path_of(*id, root)?);
        }
        if sent_metadata != metadata {
            let path = path_of(*id, root)?;
            bail!("the copy of {path} differs in its size, time, mode, owner, links or extended attributes");
        }
        if sent_contents != contents {
            bail!("the copy of {} differs in its contents", path_of(*id, root)?);
        }
    }
    if !input.fill_buf()?.is_empty() {
        bail!("the copy lacks some files of the volume");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{File, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};

    type Change<'a> = &'a dyn Fn(&Path);

    /// Compares two equal trees after `change` has changed the second.
    fn compared(change: impl Fn(&Path)) -> Result<(), String> {
        let roots = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [source, target] = [0, 1].map(|position| roots[position].path());
        for root in [source, target] {
            std::fs::write(root.join("a"), "1").unwrap();
            std::fs::hard_link(root.join("a"), root.join("b")).unwrap();
            symlink("/etc", root.join("link")).unwrap();
        }
        change(target);
        let time = rustix::fs::Timespec { tv_sec: 1, tv_nsec: 0 };
        let times = rustix::fs::Timestamps { last_access: time, last_modification: time };
        for root in [source, target] {
            let flags = rustix::fs::AtFlags::SYMLINK_NOFOLLOW;
            walk(root, |entry| Ok(rustix::fs::utimensat(rustix::fs::CWD, entry.path, &times, flags)?)).unwrap();
        }
        let [sent, own] = [source, target].map(|root| listing(root, &mut Digests::default()).unwrap());
        compare_listing(target, &own, sent.as_flattened().as_flattened()).map_err(|error| error.to_string())
    }

    #[test]
    fn every_difference_is_found() {
        assert_eq!(compared(|_| ()), Ok(()));
        let replace = |path: PathBuf, make: &dyn Fn(&Path) -> io::Result<()>| {
            std::fs::remove_file(&path).and_then(|()| make(&path)).unwrap()
        };
        let changes: [(Change, &str); 7] = [
            (&|root| std::fs::write(root.join("a"), "2").unwrap(), "\"/a\" differs in its contents"),
            (&|root| std::fs::write(root.join("a"), "12").unwrap(), "\"/a\" differs"),
            (
                &|root| std::fs::set_permissions(root.join("a"), Permissions::from_mode(0o4700)).unwrap(),
                "\"/a\" differs",
            ),
            (&|root| replace(root.join("b"), &|path| std::fs::write(path, "1")), "\"/b\" differs"),
            (&|root| replace(root.join("link"), &|path| symlink("etc", path)), "\"/link\" differs"),
            (&|root| drop(File::create(root.join("c")).unwrap()), "same files"),
            (&|root| std::fs::remove_file(root.join("link")).unwrap(), "lacks"),
        ];
        for (change, part) in changes {
            let why = compared(change).unwrap_err();
            assert!(why.contains(part), "{why}");
        }
    }
}
