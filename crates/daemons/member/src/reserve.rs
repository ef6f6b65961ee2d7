//! Keeps a little space in a worker's data directory for the start on a full disk. containerd needs it to start, and
//! only a running worker can delete the volumes, logs and images that fill the disk.

use crate::files::DataDir;
use nix::fcntl::{FallocateFlags, fallocate};

const FILE: &str = "reserve";
const BYTES: u64 = 16 << 20;

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Release,
    Keep,
    Take,
}

fn step(free_bytes: u64, is_held: bool) -> Step {
    match (is_held, free_bytes / BYTES) {
        (true, 0) => Step::Release,
        (false, 4..) => Step::Take,
        _ => Step::Keep,
    }
}

pub(crate) fn adjust(dir: &DataDir) {
    let (path, Ok(disk)) = (dir.path(FILE), nix::sys::statvfs::statvfs(&dir.0)) else { return };
    let done = match step(disk.blocks_free() * disk.fragment_size(), path.exists()) {
        Step::Keep => Ok(()),
        Step::Release => {
            tracing::warn!("the disk is full; releasing the reserved space");
            dir.remove(FILE)
        }
        Step::Take => std::fs::File::create(&path)
            .and_then(|file| Ok(fallocate(file, FallocateFlags::empty(), 0, BYTES as i64)?))
            .map_err(Into::into),
    };
    if let Err(error) = done {
        tracing::debug!(error = %format!("{error:#}"), "cannot adjust the reserved space");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_released_on_a_full_disk_and_taken_only_from_plenty() {
        let cases = [(0, true), (BYTES, true), (0, false), (3 * BYTES, false), (4 * BYTES, false)];
        assert_eq!(
            cases.map(|(free, is_held)| step(free, is_held)),
            [Step::Release, Step::Keep, Step::Keep, Step::Keep, Step::Take]
        );
    }
}
