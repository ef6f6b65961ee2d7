//! The space in file systems, measured so that a dead NFS server costs one thread and one delay.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

const MEASURE_MAX: Duration = Duration::from_secs(1);

/// Paths whose measurement timed out and has not returned since.
static HUNG: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Space {
    pub(super) capacity: u64,
    pub(super) available: u64,
    pub(super) used: u64,
    pub(super) inodes: u64,
    pub(super) inodes_free: u64,
}

impl Space {
    pub(super) fn inodes_used(self) -> u64 {
        self.inodes.saturating_sub(self.inodes_free)
    }
}

fn read(path: &Path) -> Option<Space> {
    let stat = nix::sys::statvfs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
    Some(Space {
        capacity: bytes(stat.blocks()),
        available: bytes(stat.blocks_available()),
        used: bytes(stat.blocks().saturating_sub(stat.blocks_free())),
        inodes: stat.files(),
        inodes_free: stat.files_free(),
    })
}

/// What a volume's driver has reported.
pub(super) fn reported(stats: &plugins::api::csi::StatsResponse) -> Option<Space> {
    use plugins::api::csi::stats_response::Unit;
    let of = |unit: Unit| stats.usage.iter().find(|usage| usage.unit() == unit).copied();
    let (bytes, inodes) = (of(Unit::Bytes)?, of(Unit::Inodes).unwrap_or_default());
    let [capacity, available, used, inodes, inodes_free] =
        [bytes.total, bytes.available, bytes.used, inodes.total, inodes.available].map(|n| n.try_into().unwrap_or(0));
    Some(Space { capacity, available, used, inodes, inodes_free })
}

/// `None` if the path does not exist, or its file system does not respond.
pub(super) fn measure(path: &Path) -> Option<Space> {
    if HUNG.lock().contains(path) {
        return None;
    }
    let (sender, result) = mpsc::channel();
    let own = path.to_path_buf();
    let measuring = move || {
        let space = read(&own);
        let mut hung = HUNG.lock();
        hung.remove(&own);
        sender.send(space).ok();
    };
    std::thread::Builder::new().spawn(measuring).ok()?;
    if let Ok(space) = result.recv_timeout(MEASURE_MAX) {
        return space;
    }
    let mut hung = HUNG.lock();
    let late = result.try_recv();
    if late.is_err() {
        hung.insert(path.into());
    }
    late.ok().flatten()
}
