//! The thread pools of a master. Slow work on one of them cannot delay the others.

use anyhow::Result;
use rustix::process::{getpriority_process, setpriority_process};
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::runtime::{Builder, Handle, Runtime};

/// The highest priority. At that of the API and the controllers, a Raft thread can wait longer than an election timeout
/// for a saturated CPU.
const RAFT_NICENESS: i32 = -20;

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
    /// The image registry.
    pub(crate) transfers: Handle,
}

/// Whatever comes to an idle thread from elsewhere wakes a second one, to look for more. On two processors that one has only
/// the first's, or another program's: a lone client's write took a tenth longer.
fn raft_threads() -> usize {
    if std::thread::available_parallelism().is_ok_and(|n| n.get() > 2) { 2 } else { 1 }
}

/// Only the worker threads get `RAFT_NICENESS`. Blocking work, such as a checkpoint, keeps the priority of the caller.
fn raft_runtime(n_workers: usize) -> Result<Runtime> {
    let (ordinary, n_started) = (getpriority_process(None)?, AtomicUsize::new(0));
    let set_priority = move || {
        // The workers start with the runtime, before any blocking thread.
        let is_worker = n_started.fetch_add(1, Ordering::Relaxed) < n_workers;
        // On Linux this affects only the calling thread. It fails without `CAP_SYS_NICE`, which `serve` has reported.
        let _ = setpriority_process(None, if is_worker { RAFT_NICENESS } else { ordinary });
    };
    let mut builder = Builder::new_multi_thread();
    Ok(builder.worker_threads(n_workers).thread_name("raft").on_thread_start(set_priority).enable_all().build()?)
}

/// Transfers can use all the CPU that they get, so they have the priority of an ordinary process.
fn transfer_runtime() -> Result<Runtime> {
    let set_priority = || _ = setpriority_process(None, 0);
    let mut builder = Builder::new_multi_thread();
    Ok(builder.worker_threads(2).thread_name("transfers").on_thread_start(set_priority).enable_all().build()?)
}

impl Threads {
    /// The caller shuts the runtimes down.
    pub(crate) fn start() -> Result<(Threads, [Runtime; 5])> {
        let raft = raft_runtime(raft_threads())?;
        let sessions = cli_support::multi_thread("sessions", raft_threads())?;
        let control = cli_support::multi_thread("control", 2)?;
        let reserved = cli_support::multi_thread("reserved", 1)?;
        let transfers = transfer_runtime()?;
        let threads = Threads {
            transfers: transfers.handle().clone(),
            reserved: reserved.handle().clone(),
            raft: raft.handle().clone(),
            sessions: sessions.handle().clone(),
            control: control.handle().clone(),
        };
        Ok((threads, [raft, sessions, control, reserved, transfers]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consensus_has_priority_over_checkpoints() {
        if !rustix::process::geteuid().is_root() {
            return testkit::skip("consensus_has_priority_over_checkpoints", "needs root");
        }
        let (runtime, niceness) = (raft_runtime(1).unwrap(), || getpriority_process(None).unwrap());
        let both = runtime.spawn(async move { (niceness(), tokio::task::spawn_blocking(niceness).await.unwrap()) });
        assert_eq!(runtime.block_on(both).unwrap(), (RAFT_NICENESS, niceness()));
    }
}
