//! What the leader knows beyond the replicated state.

use metering::History;
use objects::Timestamp;
use parking_lot::RwLock;
use std::sync::Arc;

#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub now: Timestamp,
    /// A monotonic clock that starts when this master becomes leader.
    pub elapsed_ms: i64,
    pub masters: Vec<Master>,
    /// The leaders that this master has seen within `Facts::ELECTIONS_WINDOW_MS`.
    pub n_elections: usize,
    /// This master has started within that window, so it may have missed elections.
    pub has_started_recently: bool,
    /// `None` if the state has no scheduled backups beyond those on the masters' disks.
    pub state_backups: Option<StateBackups>,
    pub registry: Registry,
    /// Heartbeats wait for this lock, so rules hold it only to copy what they need.
    pub usage: Arc<RwLock<History>>,
}

/// A member of the Raft cluster, as this master sees it.
#[derive(Clone, Debug, Default)]
pub struct Master {
    pub name: String,
    /// Its IP address or host name.
    pub host: String,
    pub is_self: bool,
    pub is_voter: bool,
    pub is_reachable: bool,
    pub is_caught_up: bool,
    /// How far its clock is ahead of this master's.
    pub clock_offset_ms: i64,
}

#[derive(Clone, Debug, Default)]
pub struct StateBackups {
    pub failure: String,
    pub is_overdue: bool,
    /// Why old backups were not deleted.
    pub untidied: String,
}

/// The layers of the built-in image registry.
#[derive(Clone, Copy, Debug, Default)]
pub struct Registry {
    pub bytes: u64,
    pub bytes_max: u64,
    pub n_under_replicated: u64,
    pub n_missing: u64,
}

impl Facts {
    pub const ELECTIONS_WINDOW_MS: i64 = 10 * 60_000;
}
