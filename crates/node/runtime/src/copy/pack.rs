//! Writes a directory as a tar stream.

use super::attributes::Attributes;
use super::directory::{self, DEPTH_MAX};
use super::{BUFFER_BYTES, Digesting, Summary, about, staging};
use rustix::fs::{AtFlags, FileType, readlinkat, statat};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tar::{EntryType, Header};

const BLOCK: usize = 512;

struct Packer<W> {
    out: W,
    /// The first path of each file with several, by device and inode.
    linked: BTreeMap<(u64, u64), PathBuf>,
    summary: Summary,
}

/// The stream of a copy that fails has no end marker, so its reader fails too.
pub fn pack(root: &File, out: impl Write) -> io::Result<Summary> {
    let out = BufWriter::with_capacity(BUFFER_BYTES, Digesting::new(out));
    let mut packer = Packer { out, linked: BTreeMap::new(), summary: Summary::default() };
    packer.directory(root, Path::new("."), 0)?;
    packer.out.write_all(&[0; 2 * BLOCK])?;
    packer.out.flush()?;
    Ok(Summary { digest: packer.out.get_ref().digest(), ..packer.summary })
}

impl<W: Write> Packer<W> {
    /// A `tar::Builder` writes the end marker when it is dropped, so it only encodes the headers.
    fn head(&mut self, path: &Path, ty: EntryType, attributes: &Attributes, size: u64, link: &[u8]) -> io::Result<()> {
        let (mut builder, mut header) = (tar::Builder::new(Vec::new()), Header::new_gnu());
        let records = attributes.pax_records();
        builder.append_pax_extensions(records.iter().map(|(key, value)| (key.as_str(), value.as_slice())))?;
        header.set_entry_type(ty);
        header.set_uid(attributes.uid.into());
        header.set_gid(attributes.gid.into());
        header.set_mode(attributes.mode);
        header.set_mtime(attributes.modified);
        header.set_size(size);
        if header.set_link_name_literal(link).is_ok() {
            builder.append_data(&mut header, path, io::empty())?;
        } else {
            builder.append_link(&mut header, path, OsStr::from_bytes(link))?;
        }
        self.out.write_all(builder.get_ref())
    }

    fn directory(&mut self, directory: &File, path: &Path, depth: usize) -> io::Result<()> {
        self.head(path, EntryType::Directory, &Attributes::of_file(directory)?, 0, b"")?;
        for name in directory::sorted_names(directory).map_err(about(path))? {
            if depth == DEPTH_MAX {
                return Err(directory::too_deep());
            }
            if depth == 0 && staging::is_reserved(&name) {
                continue;
            }
            // The library drops a leading `./` only from short paths, and GNU tar needs one spelling.
            let path = if depth == 0 { PathBuf::from(&name) } else { path.join(&name) };
            if let Some(inner) = self.entry(directory, &name, &path).map_err(about(&path))? {
                self.directory(&inner, &path, depth + 1)?;
            }
        }
        Ok(())
    }

    /// Returns a directory, and writes anything else.
    fn entry(&mut self, parent: &File, name: &OsStr, path: &Path) -> io::Result<Option<File>> {
        let stat = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let (mode, modified) = (stat.st_mode & 0o7777, u64::try_from(stat.st_mtime).unwrap_or(0));
        let attributes = Attributes { uid: stat.st_uid, gid: stat.st_gid, mode, modified, extended: Vec::new() };
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => return directory::enter(parent, name).map(Some),
            FileType::RegularFile => self.file(&directory::open(parent, name)?, path)?,
            FileType::Symlink => {
                let target = readlinkat(parent, name, Vec::new())?;
                self.head(path, EntryType::Symlink, &attributes, 0, target.as_bytes())?;
            }
            FileType::Fifo => self.head(path, EntryType::Fifo, &attributes, 0, b"")?,
            _ => self.summary.n_skipped += 1,
        }
        Ok(None)
    }

    fn file(&mut self, file: &File, path: &Path) -> io::Result<()> {
        let changed = || io::Error::other("the file changed while it was read; stop its writer, and copy again");
        let (before, attributes) = (file.metadata()?, Attributes::of_file(file)?);
        if !before.is_file() {
            return Err(changed());
        }
        if before.nlink() > 1 {
            let first = self.linked.entry((before.dev(), before.ino())).or_insert_with(|| path.into()).clone();
            if first != path {
                return self.head(path, EntryType::Link, &attributes, 0, first.as_os_str().as_bytes());
            }
        }
        let size = before.len();
        self.head(path, EntryType::Regular, &attributes, size, b"")?;
        if io::copy(&mut file.take(size), &mut self.out)? != size
            || file.metadata()?.modified()? != before.modified()?
        {
            return Err(changed());
        }
        self.summary.n_files += 1;
        self.summary.n_bytes += size;
        self.out.write_all(&[0; BLOCK][..(size.next_multiple_of(BLOCK as u64) - size) as usize])
    }
}
