//! Limits the jobs that run restic. A hook or a repository can be slow on purpose, so a namespace gets one slot.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore, SemaphorePermit};

const N_SLOTS: usize = 4;
const MEMORY_BYTES_MIN: i64 = 512 << 20;

static SLOTS: Semaphore = Semaphore::const_new(N_SLOTS);
static NAMESPACES: Mutex<BTreeMap<String, Weak<Semaphore>>> = Mutex::new(BTreeMap::new());

pub(super) struct Turn {
    _slot: SemaphorePermit<'static>,
    _namespace: OwnedSemaphorePermit,
}

/// The memory of one slot. All together get half of what pods may have.
pub(super) fn memory_bytes(memory_for_pods: i64) -> i64 {
    (memory_for_pods / (2 * N_SLOTS as i64)).max(MEMORY_BYTES_MIN)
}

fn of_namespace(namespace: &str) -> Arc<Semaphore> {
    let mut turns = NAMESPACES.lock();
    turns.retain(|_, turn| turn.strong_count() > 0);
    let turn = turns.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(Semaphore::new(1)));
    turns.insert(namespace.into(), Arc::downgrade(&turn));
    turn
}

/// A namespace has one place in the queue for the slots, so namespaces take turns.
pub(super) async fn take(namespace: &str) -> Result<Turn, AcquireError> {
    let namespace = of_namespace(namespace).acquire_owned().await?;
    Ok(Turn { _slot: SLOTS.acquire().await?, _namespace: namespace })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_namespace_waits_only_for_itself() {
        let held = take("slow").now_or_never().unwrap();
        assert!(take("slow").now_or_never().is_none() && take("other").now_or_never().is_some());
        drop(held);
        assert!(take("slow").now_or_never().is_some());
    }
}
