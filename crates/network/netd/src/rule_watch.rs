//! Notices when another program changes nftables, so that the worker's rules return at once.
//!
//! It polls the kernel's count of transactions. A subscription would make the kernel send a message for each element
//! that the worker itself loads.

use crate::nft_netlink::Reader;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

const POLL: Duration = Duration::from_millis(200);
/// A program such as fail2ban can make transactions all the time. Inspections that find nothing take at most this share.
const IDLE_FACTOR: u32 = 10;
/// The pause while a program keeps removing the rules.
const REPAIRS: stdx::Backoff = stdx::Backoff::new(50, 5_000);
/// After this time without a repair, the pause is short again.
const QUIET: Duration = Duration::from_secs(2);

pub struct RuleWatch {
    generation: watch::Receiver<u32>,
    /// The last generation that needs no inspection.
    known: Arc<AtomicU32>,
    not_before: Instant,
    n_repairs: u32,
}

fn poll(sender: &watch::Sender<u32>, known: &Weak<AtomicU32>) {
    let mut reader = Reader::default();
    while let Some(known) = known.upgrade() {
        if let Ok(generation) = reader.generation() {
            // Only a change that may be foreign wakes the worker.
            sender.send_if_modified(|last| {
                *last = generation;
                is_after(generation, known.load(Ordering::Relaxed))
            });
        }
        std::thread::sleep(POLL);
    }
}

/// The count wraps around.
fn is_after(generation: u32, known: u32) -> bool {
    generation.wrapping_sub(known).cast_signed() > 0
}

impl RuleWatch {
    pub(crate) fn start() -> RuleWatch {
        let ((sender, generation), known) = (watch::channel(0), Arc::<AtomicU32>::default());
        let weak = Arc::downgrade(&known);
        if let Err(error) = std::thread::Builder::new().name("rule-watch".into()).spawn(move || poll(&sender, &weak)) {
            tracing::warn!(%error, "cannot watch nftables; flushed rules return within 10 s");
        }
        RuleWatch { generation, known, not_before: Instant::now(), n_repairs: 0 }
    }

    pub(crate) fn count_own_transaction(&self) {
        self.known.fetch_add(1, Ordering::Relaxed);
    }

    /// Call this before the rules are read.
    pub(crate) fn begin_inspection(&self) -> Instant {
        self.known.store(*self.generation.borrow(), Ordering::Relaxed);
        Instant::now()
    }

    pub(crate) fn end_inspection(&mut self, began: Instant, needs_repair: bool) {
        if began > self.not_before + QUIET {
            self.n_repairs = 0;
        }
        self.n_repairs += u32::from(needs_repair);
        let pause = match needs_repair {
            true => Duration::from_millis(REPAIRS.delay_ms(self.n_repairs)),
            false => began.elapsed() * IDLE_FACTOR,
        };
        self.not_before = Instant::now() + pause;
    }

    /// Returns when the rules are due for an inspection.
    pub(crate) fn disturbed(&self) -> impl Future<Output = ()> + use<> {
        let (mut generation, known, not_before) = (self.generation.clone(), self.known.clone(), self.not_before);
        async move {
            tokio::time::sleep_until(not_before).await;
            if generation.wait_for(|now| is_after(*now, known.load(Ordering::Relaxed))).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_transactions_of_other_programs_need_an_inspection() {
        let (kernel, generation) = watch::channel(u32::MAX);
        let mut watch = RuleWatch { generation, known: Arc::default(), not_before: Instant::now(), n_repairs: 0 };
        let is_due = async |watch: &RuleWatch| tokio::time::timeout(QUIET, watch.disturbed()).await.is_ok();
        let began = watch.begin_inspection();
        watch.end_inspection(began, false);
        watch.count_own_transaction();
        assert!(!is_due(&watch).await, "before the next poll");
        kernel.send_replace(0);
        assert!(!is_due(&watch).await);
        kernel.send_replace(1);
        assert!(is_due(&watch).await);
    }
}
