//! A pool in which a tenant's limit falls as the pool fills, so that a few tenants cannot take every slot.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

pub struct Slots<K: Ord>(Arc<Mutex<State<K>>>);

struct State<K> {
    n_free: usize,
    ratio: usize,
    held: BTreeMap<K, usize>,
}

/// Dropping it frees the slot.
pub struct Slot<K: Ord> {
    state: Arc<Mutex<State<K>>>,
    tenant: K,
}

impl<K: Ord + Clone> Slots<K> {
    /// A tenant can hold `ratio` times as many slots as are free: alone, half of them with 1, and four fifths with 4.
    pub fn new(total_max: usize, ratio: usize) -> Slots<K> {
        Slots(Arc::new(Mutex::new(State { n_free: total_max, ratio, held: BTreeMap::new() })))
    }

    /// `None` if the tenant has its share.
    pub fn try_take(&self, tenant: K) -> Option<Slot<K>> {
        let mut state = self.0.lock();
        if state.held.get(&tenant).copied().unwrap_or(0) >= state.ratio * state.n_free {
            return None;
        }
        state.n_free -= 1;
        *state.held.entry(tenant.clone()).or_default() += 1;
        Some(Slot { state: self.0.clone(), tenant })
    }

    pub fn is_unused(&self) -> bool {
        self.0.lock().held.is_empty()
    }
}

impl<K: Ord> Clone for Slots<K> {
    fn clone(&self) -> Slots<K> {
        Slots(self.0.clone())
    }
}

impl<K: Ord> Slot<K> {
    pub fn tenant(&self) -> &K {
        &self.tenant
    }
}

impl<K: Ord> Drop for Slot<K> {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.n_free += 1;
        match state.held.get_mut(&self.tenant) {
            Some(n_held @ 2..) => *n_held -= 1,
            _ => drop(state.held.remove(&self.tenant)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_tenants_leave_slots_for_the_next() {
        let slots = Slots::new(80, 1);
        let take_all = |tenant: u8| Vec::from_iter(std::iter::from_fn(|| slots.try_take(tenant)));
        let held = [1, 2, 3].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [40, 20, 10]);
        assert!(slots.try_take(4).is_some() && !slots.is_unused());
        drop(held);
        assert!(slots.is_unused());
    }
}
