//! The clock, random seeds, threads, limits and signals of this process.

use anyhow::Result;
use rustix::process::{Resource, Rlimit};

/// Seconds by which this process's clock is off: set by `balsa chaos`, on members of development clusters.
pub const CLOCK_SKEW: &str = "BALSA_DEV_CLOCK_SKEW_S";

fn clock_skew_ms() -> i64 {
    static SKEW: std::sync::OnceLock<i64> = std::sync::OnceLock::new();
    *SKEW.get_or_init(|| {
        let Ok(text) = std::env::var(CLOCK_SKEW) else { return 0 };
        match text.parse::<i64>() {
            Ok(seconds) => {
                tracing::warn!(seconds, "clock skew injected by {CLOCK_SKEW}");
                seconds.saturating_mul(1_000)
            }
            Err(error) => {
                tracing::error!(%error, text, "{CLOCK_SKEW} is not a number of seconds");
                0
            }
        }
    })
}

/// The process's clock: the one place that reads it.
pub fn now() -> objects::Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    objects::Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX)).plus_ms(clock_skew_ms())
}

/// A seed from the operating system.
pub fn seed() -> u64 {
    rand::random()
}

pub fn multi_thread(name: &str, n_threads: usize) -> anyhow::Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread().worker_threads(n_threads).thread_name(name).enable_all().build()?)
}

/// As many open files as the system lets this process have: shells and service managers begin with 1,024, which so many
/// watchers use up, and the storage finds none left.
pub fn allow_open_files() {
    let limit = rustix::process::getrlimit(Resource::Nofile);
    if let Err(error) = rustix::process::setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(%error, now = ?limit.current, "cannot raise the open file limit");
    }
}

pub async fn stop_signal() -> Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let (mut term, mut int) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    tokio::select! {
        _ = term.recv() => {}
        _ = int.recv() => {}
    }
    Ok(())
}
