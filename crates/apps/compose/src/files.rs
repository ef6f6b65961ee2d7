//! Reads the small files and directories of a project, which become Secrets.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// What fits into a Secret, with room for its keys.
const COPIED_BYTES_MAX: u64 = 900 << 10;
const COPIED_ENTRIES_MAX: usize = 200;

pub(crate) struct Copied {
    /// Relative to the mount.
    pub(crate) path: String,
    pub(crate) content: Vec<u8>,
    pub(crate) is_executable: bool,
}

pub(crate) fn copied(file: &Path, path: &str) -> Option<Copied> {
    let metadata = file.metadata().ok().filter(|metadata| metadata.is_file() && metadata.len() <= COPIED_BYTES_MAX)?;
    Some(Copied {
        path: path.into(),
        content: std::fs::read(file).ok()?,
        is_executable: metadata.permissions().mode() & 0o100 != 0,
    })
}

/// `None` for a directory that is missing, empty or too large for a Secret.
pub(crate) fn small_directory(root: &Path) -> Option<Vec<Copied>> {
    let (mut pending, mut files, mut n_entries, mut n_bytes) = (vec![root.to_path_buf()], Vec::new(), 0, 0);
    while let Some(directory) = pending.pop() {
        for entry in std::fs::read_dir(directory).ok()? {
            let path = entry.ok()?.path();
            n_entries += 1;
            if path.is_dir() {
                pending.push(path);
            } else if !path.ends_with(".gitkeep") {
                let file = copied(&path, path.strip_prefix(root).ok()?.to_str()?)?;
                n_bytes += file.content.len() as u64;
                files.push(file);
            }
            if n_entries > COPIED_ENTRIES_MAX || n_bytes > COPIED_BYTES_MAX {
                return None;
            }
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    (!files.is_empty()).then_some(files)
}

/// Docker creates a directory for a missing source, which is rarely meant for a name such as `site.conf`.
pub(crate) fn names_a_file(source: &str, target: &str) -> bool {
    let (source, target) = (Path::new(source), Path::new(target));
    source.file_name() == target.file_name() && source.extension().is_some_and(|end| end != "d")
}
