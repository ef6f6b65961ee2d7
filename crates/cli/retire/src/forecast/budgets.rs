//! What the disruption budgets allow in the rehearsal.

use super::{Rehearsal, name_of};
use api::disruption::budgets_of;
use objects::views::PodDisruptionBudget;
use objects::{Record, registry};
use state::View;

/// Whether a budget allows no eviction even when all its pods are healthy.
fn never_allows(budget: &Record) -> bool {
    let status = budget.view::<PodDisruptionBudget>().status();
    status.expected_pods() <= status.desired_healthy()
}

/// Why the eviction of a ready pod would wait for other pods that fit on no node. `n_extra` pods start before it stops.
pub(super) fn stuck_budget(pod: &Record, n_extra: i64, view: &View) -> Option<String> {
    let budget = budgets_of(pod, view).next()?;
    let pods = view.list(registry::POD, &pod.key.namespace, None);
    let waiting = pods.filter(|other| other.header.node_name.is_none() && other.header.deletion.is_none());
    let n_waiting = waiting.filter(|other| budgets_of(other, view).any(|own| own.key == budget.key)).count() as i64;
    let status = budget.view::<PodDisruptionBudget>().status();
    let n_possible = status.expected_pods().unwrap_or(0) - n_waiting + n_extra;
    (pod.header.ready && n_waiting > 0 && n_possible <= status.desired_healthy().unwrap_or(0)).then(|| {
        format!(
            "PodDisruptionBudget {} does not allow the eviction of pod {} while {n_waiting} of its pods fit on no node; \
             make room for those, or relax the budget",
            budget.key.name,
            name_of(&pod.key)
        )
    })
}

impl Rehearsal<'_> {
    /// Counts a pod as down until the host returns. Returns the budget that does not allow that.
    pub(super) fn charge_budgets(&mut self, pod: &Record) -> Option<String> {
        if !pod.header.ready {
            return None;
        }
        let mut exceeded = None;
        for budget in budgets_of(pod, self.before) {
            let n_down = self.n_down.entry(budget.key.clone()).or_default();
            *n_down += 1;
            if *n_down > budget.view::<PodDisruptionBudget>().status().disruptions_allowed().unwrap_or(0) {
                exceeded = Some(budget.key.name.to_string());
            }
        }
        exceeded
    }

    pub(super) fn check_eviction(&mut self, pod: &Record, view: &View) {
        let name = name_of(&pod.key);
        match Vec::from_iter(budgets_of(pod, self.before))[..] {
            _ if pod.header.phase.as_deref() != Some("Running") => {}
            [] => {}
            [budget] if !never_allows(budget) => self.forecast.blockers.extend(stuck_budget(pod, 0, view)),
            [budget] => {
                let budget = &budget.key.name;
                let why =
                    format!("PodDisruptionBudget {budget} never allows the eviction of pod {name}; relax the budget");
                self.forecast.blockers.insert(why);
            }
            _ => drop(
                self.forecast
                    .blockers
                    .insert(format!("pod {name} has more than one PodDisruptionBudget; keep only one")),
            ),
        }
    }
}
