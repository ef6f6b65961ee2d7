//! Bounds the work of matching regular expressions. A step is one state of a pattern at one byte, about 10 ns.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const UNLIMITED: u64 = u64::MAX;

/// The steps that are left.
#[derive(Debug)]
pub struct Steps(AtomicU64);

/// The result of work that ran out of steps. Patterns failed to match from then on, so it must not be acted on.
#[derive(Debug, PartialEq)]
pub struct Incomplete<T>(pub T);

impl Steps {
    /// Only for texts that no client chooses.
    pub fn unlimited() -> &'static Steps {
        static STEPS: Steps = Steps(AtomicU64::new(UNLIMITED));
        &STEPS
    }

    pub fn run<T>(n_steps_max: u64, work: impl FnOnce(&Steps) -> T) -> Result<T, Incomplete<T>> {
        let steps = Steps(AtomicU64::new(n_steps_max));
        let result = work(&steps);
        if steps.are_exhausted() { Err(Incomplete(result)) } else { Ok(result) }
    }

    pub fn are_exhausted(&self) -> bool {
        self.0.load(Relaxed) == 0
    }

    /// `None` if they are not enough. None are left afterward.
    pub(crate) fn spend(&self, n_steps: u64) -> Option<()> {
        let left = self.0.load(Relaxed);
        if left != UNLIMITED {
            self.0.store(left.saturating_sub(n_steps), Relaxed);
        }
        if self.are_exhausted() { None } else { Some(()) }
    }
}
