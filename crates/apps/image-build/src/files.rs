//! Reads the files below a directory: into an image, or into a digest.

use crate::Saved;
use anyhow::{Context, Result, bail, ensure};
use oci::{Digest, Hasher};
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Each pod gets a copy of its own.
const IMAGE_BYTES_MAX: u64 = 1 << 30;
const IMAGE_ENTRIES_MAX: usize = 200_000;

struct Digesting(Hasher);

impl Write for Digesting {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Visits `root` and all below it, in the order of their names. It follows a link only at `root`.
fn walk(root: &Path, mut visit: impl FnMut(&Path, &Path, &Metadata) -> Result<()>) -> Result<()> {
    let mut pending = vec![PathBuf::new()];
    while let Some(relative) = pending.pop() {
        let is_root = relative.as_os_str().is_empty();
        let path = if is_root { root.to_path_buf() } else { root.join(&relative) };
        let unreadable = || format!("cannot read {}", path.display());
        let metadata = if is_root { path.metadata() } else { path.symlink_metadata() }.with_context(unreadable)?;
        visit(&path, &relative, &metadata)?;
        if metadata.is_dir() {
            let entries = std::fs::read_dir(&path).with_context(unreadable)?;
            let mut names = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
            names.sort();
            pending.extend(names.into_iter().rev().map(|name| relative.join(name)));
        }
    }
    Ok(())
}

/// Of the names, modes and contents at and below `root`.
pub(crate) fn digest(root: &Path) -> Result<Digest> {
    let mut digesting = Digesting(Hasher::default());
    walk(root, |path, relative, metadata| {
        digesting.write_all(relative.as_os_str().as_bytes())?;
        write!(digesting, "\0{:o}\0", metadata.mode())?;
        if metadata.is_symlink() {
            digesting.write_all(path.read_link()?.as_os_str().as_bytes())?;
        } else if metadata.is_file() {
            let n_bytes = io::copy(&mut File::open(path)?, &mut digesting)?;
            write!(digesting, "\0{n_bytes}")?;
        }
        Ok(())
    })?;
    Ok(digesting.0.digest())
}

/// Any user can read the files, as in a Secret. They keep their times, because web servers derive cache tags from those.
fn append(archive: &mut tar::Builder<File>, (path, name): (&Path, &Path), metadata: &Metadata) -> Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header.set_mode(if metadata.is_file() && metadata.mode() & 0o100 == 0 { 0o644 } else { 0o755 });
    header.set_mtime(if metadata.is_file() { metadata.mtime().try_into().unwrap_or(0) } else { 0 });
    if metadata.is_symlink() {
        header.set_entry_type(tar::EntryType::Symlink);
        archive.append_link(&mut header, name, path.read_link()?)?;
    } else if metadata.is_dir() {
        header.set_entry_type(tar::EntryType::Directory);
        archive.append_data(&mut header, name, io::empty())?;
    } else if metadata.is_file() {
        header.set_size(metadata.len());
        let mut content = File::open(path)?.take(metadata.len());
        archive.append_data(&mut header, name, &mut content)?;
        ensure!(content.limit() == 0, "it changed while it was read");
    } else {
        bail!("it is not a file, a directory or a link");
    }
    Ok(())
}

/// For each platform, an image that has a copy of `source` in the directory `target`. A missing source is empty, as in Docker.
pub fn image_of_directory(source: &Path, target: &str, platforms: &[String]) -> Result<Vec<Saved>> {
    let mut archive = tar::Builder::new(tempfile::tempfile_in(crate::scratch_directory())?);
    let (target, mut n_bytes, mut n_entries) = (Path::new(target.trim_start_matches('/')), 0_u64, 0);
    if source.try_exists()? {
        walk(source, |path, relative, metadata| {
            (n_bytes, n_entries) = (n_bytes.saturating_add(metadata.len()), n_entries + 1);
            ensure!(
                n_bytes <= IMAGE_BYTES_MAX && n_entries <= IMAGE_ENTRIES_MAX,
                "it has more than 1 GiB or {IMAGE_ENTRIES_MAX} entries; use a volume, and fill it with `balsa volume copy`"
            );
            append(&mut archive, (path, &target.join(relative)), metadata).with_context(|| path.display().to_string())
        })?;
    }
    let (mut layer, mut digesting) = (archive.into_inner()?, Digesting(Hasher::default()));
    layer.rewind()?;
    io::copy(&mut layer, &mut digesting)?;
    let diff_id = digesting.0.digest();
    platforms.iter().map(|platform| Saved::of_layer(layer.try_clone()?, diff_id, platform)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_has_the_files_and_links_of_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("a")).unwrap();
        std::fs::write(dir.path().join("a/b"), "text").unwrap();
        std::os::unix::fs::symlink("/etc/passwd", dir.path().join("link")).unwrap();
        let pack = || image_of_directory(dir.path(), "/files", &["linux/arm64".into()]).unwrap().remove(0);
        let saved = pack();
        let mut layer = tar::Archive::new(saved.layer(&saved.layers[0]).unwrap());
        let entries = layer.entries().unwrap().map(Result::unwrap);
        let listed =
            Vec::from_iter(entries.map(|entry| format!("{} {}", entry.path().unwrap().display(), entry.size())));
        assert_eq!(listed, ["files/ 0", "files/a 0", "files/a/b 4", "files/link 0"]);
        assert_eq!(pack().config_bytes, saved.config_bytes);

        let before = digest(dir.path()).unwrap();
        std::fs::write(dir.path().join("a/b"), "next").unwrap();
        assert_ne!(digest(dir.path()).unwrap(), before);
    }
}
