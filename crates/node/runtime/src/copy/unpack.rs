//! Creates the entries of a tar stream in an empty directory, and reads them back from the disk.

use super::attributes::{Attributes, is_permitted};
use super::directory::{self, DEPTH_MAX};
use super::{BUFFER_BYTES, Digesting, Summary, about, staging};
use rustix::fs::{self, Advice, AtFlags, FileType, Gid, Mode, OFlags, Uid};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};
use tar::EntryType;

const PATH_BYTES_MAX: usize = 4_096;
static ZEROS: [u8; BUFFER_BYTES] = [0; BUFFER_BYTES];

#[derive(Clone, Copy, Default)]
pub struct Restrictions {
    /// The copy fails before the file system has less than this free.
    pub spared_bytes: u64,
    /// The directory itself keeps its owner and mode.
    pub keeps_root: bool,
    /// Files get no set-ID bits or capabilities. A tenant's program must not gain rights on an administrator's host.
    pub drops_privileges: bool,
}

struct Written {
    attributes: Attributes,
    /// Of a regular file's contents.
    digest: Option<String>,
}

struct Unpacker<'a> {
    root: &'a File,
    restrictions: Restrictions,
    written: BTreeMap<PathBuf, Written>,
    summary: Summary,
}

pub fn unpack(input: impl Read, root: &File, restrictions: Restrictions) -> io::Result<Summary> {
    let mut unpacker = Unpacker { root, restrictions, written: BTreeMap::new(), summary: Summary::default() };
    let own = Written { attributes: Attributes::of_file(root)?, digest: None };
    unpacker.written.insert(PathBuf::new(), own);
    fs::fchmod(root, Mode::RWXU)?;
    let mut input = Digesting::new(BufReader::with_capacity(BUFFER_BYTES, input));
    let unpacked = unpacker.entries(&mut input);
    if input.has_ended {
        return Err(io::Error::other("the stream is not a complete, uncompressed tar archive"));
    }
    unpacked?;
    for byte in BufReader::new(&mut input).bytes() {
        if byte? != 0 {
            return Err(io::Error::other("the stream continues after the end of its tar archive"));
        }
    }
    fs::syncfs(root)?;
    // A directory gets its mode and time after its contents.
    for (path, written) in std::mem::take(&mut unpacker.written).iter().rev() {
        unpacker.finish(path, written).map_err(about(path))?;
    }
    Ok(Summary { digest: input.digest(), ..unpacker.summary })
}

fn relative(path: &Path) -> io::Result<PathBuf> {
    if path.as_os_str().len() > PATH_BYTES_MAX {
        return Err(io::Error::other(format!("a path is longer than {PATH_BYTES_MAX} bytes")));
    }
    if path.components().any(|part| part == Component::ParentDir) {
        return Err(io::Error::other(format!("{path:?} leads out of the directory")));
    }
    let path: PathBuf = path.components().filter(|part| matches!(part, Component::Normal(_))).collect();
    if path.iter().count() > DEPTH_MAX {
        return Err(directory::too_deep());
    }
    Ok(path)
}

impl Unpacker<'_> {
    fn entries(&mut self, input: impl Read) -> io::Result<()> {
        let (mut archive, mut is_empty) = (tar::Archive::new(input), true);
        for entry in archive.entries()? {
            is_empty = false;
            // The library's message quotes the bytes that it read.
            let mut entry = entry.map_err(|_| io::Error::other("the stream is not an uncompressed tar archive"))?;
            let path = relative(&entry.path()?)?;
            let is_reserved = path.iter().next().map_or(self.restrictions.keeps_root, staging::is_reserved);
            if !is_reserved && entry.header().entry_type() != EntryType::XGlobalHeader {
                self.entry(&mut entry, &path).map_err(about(&path))?;
            }
        }
        if is_empty {
            // The archive of an empty directory has the entry `.`.
            return Err(io::Error::other("the archive has no entries; check the command that wrote it"));
        }
        Ok(())
    }

    /// The open directory of a path, and its name there.
    fn place<'p>(&self, path: &'p Path) -> io::Result<(File, &'p OsStr)> {
        let parent = directory::make_all(self.root, path.parent().unwrap_or(path))?;
        Ok((parent, path.file_name().unwrap_or(".".as_ref())))
    }

    fn check_space(&self) -> io::Result<()> {
        if self.restrictions.spared_bytes == 0 {
            return Ok(());
        }
        let disk = fs::fstatvfs(self.root)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < self.restrictions.spared_bytes {
            return Err(io::Error::other(format!(
                "the node's disk must keep {} GiB free",
                self.restrictions.spared_bytes >> 30
            )));
        }
        Ok(())
    }

    fn entry(&mut self, entry: &mut tar::Entry<impl Read>, path: &Path) -> io::Result<()> {
        self.check_space()?;
        let (mut attributes, (parent, name)) = (Attributes::of_entry(entry)?, self.place(path)?);
        let (target, mut digest) = (entry.link_name()?.unwrap_or_default().into_owned(), None);
        match entry.header().entry_type() {
            EntryType::Directory => drop(directory::make_all(self.root, path)?),
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                if self.restrictions.drops_privileges && attributes.drop_privileges() {
                    self.summary.n_inexact += 1;
                }
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                digest = Some(self.write(entry, &fs::openat(&parent, name, flags, Mode::RWXU)?.into())?);
            }
            EntryType::Fifo => fs::mknodat(&parent, name, FileType::Fifo, Mode::RWXU, 0)?,
            EntryType::Symlink => {
                fs::symlinkat(&target, &parent, name)?;
                let (uid, gid) = (Uid::from_raw(attributes.uid), Gid::from_raw(attributes.gid));
                let changed = fs::chownat(&parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW);
                self.summary.n_inexact += u64::from(!is_permitted(changed.map_err(Into::into))?);
                let time = fs::Timespec { tv_sec: attributes.modified.try_into().unwrap_or(0), tv_nsec: 0 };
                let times = fs::Timestamps { last_access: time, last_modification: time };
                return Ok(fs::utimensat(&parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)?);
            }
            EntryType::Link => {
                let target = relative(&target)?;
                let (first_parent, first_name) = self.place(&target)?;
                return Ok(fs::linkat(first_parent, first_name, &parent, name, AtFlags::empty())?);
            }
            EntryType::Char | EntryType::Block => {
                self.summary.n_skipped += 1;
                return Ok(());
            }
            other => return Err(io::Error::other(format!("the entry type {other:?} is not supported"))),
        }
        self.written.insert(path.into(), Written { attributes, digest });
        Ok(())
    }

    /// Long runs of zeros become holes. Returns the digest.
    fn write(&mut self, contents: impl Read, file: &File) -> io::Result<String> {
        let (mut contents, mut size) = (Digesting::new(contents), 0);
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        while (&mut contents).take(BUFFER_BYTES as u64).read_to_end(&mut buffer)? > 0 {
            if buffer != ZEROS {
                self.check_space()?;
                file.write_all_at(&buffer, size)?;
            }
            size += buffer.len() as u64;
            buffer.clear();
        }
        file.set_len(size)?;
        self.summary.n_files += 1;
        self.summary.n_bytes += size;
        Ok(contents.digest())
    }

    fn finish(&mut self, path: &Path, written: &Written) -> io::Result<()> {
        let (parent, name) = self.place(path)?;
        let file = directory::open(&parent, name)?;
        if let Some(expected) = &written.digest {
            // The pages are clean, so this drops them, and the read reaches the disk.
            fs::fadvise(&file, 0, None, Advice::DontNeed)?;
            let mut found = Digesting::new(io::sink());
            io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, &file), &mut found)?;
            if found.digest() != *expected {
                return Err(io::Error::other("the file on the disk differs from the file that was sent"));
            }
        }
        self.summary.n_inexact += u64::from(!written.attributes.apply(&file)?);
        Ok(())
    }
}
