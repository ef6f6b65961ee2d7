//! Adds up the work of the calling thread by stage.

use objects::passes::Pass;
use std::cell::RefCell;

#[derive(Clone, Copy, Debug)]
pub(super) enum Stage {
    Decoding,
    Admission,
    /// The status reports of workers.
    Intake,
    /// On all masters together.
    Apply,
    Wakes,
    Controllers,
    /// The models of all masters, and the leader's decisions.
    Scheduler,
    Binding,
    Assignment,
}

pub(super) const STAGES: [Stage; 9] = {
    use Stage::*;
    [Decoding, Admission, Intake, Apply, Wakes, Controllers, Scheduler, Binding, Assignment]
};

/// The names of the values in `Counts`.
pub(super) const COUNTS: [&str; 7] =
    ["trees", "skims", "encodings", "allocations", "reconciles", "entries", "log-bytes"];

pub(super) type Counts = [u64; COUNTS.len()];

#[derive(Default)]
struct Meter {
    stage: Option<Stage>,
    /// The running totals at the start of `stage`.
    start: Counts,
    by_stage: [Counts; STAGES.len()],
    n_reconciles: u64,
    n_entries: u64,
    log_bytes: u64,
}

thread_local! {
    static METER: RefCell<Meter> = RefCell::default();
}

impl Meter {
    /// Returns the previous stage.
    fn switch(&mut self, next: Option<Stage>) -> Option<Stage> {
        let [trees, skims, encodings] = [Pass::Tree, Pass::Skim, Pass::Encoding].map(Pass::total);
        let now =
            [trees, skims, encodings, crate::allocator::calls(), self.n_reconciles, self.n_entries, self.log_bytes];
        if let Some(stage) = self.stage {
            for (i, count) in self.by_stage[stage as usize].iter_mut().enumerate() {
                *count += now[i] - self.start[i];
            }
        }
        self.start = now;
        std::mem::replace(&mut self.stage, next)
    }
}

/// Counts `work` for a stage, or not at all. The enclosing stage does not include it.
pub(super) fn within<T>(stage: impl Into<Option<Stage>>, work: impl FnOnce() -> T) -> T {
    let outer = METER.with_borrow_mut(|meter| meter.switch(stage.into()));
    let result = work();
    METER.with_borrow_mut(|meter| meter.switch(outer));
    result
}

pub(super) fn count_reconcile() {
    METER.with_borrow_mut(|meter| meter.n_reconciles += 1);
}

pub(super) fn count_entry(n_bytes: usize) {
    METER.with_borrow_mut(|meter| {
        meter.n_entries += 1;
        meter.log_bytes += n_bytes as u64;
    });
}

/// The counts since the last call, in the order of `STAGES`.
pub(super) fn take() -> [Counts; STAGES.len()] {
    METER.take().by_stage
}
