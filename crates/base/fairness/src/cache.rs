//! A bounded map in which a tenant can displace only a larger one.

use std::collections::BTreeMap;

#[derive(Debug)]
pub struct Cache<K, V> {
    by_tenant: BTreeMap<String, Part<K, V>>,
    weight: usize,
    weight_max: usize,
}

#[derive(Debug)]
struct Part<K, V> {
    values: BTreeMap<K, V>,
    weight: usize,
}

impl<K: Ord, V> Cache<K, V> {
    pub fn new(weight_max: usize) -> Cache<K, V> {
        Cache { by_tenant: BTreeMap::new(), weight: 0, weight_max }
    }

    pub fn get(&self, tenant: &str, key: &K) -> Option<&V> {
        self.by_tenant.get(tenant)?.values.get(key)
    }

    /// The value of a key. Before a new one is added to a full cache, the largest tenants lose all their values.
    pub fn get_or_insert(&mut self, tenant: &str, key: K, weight: usize, value: V) -> &mut V {
        let added = if self.get(tenant, &key).is_some() { 0 } else { weight };
        while self.weight + added > self.weight_max && added > 0 {
            let largest = self.by_tenant.iter().max_by_key(|(_, part)| part.weight).map(|(name, _)| name.clone());
            let Some(part) = largest.and_then(|name| self.by_tenant.remove(&name)) else { break };
            self.weight -= part.weight;
        }
        let part = self.by_tenant.entry(tenant.into()).or_insert(Part { values: BTreeMap::new(), weight: 0 });
        part.weight += added;
        self.weight += added;
        part.values.entry(key).or_insert(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_displaces_only_its_own_values() {
        let mut cache = Cache::new(10);
        cache.get_or_insert("quiet", 0, 2, "kept");
        for key in 0..100 {
            cache.get_or_insert("flood", key, 1, "");
            assert!(cache.weight <= 10);
        }
        assert_eq!(*cache.get_or_insert("quiet", 0, 2, "new"), "kept");
        assert!(cache.get("flood", &0).is_none() && cache.get("flood", &99).is_some());
    }
}
