//! Limits what the routes of a namespace become on workers. Each listener gets a copy of a route's rules, and each
//! host name a copy of their matches.

use crate::Problem;
use netplan::gateway::{Match, Rule};
use objects::Record;
use objects::views::Route;
use std::collections::BTreeMap;

/// A namespace may use this much, and `BYTES_PER_STORED_BYTE` for each byte of its routes.
const FREE_BYTES: usize = 8 << 20;
const BYTES_PER_STORED_BYTE: usize = 16;
/// An entry of the proxy, without the texts of its match.
const ENTRY_BYTES: usize = 512;

/// The bytes that each namespace has left.
#[derive(Default)]
pub(crate) struct Budget(BTreeMap<String, usize>);

/// What a route costs on one listener.
pub(crate) struct Cost {
    per_listener: usize,
    per_host: usize,
}

/// The status must not count, because it reports whether the route fits.
fn spec_bytes(route: &Record) -> usize {
    route.view::<Route>().spec().encoded().len()
}

impl Cost {
    pub(crate) fn of(route: &Record, rules: &[Rule]) -> Cost {
        let entry = |one: &Match| {
            let pairs = one
                .headers
                .iter()
                .chain(&one.query)
                .map(|pair| ENTRY_BYTES / 4 + pair.name.len() + 2 * pair.value.len());
            ENTRY_BYTES + 3 * one.path.len() + pairs.sum::<usize>()
        };
        Cost { per_listener: spec_bytes(route), per_host: rules.iter().flat_map(|rule| &rule.matches).map(entry).sum() }
    }

    pub(crate) fn with_hosts(&self, n_hosts: usize) -> usize {
        self.per_listener + n_hosts * self.per_host
    }
}

impl Budget {
    fn left(&mut self, route: &Record) -> &mut usize {
        self.0.entry(route.key.namespace.to_string()).or_insert(FREE_BYTES)
    }

    /// Call this once for each route, before `spend`.
    pub(crate) fn add(&mut self, route: &Record) {
        *self.left(route) += BYTES_PER_STORED_BYTE * spec_bytes(route);
    }

    pub(crate) fn spend(&mut self, route: &Record, n_bytes: usize) -> Result<(), Problem> {
        let why = "the routes of this namespace have too many combinations of listeners, host names and matches; \
                   select listeners with sectionName, or use fewer host names";
        let left = self.left(route);
        *left = left.checked_sub(n_bytes).ok_or(("UnsupportedValue", why.into()))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::{Key, KindId, Revision, json};

    #[test]
    fn a_longer_status_does_not_change_the_budget() {
        let left = |message: &str| {
            let object = json!({"metadata": {"name": "r"}, "spec": {}, "status": message}).to_string();
            let route =
                Record::restore(Key::new(KindId(KindId::CUSTOM.start), "n", "r"), Revision(1), object.into()).unwrap();
            let mut budget = Budget::default();
            budget.add(&route);
            *budget.left(&route) - Cost::of(&route, &[]).with_hosts(1)
        };
        assert_eq!(left(""), left("too many combinations"));
    }
}
