//! The plan that undoes a failed release. Pure.

use crate::baseline::{self, RollbackTarget};
use crate::hosts::{self, Ca};
use crate::object::{self, LiveState};
use crate::plan::{Mode, Plan, Step};
use crate::release::{History, ReleaseSpec};
use crate::render::DesiredState;
use objects::Value;
use objects::views::Workload;

pub(crate) struct Rollback {
    pub(crate) plan: Plan,
    /// What runs afterward.
    pub(crate) baseline: RollbackTarget,
    /// The release that it returns to.
    number: u32,
    /// About the one-off services of the failed release.
    notes: Vec<String>,
}

impl Rollback {
    /// `before` is the project at the start of the failed release.
    pub(crate) fn of(
        (number, to): (u32, &ReleaseSpec),
        failed: &DesiredState,
        (before, history): (LiveState, &History),
        now: LiveState,
        ca: Ca,
    ) -> Rollback {
        let baseline = RollbackTarget::of(Some(number), to, &failed.contents, now);
        // The annotations that a user has added since that release can restrict access.
        let hosts = [hosts::remembered(before, history), to.hosts.clone()].concat();
        let contents = ReleaseSpec { hosts, ..baseline.contents.clone() };
        let wanted = DesiredState { contents, untouched: failed.untouched.clone(), ..DesiredState::default() };
        let mut plan =
            Plan::of(&wanted, now, Mode::Restore { lasting_jobs: &baseline::restorable_jobs(to, before) }, ca);
        // A service that was already broken must not keep the rest of the project from returning.
        let was_broken = |workload: &Value| {
            before.counterpart(workload).is_some_and(|old| {
                let is_stopped = Workload::of(old).spec().replicas() == Some(0);
                object::is_workload(old)
                    && object::version(old) == object::version(workload)
                    && !is_stopped
                    && !baseline::works(old)
            })
        };
        for step in &mut plan.steps {
            if let Step::Wait(awaited, _) = step {
                awaited.retain(|one| !was_broken(&one.object));
            }
        }
        Rollback { plan, notes: baseline::migrations(&baseline.contents, now), baseline, number }
    }

    /// For the user, once the plan has run.
    pub(crate) fn report(&self, failed: u32) -> Vec<String> {
        let (number, held) = (self.number, self.baseline.held.join(", "));
        let result = if held.is_empty() {
            format!("Release {failed} was rolled back, and release {number} runs again.")
        } else {
            format!(
                "Release {failed} was rolled back to release {number}, apart from {held}, whose new version has already run on its \
                 volume and may have changed the data. Deploy a correction, or return that too with `balsa app rollback {number}`."
            )
        };
        [self.notes.clone(), vec![result]].concat()
    }
}
