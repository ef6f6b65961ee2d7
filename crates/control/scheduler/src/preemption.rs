//! Chooses the pods of lower priority that make room for a pod.
//!
//! Rules: kubernetes.io/docs/concepts/scheduling-eviction/pod-priority-preemption.

use crate::columns::Slot;
use crate::pass::Fit;
use crate::relations::Rules;
use crate::{Model, PodInfo, volumes};
use compact_str::CompactString;
use objects::selector::Selector;
use objects::views::PodDisruptionBudget;
use objects::{Key, Record};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Less is better: violated budgets, the highest priority among the victims, their number, and their priorities.
pub(crate) type Cost = (usize, i64, usize, i64);

#[derive(Debug, PartialEq)]
pub(crate) struct Budget {
    selector: Option<Selector>,
    allowed: i64,
}

impl Budget {
    pub(crate) fn of(record: &Record) -> Budget {
        let budget = record.view::<PodDisruptionBudget>();
        Budget {
            selector: Selector::from_object(&budget.spec().selector().tree()),
            allowed: budget.status().disruptions_allowed().unwrap_or(0),
        }
    }
}

impl Model {
    fn budgets_of(&self, pod: &PodInfo) -> impl Iterator<Item = (&Key, &Budget)> {
        let own = self
            .budgets
            .range(Key::new(objects::registry::POD_DISRUPTION_BUDGET, &pod.namespace, "")..)
            .take_while(|(key, _)| key.namespace == pod.namespace);
        own.filter(|(_, budget)| budget.selector.as_ref().is_some_and(|selector| selector.matches(&pod.labels)))
    }

    /// For each of the pods, whether its removal violates a budget after the ones before it have used theirs.
    fn violations(&self, pods: &[&Arc<PodInfo>]) -> Vec<bool> {
        let mut left: BTreeMap<&Key, i64> = BTreeMap::new();
        let mut violates = |pod: &PodInfo| {
            let budgets = self
                .budgets_of(pod)
                .map(|(key, budget)| *left.entry(key).and_modify(|left| *left -= 1).or_insert(budget.allowed - 1));
            budgets.min().is_some_and(|left| left < 0)
        };
        pods.iter().map(|pod| violates(pod)).collect()
    }

    /// The victims on a node. None of them could stay. Pods that are already leaving cost nothing.
    fn victims_on(&self, slot: Slot, pod: &PodInfo, rules: &Rules) -> Option<(Cost, Vec<Arc<PodInfo>>)> {
        let place = &self.columns.places[slot];
        let (node, is_lower) = (place.node.as_ref()?, |other: &&Arc<PodInfo>| other.priority < pod.priority);
        let (mut gone, mut candidates): (Vec<_>, Vec<_>) =
            place.pods.values().filter(is_lower).partition(|other| other.leaving);
        let fits = |gone: &[&Arc<PodInfo>]| {
            let has = |(name, asked): (&CompactString, &i64)| {
                let freed: i64 = gone.iter().filter_map(|other| other.requests.get(name)).sum();
                *asked <= 0 || *asked <= node.allocatable(name) - place.used.get(name).unwrap_or(&0) + freed
            };
            let staying = || place.pods.values().filter(|other| gone.iter().all(|one| one.key != other.key));
            pod.requests.iter().all(has)
                && pod
                    .host_ports
                    .iter()
                    .all(|wanted| !staying().flat_map(|other| &other.host_ports).any(|port| port.clashes(wanted)))
                && rules.allow_without(slot, gone)
        };
        // The pods that should stay come first: the protected, the important, the small, the old.
        candidates.sort_by_key(|other| (Reverse(other.priority), other.scored, other.created));
        let mut ordered: Vec<_> = self.violations(&candidates).into_iter().zip(candidates).collect();
        ordered.sort_by_key(|(violates, _)| !violates);
        let mut next = gone.len();
        let n_leaving = next;
        gone.extend(ordered.into_iter().map(|(_, other)| other));
        if gone.is_empty() || !fits(&gone) {
            return None;
        }
        while next < gone.len() {
            let spared = gone.remove(next);
            if !fits(&gone) {
                gone.insert(next, spared);
                next += 1;
            }
        }
        let victims = &gone[n_leaving..];
        let n_violations = self.violations(victims).into_iter().filter(|violates| *violates).count();
        let priorities = || victims.iter().map(|victim| victim.priority);
        Some((
            (n_violations, priorities().max().unwrap_or(i64::MIN), victims.len(), priorities().sum()),
            victims.iter().copied().cloned().collect(),
        ))
    }

    /// The node where preemption costs least, and the victims there. Among equal nodes, `nominated` is kept.
    pub(crate) fn cheapest_victims(
        &mut self,
        pod: &PodInfo,
        nominated: Option<&str>,
    ) -> Option<(Slot, Vec<Arc<PodInfo>>)> {
        if !pod.may_preempt || self.priorities.first_key_value().is_none_or(|(lowest, _)| *lowest >= pod.priority) {
            return None;
        }
        self.consider(pod, |model, terms, pass| {
            let (rules, needs, columns) =
                (Rules::of(model, pod, terms, pass), volumes::needs(model, pod), &model.columns);
            let (kept, mut best) = (nominated.and_then(|name| columns.slots.get(name)).copied(), None);
            pass.costs.resize(pass.fits.len(), None);
            for slot in (0..pass.fits.len()).filter(|slot| pass.fits[*slot] <= Fit::Ports) {
                let compute = || model.victims_on(slot, pod, &rules).map(|(cost, _)| cost);
                // With rules, the cost depends on other nodes too.
                let cost = if rules.is_empty() { *pass.costs[slot].get_or_insert_with(compute) } else { compute() };
                let Some(choice) = cost.map(|cost| (cost, Some(slot) != kept, columns.ranks[slot], slot)) else {
                    continue;
                };
                if best.is_none_or(|best| choice < best)
                    && columns.places[slot].node.as_ref().is_some_and(|node| needs.check(node).is_none())
                {
                    best = Some(choice);
                }
            }
            let (.., slot) = best?;
            Some((slot, model.victims_on(slot, pod, &rules)?.1))
        })
    }

    /// Counts a victim against its budgets until their statuses say so themselves.
    pub(crate) fn charge_budgets(&mut self, victim: &PodInfo) {
        let keys: Vec<Key> = self.budgets_of(victim).map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.budgets.entry(key).and_modify(|budget| budget.allowed -= 1);
            self.passes.drop_costs();
        }
    }
}
