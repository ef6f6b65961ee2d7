//! Shares a resource among tenants by what their work has cost (start-time fair queuing).
//!
//! Each tenant has a position on a virtual clock, which its costs advance. The tenant that is furthest behind goes next.
//! An idle tenant saves up nothing: it returns at the position of the tenant that was served last.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub struct Shares {
    positions: BTreeMap<String, Duration>,
    clock: Duration,
    /// At this number of positions, those behind the clock are removed.
    prune_at: usize,
}

impl Shares {
    pub fn position(&self, tenant: &str) -> Duration {
        self.positions.get(tenant).map_or(self.clock, |position| self.clock.max(*position))
    }

    /// Records that the tenant at this position, which is the furthest behind, is being served.
    pub fn advance(&mut self, position: Duration) {
        self.clock = self.clock.max(position);
    }

    pub fn charge(&mut self, tenant: &str, cost: Duration) {
        if let Some(position) = self.positions.get_mut(tenant) {
            *position = self.clock.max(*position) + cost;
            return;
        }
        if self.positions.len() >= self.prune_at {
            self.positions.retain(|_, position| *position > self.clock);
            self.prune_at = 2 * self.positions.len();
        }
        self.positions.insert(tenant.into(), self.clock + cost);
    }
}

/// A position, and a sequence number that makes tenants at the same position take turns.
type Ticket = (Duration, u64);

#[derive(Debug)]
struct Backlog<T> {
    items: VecDeque<T>,
    /// `None` while the tenant is paused.
    ticket: Option<Ticket>,
}

/// One first-in, first-out queue for each tenant.
#[derive(Debug)]
pub struct FairQueue<T> {
    shares: Shares,
    backlogs: BTreeMap<String, Backlog<T>>,
    order: BTreeMap<Ticket, String>,
    paused: BTreeSet<String>,
    n_tickets: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        let (backlogs, order, paused) = Default::default();
        FairQueue { shares: Shares::default(), backlogs, order, paused, n_tickets: 0 }
    }
}

impl<T> FairQueue<T> {
    pub fn push(&mut self, tenant: &str, item: T) {
        if let Some(backlog) = self.backlogs.get_mut(tenant) {
            return backlog.items.push_back(item);
        }
        self.backlogs.insert(tenant.into(), Backlog { items: [item].into(), ticket: None });
        self.reorder(tenant);
    }

    /// The oldest item of the tenant that is furthest behind. The caller charges its cost afterward.
    pub fn pop(&mut self) -> Option<T> {
        let ((position, _), tenant) = self.order.pop_first()?;
        self.shares.advance(position);
        let backlog = self.backlogs.get_mut(&tenant)?;
        let item = backlog.items.pop_front();
        if backlog.items.is_empty() {
            self.backlogs.remove(&tenant);
        } else {
            self.n_tickets += 1;
            backlog.ticket = Some((position, self.n_tickets));
            self.order.insert((position, self.n_tickets), tenant);
        }
        item
    }

    pub fn charge(&mut self, tenant: &str, cost: Duration) {
        self.shares.charge(tenant, cost);
        self.reorder(tenant);
    }

    /// `pop` returns no item of a paused tenant.
    pub fn set_paused(&mut self, tenant: &str, is_paused: bool) {
        let has_changed = if is_paused { self.paused.insert(tenant.into()) } else { self.paused.remove(tenant) };
        if has_changed {
            self.reorder(tenant);
        }
    }

    /// Whether `pop` would return an item.
    pub fn has_ready(&self) -> bool {
        !self.order.is_empty()
    }

    fn reorder(&mut self, tenant: &str) {
        let Some(backlog) = self.backlogs.get_mut(tenant) else { return };
        let name = backlog.ticket.take().and_then(|ticket| self.order.remove(&ticket));
        if !self.paused.contains(tenant) {
            self.n_tickets += 1;
            let ticket = (self.shares.position(tenant), self.n_tickets);
            backlog.ticket = Some(ticket);
            self.order.insert(ticket, name.unwrap_or_else(|| tenant.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is an item of the tenant with that name.
    fn push(queue: &mut FairQueue<char>, items: &str) {
        items.chars().for_each(|item| queue.push(&item.to_string(), item));
    }

    /// An item in upper case costs 3 ms, and any other 1 ms.
    fn serve(queue: &mut FairQueue<char>, n_max: usize) -> String {
        let next = || {
            let item = queue.pop()?;
            queue.charge(&item.to_string(), Duration::from_millis(if item.is_uppercase() { 3 } else { 1 }));
            Some(item)
        };
        std::iter::from_fn(next).take(n_max).collect()
    }

    #[test]
    fn tenants_get_equal_time_and_expensive_work_still_finishes() {
        let mut queue = FairQueue::default();
        push(&mut queue, "AAAAbbbbbb");
        assert_eq!(serve(&mut queue, 100), "AbbbAbbbAA");
    }

    #[test]
    fn a_new_tenant_goes_next_and_has_saved_up_nothing() {
        let mut queue = FairQueue::default();
        push(&mut queue, &"a".repeat(100));
        serve(&mut queue, 50);
        push(&mut queue, "bbb");
        assert_eq!(serve(&mut queue, 6), "bababa");
    }

    #[test]
    fn a_cost_is_remembered_while_the_tenant_has_no_items() {
        let mut queue = FairQueue::default();
        push(&mut queue, "A");
        serve(&mut queue, 1);
        push(&mut queue, "Abbbb");
        assert_eq!(serve(&mut queue, 5), "bbbAb");
    }

    #[test]
    fn a_paused_tenant_waits() {
        let mut queue = FairQueue::default();
        queue.set_paused("a", true);
        push(&mut queue, "aab");
        assert_eq!((serve(&mut queue, 9), queue.has_ready()), ("b".into(), false));
        queue.set_paused("a", false);
        assert_eq!(serve(&mut queue, 9), "aa");
    }
}
