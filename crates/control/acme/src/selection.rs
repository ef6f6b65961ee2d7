//! Chooses the orders to start, so that one namespace cannot delay the certificates of another.

use std::collections::BTreeMap;

/// The orders in progress. A namespace's further orders start only while less than half of these run.
const RUNNING_MAX: usize = 64;
const RUNNING_PER_NAMESPACE_MAX: usize = 8;
/// Each unfinished order has a Secret in `kube-system`. Renewals do not count.
pub(crate) const UNFINISHED_PER_NAMESPACE_MAX: usize = 64;

/// A certificate that an object asks for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Candidate<'a> {
    pub(crate) namespace: &'a str,
    /// Its Secret exists.
    pub(crate) is_renewal: bool,
    /// An order for it is stored.
    pub(crate) is_unfinished: bool,
    pub(crate) is_running: bool,
    pub(crate) is_due: bool,
}

/// Positions among the candidates.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    pub(crate) started: Vec<usize>,
    /// The namespace has no room for another order or Secret.
    pub(crate) deferred: Vec<usize>,
}

/// `room` returns the number of Secrets that a namespace's quota still allows.
pub(crate) fn select(candidates: &[Candidate], room: impl Fn(&str) -> usize) -> Selection {
    let mut by_namespace = BTreeMap::<&str, Vec<(usize, &Candidate)>>::new();
    for (position, candidate) in candidates.iter().enumerate() {
        by_namespace.entry(candidate.namespace).or_default().push((position, candidate));
    }
    // Each with the number of its namespace's orders that would run before it.
    let (mut selection, mut ranked) = (Selection::default(), Vec::new());
    for (namespace, mut own) in by_namespace {
        let mut rank = own.iter().filter(|(_, one)| one.is_running).count();
        let n_new = own.iter().filter(|(_, one)| !one.is_renewal && (one.is_unfinished || one.is_running)).count();
        own.retain(|(_, one)| one.is_due && !one.is_running);
        own.sort_by_key(|(_, one)| !one.is_renewal);
        let mut n_left =
            if own.is_empty() { 0 } else { room(namespace).min(UNFINISHED_PER_NAMESPACE_MAX).saturating_sub(n_new) };
        for (position, candidate) in own {
            if !candidate.is_renewal && !candidate.is_unfinished {
                if n_left == 0 {
                    selection.deferred.push(position);
                    continue;
                }
                n_left -= 1;
            }
            ranked.push((rank, position));
            rank += 1;
        }
    }
    ranked.sort_unstable();
    let n_running = candidates.iter().filter(|one| one.is_running).count();
    for (rank, position) in ranked {
        let total_max = if rank == 0 { RUNNING_MAX } else { RUNNING_MAX / 2 };
        if rank < RUNNING_PER_NAMESPACE_MAX && n_running + selection.started.len() < total_max {
            selection.started.push(position);
        }
    }
    selection
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(namespace: &str) -> Candidate<'_> {
        Candidate { namespace, is_due: true, ..Candidate::default() }
    }

    #[test]
    fn a_namespace_starts_its_first_order_while_others_have_many() {
        let mut candidates = Vec::from_iter(["a", "b", "c", "d", "e"].into_iter().flat_map(|name| [due(name); 50]));
        let started = select(&candidates, |_| usize::MAX).started;
        assert_eq!(started.len(), RUNNING_MAX / 2);
        started.into_iter().for_each(|position| candidates[position].is_running = true);
        candidates.push(due("other"));
        assert_eq!(select(&candidates, |_| usize::MAX).started, [250]);
    }

    #[test]
    fn the_quota_and_failed_orders_defer_new_certificates_but_no_renewal() {
        let selection = select(&[due("a"); 5], |_| 2);
        assert_eq!((selection.started, selection.deferred), (vec![0, 1], vec![2, 3, 4]));
        let mut candidates =
            vec![Candidate { is_unfinished: true, is_due: false, ..due("a") }; UNFINISHED_PER_NAMESPACE_MAX];
        candidates.extend([due("a"), Candidate { is_renewal: true, ..due("a") }]);
        let selection = select(&candidates, |_| usize::MAX);
        assert_eq!((selection.started, selection.deferred), (vec![65], vec![64]));
    }
}
