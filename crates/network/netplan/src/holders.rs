//! The namespaces that serve each host name on a worker.
//!
//! The masters send a host's routes only for the namespaces that may use it. Wildcards, rules without a host and default
//! backends of other namespaces must not receive its remaining requests.

use compact_str::CompactString;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Holding {
    namespaces: BTreeSet<CompactString>,
    /// A Gateway's wildcard covers any number of labels, and an Ingress's covers one.
    is_deep: bool,
}

/// By host name. A wildcard has the key `.SUFFIX`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Holders(BTreeMap<String, Holding>);

/// The namespaces whose routes can receive the requests for one host. `None`: all.
#[derive(Clone, Copy)]
pub(crate) struct Allowed<'a>(Option<&'a BTreeSet<CompactString>>);

impl Allowed<'_> {
    pub(crate) const ALL: Allowed<'static> = Allowed(None);

    pub(crate) fn has(self, namespace: &str) -> bool {
        self.0.is_none_or(|namespaces| namespaces.contains(namespace))
    }
}

/// The name itself, and then the keys of the wildcards that can cover it, longest first.
pub(crate) fn keys(host: &str) -> impl Iterator<Item = &str> {
    std::iter::once(host).chain(host.match_indices('.').map(|(at, _)| &host[at..]))
}

impl Holders {
    pub(crate) fn add(&mut self, host: &str, namespace: &str, is_deep: bool) {
        if !host.is_empty() {
            let holding = self.0.entry(host.trim_start_matches('*').into()).or_default();
            holding.namespaces.insert(namespace.into());
            holding.is_deep |= is_deep;
        }
    }

    /// `part` returns the holders among which a key is.
    pub(crate) fn of<'a>(host: &str, part: impl Fn(&str) -> Option<&'a Holders>) -> Allowed<'a> {
        let holding = keys(host)
            .enumerate()
            .find_map(|(depth, key)| part(key)?.0.get(key).filter(|holding| depth <= 1 || holding.is_deep));
        Allowed(holding.map(|holding| &holding.namespaces))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_name_decides_who_may_serve_a_host() {
        let mut holders = Holders::default();
        holders.add("www.a.test", "exact", false);
        holders.add("*.a.test", "shallow", false);
        holders.add("*.test", "deep", true);
        let allowed = |host| {
            Vec::from_iter(
                ["exact", "shallow", "deep"].into_iter().filter(|one| Holders::of(host, |_| Some(&holders)).has(one)),
            )
        };
        assert_eq!(
            [allowed("www.a.test"), allowed("x.a.test"), allowed("x.y.a.test")],
            [["exact"], ["shallow"], ["deep"]]
        );
        assert_eq!(allowed("elsewhere.example").len(), 3);
    }
}
