//! Limits the jobs that run restic. A hook or a repository can be slow on purpose, so a namespace gets one slot.
//!
//! The node's slots bound the memory of the jobs. A job that has run for a while gives its slot to the next one as soon as
//! the node has the memory for both, so that slow jobs cannot hold all of them.

use crate::tasks::blocking;
use fairness::Turns;
use std::sync::LazyLock;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

const N_SLOTS: usize = 4;
const MEMORY_BYTES_MIN: i64 = 512 << 20;
const SLOT_MIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_secs(10);

static NAMESPACES: LazyLock<Turns> = LazyLock::new(|| Turns::new(usize::MAX, 1));
static SLOTS: LazyLock<Turns> = LazyLock::new(|| Turns::new(N_SLOTS, 1));

pub(super) struct Turn {
    _of_namespace: fairness::Turn,
    /// The task holds the node's slot.
    _of_node: AbortOnDropHandle<()>,
}

/// The memory of one slot. All together get half of what pods may have.
pub(super) fn memory_bytes(memory_for_pods: i64) -> i64 {
    (memory_for_pods / (2 * N_SLOTS as i64)).max(MEMORY_BYTES_MIN)
}

/// 0 if it is not known.
fn available_bytes() -> i64 {
    let text = blocking(|| std::fs::read_to_string("/proc/meminfo")).unwrap_or_default();
    let value = text.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.strip_suffix("kB"));
    value.and_then(|kib| kib.trim().parse::<i64>().ok()).map_or(0, |kib| kib << 10)
}

pub(super) async fn take(namespace: &str, job_bytes: i64) -> Turn {
    take_while(namespace, move || available_bytes() < 2 * job_bytes).await
}

async fn take_while(namespace: &str, lacks_memory: impl Fn() -> bool + Send + 'static) -> Turn {
    let (of_namespace, slot) = (NAMESPACES.take(namespace).await, SLOTS.take(namespace).await);
    let holding = async move {
        tokio::time::sleep(SLOT_MIN).await;
        while lacks_memory() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        drop(slot);
    };
    Turn { _of_namespace: of_namespace, _of_node: AbortOnDropHandle::new(tokio::spawn(holding)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn slow_jobs_delay_only_their_own_namespaces_while_the_node_has_memory() {
        let (is_short, mut slow) = (Arc::new(AtomicBool::new(true)), Vec::new());
        for number in 0..N_SLOTS {
            let is_short = is_short.clone();
            slow.push(take_while(&format!("slow-{number}"), move || is_short.load(Ordering::Relaxed)).await);
        }
        let starts = async |namespace: &str| timeout(2 * SLOT_MIN, take_while(namespace, || false)).await.is_ok();
        assert!(!starts("other").await);
        is_short.store(false, Ordering::Relaxed);
        assert!(starts("other").await && !starts("slow-0").await);
        slow.clear();
        assert!(starts("slow-0").await);
    }
}
