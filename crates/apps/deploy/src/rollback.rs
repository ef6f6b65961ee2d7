//! The plan that undoes a failed release. Pure.

use crate::baseline::{self, RollbackTarget};
use crate::hosts::{self, Ca};
use crate::kind::Kind;
use crate::object::{self, LiveState, name};
use crate::plan::{Mode, Plan, Step};
use crate::release::{History, ReleaseSpec};
use crate::render::DesiredState;
use inventory::pods;
use objects::Value;
use objects::views::Workload;
use std::collections::BTreeSet;

pub(crate) struct Rollback {
    pub(crate) plan: Plan,
    /// What runs afterward.
    pub(crate) baseline: RollbackTarget,
    /// The release that it returns to.
    number: u32,
    /// About the one-off services of the failed release.
    notes: Vec<String>,
}

/// A release that has failed.
pub(crate) struct Failure<'a> {
    pub(crate) wanted: &'a DesiredState,
    /// The project and its history at the start of the release.
    pub(crate) before: LiveState<'a>,
    pub(crate) history: &'a History,
    /// The project when the release failed.
    pub(crate) after: LiveState<'a>,
    /// The release to return to, and its number.
    pub(crate) to: &'a ReleaseSpec,
    pub(crate) number: u32,
}

impl Failure<'_> {
    /// `harmless` are the workloads that have left their volumes unchanged.
    pub(crate) fn target(&self, harmless: &BTreeSet<String>) -> RollbackTarget {
        RollbackTarget::of(Some(self.number), self.to, &self.wanted.contents, self.after, harmless)
    }

    /// The held workloads that can be shown to be harmless. Their version must not have run before this release, and all
    /// their data must be in claims.
    pub(crate) fn suspects(&self) -> Vec<&Value> {
        let is_first_run = |new: &Value| {
            self.before.workload(name(new)).is_none_or(|old| object::version(old) != object::version(new))
        };
        let has_only_claims = |new: &Value| pods::spec(new).is_some_and(|spec| pods::host_paths(spec).next().is_none());
        let held = self.target(&BTreeSet::new()).held;
        let held = held.iter().filter_map(|name| self.after.get(Kind::Deployment, name));
        held.filter(|new| is_first_run(new) && has_only_claims(new)).collect()
    }
}

impl Rollback {
    /// `now` is the project after the suspects were examined.
    pub(crate) fn of(failure: &Failure, harmless: &BTreeSet<String>, now: LiveState, ca: Ca) -> Rollback {
        let Failure { wanted: failed, before, history, to, number, .. } = *failure;
        let baseline = failure.target(harmless);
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
