//! The thread pools of a master. Slow work on one of them cannot delay the others.

use anyhow::Result;
use tokio::runtime::{Handle, Runtime};

/// The pools other than that of API requests, on which `serve` itself runs.
#[derive(Clone)]
pub(crate) struct Threads {
    /// Consensus.
    pub(crate) raft: Handle,
    /// The API listener, workers' heartbeats and the health endpoints.
    pub(crate) sessions: Handle,
    /// The controllers and the scheduler.
    pub(crate) control: Handle,
    /// The controllers of the reserved lane.
    pub(crate) reserved: Handle,
}

/// Whatever comes to an idle thread from elsewhere wakes a second one, to look for more. On two processors that one has only
/// the first's, or another program's: a lone client's write took a tenth longer.
fn raft_threads() -> usize {
    if std::thread::available_parallelism().is_ok_and(|n| n.get() > 2) { 2 } else { 1 }
}

impl Threads {
    /// The caller shuts the runtimes down.
    pub(crate) fn start() -> Result<(Threads, [Runtime; 4])> {
        let raft = cli_support::multi_thread("raft", raft_threads())?;
        let sessions = cli_support::multi_thread("sessions", raft_threads())?;
        let control = cli_support::multi_thread("control", 2)?;
        let reserved = cli_support::multi_thread("reserved", 1)?;
        let threads = Threads {
            reserved: reserved.handle().clone(),
            raft: raft.handle().clone(),
            sessions: sessions.handle().clone(),
            control: control.handle().clone(),
        };
        Ok((threads, [raft, sessions, control, reserved]))
    }
}
