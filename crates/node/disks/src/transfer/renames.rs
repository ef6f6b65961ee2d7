//! Repeats on the target the renames of large files, which rsync would send again. PostgreSQL renames much of its log
//! when it stops.
//!
//! The file is then compared as any other that has changed, so a wrong or a failed rename only costs time.

use super::changes::Scan;
use anyhow::Result;
use rustix::fs::{CWD, RenameFlags};
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::io::{self, BufRead, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const PATH_BYTES_MAX: u64 = 4096;

/// The old and the new path of each file.
pub(super) fn between(before: &Scan, after: &Scan) -> Vec<[PathBuf; 2]> {
    let kept: HashSet<_> = after.large.iter().map(|file| (file.id, file.inode)).collect();
    let left = before.large.iter().filter(|file| !kept.contains(&(file.id, file.inode)));
    let mut left: HashMap<_, _> = left.map(|file| (file.inode, &file.path)).collect();
    after.large.iter().filter_map(|file| Some([left.remove(&file.inode)?.clone(), file.path.clone()])).collect()
}

pub(super) fn write(renames: &[[PathBuf; 2]], output: &mut impl Write) -> io::Result<()> {
    renames.iter().flatten().try_for_each(|path| output.write_all(&[path.as_os_str().as_bytes(), &[0]].concat()))
}

fn read_path(input: &mut impl BufRead) -> Result<PathBuf> {
    let mut bytes = Vec::new();
    input.take(PATH_BYTES_MAX).read_until(0, &mut bytes)?;
    anyhow::ensure!(bytes.pop() == Some(0), "the other worker has sent an incomplete path");
    Ok(Path::new(OsStr::from_bytes(&bytes)).into())
}

/// The helper's root limits where these paths can lead.
pub(super) fn repeat(mut input: impl BufRead) -> Result<()> {
    while !input.fill_buf()?.is_empty() {
        let old = read_path(&mut input)?;
        let new = read_path(&mut input)?;
        if old.symlink_metadata().is_ok_and(|meta| meta.is_file()) {
            let _ = rustix::fs::renameat_with(CWD, &old, CWD, &new, RenameFlags::NOREPLACE);
        }
    }
    Ok(())
}
