//! Chooses what to remove from a store that tenants share, so that one tenant cannot push out the items of another.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};

/// The positions of the items to remove until the rest weighs at most `weight_max`. Each is the oldest item of the
/// tenant that then weighs most. `items` are a tenant and a weight each, oldest first.
pub fn of_largest<'a>(items: impl Iterator<Item = (&'a str, u64)>, weight_max: u64) -> Vec<usize> {
    let mut by_tenant: BTreeMap<&str, VecDeque<(usize, u64)>> = BTreeMap::new();
    for (position, (tenant, weight)) in items.enumerate() {
        by_tenant.entry(tenant).or_default().push_back((position, weight));
    }
    let weigh = |own: VecDeque<(usize, u64)>| (own.iter().map(|(_, weight)| weight).sum::<u64>(), own);
    let mut largest = BinaryHeap::from_iter(by_tenant.into_values().map(weigh));
    let mut total: u64 = largest.iter().map(|(weight, _)| weight).sum();
    let mut removed = Vec::new();
    while total > weight_max
        && let Some((own_weight, mut own)) = largest.pop()
    {
        if let Some((position, weight)) = own.pop_front() {
            total -= weight;
            removed.push(position);
            largest.push((own_weight - weight, own));
        }
    }
    removed
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_oldest_item_stays_if_its_tenant_is_small() {
        let items = [("quiet", 2), ("busy", 1), ("busy", 1), ("busy", 1), ("busy", 3)];
        assert_eq!(super::of_largest(items.into_iter(), 6), [1, 2]);
        assert_eq!(super::of_largest(items.into_iter(), 8), [0; 0]);
    }
}
