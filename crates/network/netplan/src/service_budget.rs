//! Bounds the rules that the Services of one namespace add to every worker. The costliest are left out first.

use crate::model::Name;
use compact_str::CompactString;
use std::collections::{BTreeMap, BTreeSet};

/// Map elements. That is twice the pods of the largest Kubernetes cluster.
pub(crate) const NAMESPACE_COST_MAX: usize = 300_000;

#[derive(Debug, Default)]
pub(crate) struct ServiceBudget(BTreeMap<CompactString, Account>);

#[derive(Debug, Default)]
struct Account {
    costs: BTreeMap<CompactString, usize>,
    total: usize,
    left_out: BTreeSet<CompactString>,
}

impl Account {
    fn excess(&self) -> BTreeSet<CompactString> {
        let (mut left_out, mut total) = (BTreeSet::new(), self.total);
        if total <= NAMESPACE_COST_MAX {
            return left_out;
        }
        let mut by_cost = Vec::from_iter(self.costs.iter().map(|(name, cost)| (*cost, name)));
        by_cost.sort_unstable();
        while total > NAMESPACE_COST_MAX
            && let Some((cost, name)) = by_cost.pop()
        {
            total -= cost;
            left_out.insert(name.clone());
        }
        left_out
    }
}

impl ServiceBudget {
    /// Records the costs of the changed Services, 0 for a removed one. Returns the Services that enter or leave the plan.
    pub(crate) fn update(&mut self, changed: &BTreeSet<Name>, cost_of: impl Fn(&Name) -> usize) -> Vec<Name> {
        for name in changed {
            let (account, cost) = (self.0.entry(name.0.clone()).or_default(), cost_of(name));
            let old =
                if cost == 0 { account.costs.remove(&name.1) } else { account.costs.insert(name.1.clone(), cost) };
            account.total = account.total + cost - old.unwrap_or(0);
        }
        let mut moved = Vec::new();
        for namespace in BTreeSet::from_iter(changed.iter().map(|name| &name.0)) {
            let Some(account) = self.0.get_mut(namespace) else { continue };
            let left_out = account.excess();
            moved
                .extend(left_out.symmetric_difference(&account.left_out).map(|name| (namespace.clone(), name.clone())));
            account.left_out = left_out;
            if account.costs.is_empty() {
                self.0.remove(namespace);
            }
        }
        moved
    }

    pub(crate) fn covers(&self, name: &Name) -> bool {
        self.0.get(&name.0).is_none_or(|account| !account.left_out.contains(&name.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_past_its_budget_loses_its_largest_services_until_it_shrinks() {
        let name = |namespace: &str, name: &str| Name::from((namespace.into(), name.into()));
        let all = BTreeSet::from(["a", "b", "c", "small"].map(|one| name("n", one)));
        let mut budget = ServiceBudget::default();
        assert_eq!(budget.update(&[name("other", "a")].into(), |_| 100_000), []);
        assert_eq!(budget.update(&all, |name| if name.1 == "small" { 1 } else { 100_000 }), [name("n", "c")]);
        assert!(!budget.covers(&name("n", "c")) && budget.covers(&name("n", "small")));
        assert_eq!(budget.update(&[name("n", "a")].into(), |_| 0), [name("n", "c")]);
        assert!(budget.covers(&name("n", "c")));
    }
}
