//! What a master's consensus is started with: its timing, how much log it keeps, its seams to the world.

use crate::disk::Disk;
use crate::transport::Transport;
use crate::writer::Spawn;
use objects::Timestamp;
use std::sync::Arc;
use std::time::Duration;

/// How long replication waits, try by try, before it tries a peer again that is gone; as openraft's `Config` writes it,
/// which goes on up to a second unless it is told where to end. A peer that is back lacks more with every wait.
pub(crate) const BACKOFF: &str = "20ms 50ms 100ms 200ms ..200ms";

/// Entries between checkpoints, and entries kept behind one for followers that lag: so many, and no more than of so many
/// bytes. Some more are kept now and then, to be removed together (`trim.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoints {
    pub every: u64,
    /// Where `every` entries come within seconds, a checkpoint is put off, for no more than so many.
    pub every_max: u64,
    pub kept: u64,
    pub every_bytes: u64,
    pub kept_bytes: u64,
}

impl Default for Checkpoints {
    fn default() -> Checkpoints {
        // A checkpoint writes every object that changed since the last one: of 10,000 objects that are written in
        // turn, 60 % fewer bytes than one every 10,000 entries. A restart applies 25,000 in 0.3 s.
        // Of 2 KiB each they are 60 MB; of the largest there may be, 37 GB.
        Checkpoints { every: 25_000, every_max: 100_000, kept: 20_000, every_bytes: 128 << 20, kept_bytes: 64 << 20 }
    }
}

/// Election timing. `Lan` fits machines on one network with disks that sync within 50 ms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    #[default]
    Lan,
    Wan,
    SlowDisk,
}

impl Profile {
    /// Heartbeat, shortest and longest election timeout, in milliseconds.
    pub(crate) fn timing(self) -> (u64, u64, u64) {
        match self {
            Profile::Lan => (30, 90, 160),
            Profile::Wan => (150, 600, 1200),
            Profile::SlowDisk => (100, 300, 600),
        }
    }

    /// A follower that hears no leader stands for election after this long at the latest.
    pub fn election_timeout_max(self) -> Duration {
        Duration::from_millis(self.timing().2)
    }
}

pub struct Options {
    pub cluster_id: String,
    pub node_id: u64,
    pub name: String,
    pub profile: Profile,
    pub checkpoints: Checkpoints,
    /// Seeds elections and the proposer's incarnation.
    pub seed: u64,
    pub disk: Arc<dyn Disk>,
    pub transport: Arc<dyn Transport>,
    pub spawn_writer: Spawn,
    /// The highest feature level that this binary knows: `state::FEATURE_LEVEL`, but for tests.
    pub feature_level: u32,
    /// The one clock: milliseconds since the epoch.
    pub clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
}
