//! Limits the jobs that run restic. A hook or a repository can be slow on purpose, so a namespace gets one slot.

use std::sync::LazyLock;
pub(super) use turns::Turn;
use turns::Turns;

const N_SLOTS: usize = 4;
const MEMORY_BYTES_MIN: i64 = 512 << 20;

static SLOTS: LazyLock<Turns> = LazyLock::new(|| Turns::new(N_SLOTS, 1));

/// The memory of one slot. All together get half of what pods may have.
pub(super) fn memory_bytes(memory_for_pods: i64) -> i64 {
    (memory_for_pods / (2 * N_SLOTS as i64)).max(MEMORY_BYTES_MIN)
}

pub(super) async fn take(namespace: &str) -> Turn {
    SLOTS.take(namespace).await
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
