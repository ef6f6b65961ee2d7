//! Reads the tarball or .deb of `cargo xtask package`.

use anyhow::{Context, Result, bail, ensure};
use sha2::{Digest, Sha256};
use std::io::Read;
use std::path::{Component, PathBuf};

pub(crate) const PROGRAM: &str = "usr/bin/balsa";
/// Of a package, and of its unpacked files. The program has about 100 MiB.
pub(crate) const BYTES_MAX: usize = 1 << 30;
const AR_MAGIC: &[u8] = b"!<arch>\n";
const AR_HEADER_BYTES: usize = 60;

pub(crate) struct File {
    /// Relative, and inside `usr`.
    pub(crate) path: PathBuf,
    pub(crate) is_executable: bool,
    pub(crate) content: Vec<u8>,
}

pub(crate) fn digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Finds a file's digest in the output of `sha256sum`.
pub(crate) fn listed_digest(sums: &str, file_name: &str) -> Option<String> {
    sums.trim_start_matches('\u{feff}').lines().find_map(|line| {
        let (digest, path) = line.trim().split_once(' ')?;
        let listed = path.trim_start_matches([' ', '*']).rsplit('/').next()?;
        (listed == file_name).then(|| digest.to_ascii_lowercase())
    })
}

/// The member `data.tar.gz` of a .deb, which is an `ar` archive.
fn data_of_deb(mut members: &[u8]) -> Option<&[u8]> {
    loop {
        let (header, rest) = members.split_at_checked(AR_HEADER_BYTES)?;
        let (name, size) = (&header[..16], &header[48..58]);
        let size: usize = str::from_utf8(size).ok()?.trim().parse().ok()?;
        if name.starts_with(b"data.tar.gz") {
            return rest.get(..size);
        }
        members = rest.get(size.next_multiple_of(2)..)?;
    }
}

pub(crate) fn files(package: &[u8]) -> Result<Vec<File>> {
    let tarball = match package.strip_prefix(AR_MAGIC) {
        Some(members) => data_of_deb(members).context("the .deb has no data.tar.gz")?,
        None => package,
    };
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(tarball).take(BYTES_MAX as u64));
    let mut files = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry.context("not a gzip tarball or a .deb")?;
        let path: PathBuf = entry.path()?.components().filter(|part| *part != Component::CurDir).collect();
        if entry.header().entry_type().is_dir() {
            continue;
        }
        let is_inside = path.starts_with("usr") && path.components().all(|part| matches!(part, Component::Normal(_)));
        ensure!(is_inside && entry.header().entry_type().is_file(), "{} is not a regular file in usr/", path.display());
        let is_own = path.iter().any(|part| part.to_string_lossy().trim_start_matches('_').starts_with("balsa"));
        ensure!(is_own, "{} is not a file of Balsa, and an upgrade replaces no other", path.display());
        let (is_executable, mut content) = (entry.header().mode()? & 0o100 != 0, Vec::new());
        entry.read_to_end(&mut content)?;
        ensure!(content.len() as u64 == entry.size(), "{} is truncated", path.display());
        files.push(File { path, is_executable, content });
    }
    program(&files)?;
    Ok(files)
}

pub(crate) fn program(files: &[File]) -> Result<&File> {
    files.iter().find(|file| file.path.as_os_str() == PROGRAM).with_context(|| format!("the package has no {PROGRAM}"))
}

/// The CPU architecture of the program, or `None` for a script, which runs on any.
pub(crate) fn architecture(files: &[File]) -> Result<Option<&'static str>> {
    let content = &program(files)?.content;
    if content.starts_with(b"#!") {
        return Ok(None);
    }
    const MACHINE: std::ops::Range<usize> = 18..20;
    match content.get(MACHINE) {
        Some([0x3e, 0]) if content.starts_with(b"\x7fELF") => Ok(Some("x86_64")),
        Some([0xb7, 0]) if content.starts_with(b"\x7fELF") => Ok(Some("aarch64")),
        _ => bail!("{PROGRAM} is not a program for amd64 or arm64"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tarball(name: &str, content: &[u8]) -> Vec<u8> {
        let mut builder = tar::Builder::new(flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast()));
        let mut header = tar::Header::new_old();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_size(content.len() as u64);
        header.set_mode(0o755);
        header.set_cksum();
        builder.append(&header, content).unwrap();
        builder.into_inner().unwrap().finish().unwrap()
    }

    #[test]
    fn a_tarball_and_a_deb_give_the_same_files() {
        let elf = [b"\x7fELF".as_slice(), &[0; 14], &[0xb7, 0]].concat();
        let data = tarball("./usr/bin/balsa", &elf);
        let member = |name: &str, size: usize| format!("{name:<48}{size:<10}`\n").into_bytes();
        let deb = [AR_MAGIC, &member("debian-binary", 3), b"2.0\n", &member("data.tar.gz", data.len()), &data].concat();
        for package in [data, deb] {
            assert_eq!(architecture(&files(&package).unwrap()).unwrap(), Some("aarch64"));
        }
    }

    #[test]
    fn a_package_cannot_write_outside_usr() {
        for name in ["etc/passwd", "usr/../etc/passwd", "/usr/bin/balsa"] {
            assert!(files(&tarball(name, b"x")).err().unwrap().to_string().ends_with("is not a regular file in usr/"));
        }
        assert!(files(&tarball("usr/bin/other", b"x")).is_err() && files(b"text").is_err());
    }

    #[test]
    fn checksums_are_found_by_file_name() {
        let sums = "AA  dist/a.deb\r\nbb *b.tar.gz\n";
        assert_eq!(
            ["a.deb", "b.tar.gz", "c"].map(|name| listed_digest(sums, name)),
            [Some("aa".into()), Some("bb".into()), None]
        );
    }
}
