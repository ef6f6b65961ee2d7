//! The invariant `leaks`: after a run, a host has nothing that its remaining pods do not explain.

use std::collections::{BTreeMap, BTreeSet};

/// So many items of a kind are named in a finding.
const NAMED_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Processes,
    OpenFiles,
    Mounts,
    Cgroups,
    Links,
    Addresses,
    Rules,
    Files,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Processes => "processes",
            Kind::OpenFiles => "open files",
            Kind::Mounts => "mounts",
            Kind::Cgroups => "cgroups",
            Kind::Links => "links",
            Kind::Addresses => "addresses",
            Kind::Rules => "addresses in rules",
            Kind::Files => "files",
        }
    }

    /// How many more items are allowed with these additional containers. `None` if every item names its owner.
    fn allowance(self, containers: usize) -> Option<usize> {
        match self {
            Kind::Processes | Kind::Links => Some(containers),
            // Sessions, watches and pooled connections move between hosts.
            Kind::OpenFiles => Some(32 + 8 * containers),
            Kind::Mounts => Some(3 * containers),
            Kind::Cgroups | Kind::Addresses | Kind::Rules | Kind::Files => None,
        }
    }
}

/// What one host has at one moment.
#[derive(Clone, Debug, Default)]
pub struct Census {
    pub items: BTreeMap<Kind, Vec<String>>,
    /// The UIDs, names and addresses of the objects that exist. Each explains the items that contain it.
    pub owners: BTreeSet<String>,
    /// Of the host's pods, with one sandbox each.
    pub containers: usize,
}

/// `10.0.0.1` is not in `10.0.0.12`, but a UID is in `pod` and that UID.
fn contains(item: &str, owner: &str) -> bool {
    let is_address = owner.parse::<std::net::IpAddr>().is_ok();
    let is_part = |c: char| c.is_ascii_hexdigit() || c == '.' || c == ':';
    item.match_indices(owner)
        .any(|(at, _)| !is_address || !(item[..at].ends_with(is_part) || item[at + owner.len()..].starts_with(is_part)))
}

impl Census {
    fn unexplained(&self, kind: Kind) -> Vec<&str> {
        let is_explained = |item: &str| self.owners.iter().any(|owner| !owner.is_empty() && contains(item, owner));
        self.items.get(&kind).into_iter().flatten().map(String::as_str).filter(|item| !is_explained(item)).collect()
    }
}

/// One sentence for each kind of which a host has too much.
pub fn find(host: &str, before: &Census, after: &Census) -> Vec<String> {
    let finding = |kind: &Kind| {
        let (earlier, mut new) = (before.unexplained(*kind), after.unexplained(*kind));
        let growth = new.len().saturating_sub(earlier.len());
        for item in earlier {
            if let Some(i) = new.iter().position(|other| *other == item) {
                new.remove(i);
            }
        }
        let excess = match kind.allowance(after.containers.saturating_sub(before.containers)) {
            Some(allowance) => growth.saturating_sub(allowance),
            None => new.len(),
        };
        let mut counts = BTreeMap::<&str, usize>::new();
        new.into_iter().for_each(|item| *counts.entry(item).or_default() += 1);
        let mut commonest = Vec::from_iter(counts);
        commonest.sort_by_key(|(_, n)| std::cmp::Reverse(*n));
        let named = Vec::from_iter(commonest.into_iter().take(NAMED_MAX).map(|(item, _)| item)).join(", ");
        (excess > 0).then(|| format!("{host} has {excess} more {} than its pods explain, such as {named}", kind.name()))
    };
    after.items.keys().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn census(kind: Kind, items: &[&str], owners: &[&str], containers: usize) -> Census {
        Census {
            items: [(kind, items.iter().map(ToString::to_string).collect())].into(),
            owners: owners.iter().map(ToString::to_string).collect(),
            containers,
        }
    }

    #[test]
    fn an_item_needs_an_owner_that_still_exists() {
        let before = census(Kind::Addresses, &["eth0 10.0.0.7", "ipam/10.1.0.2"], &["10.1.0.2"], 2);
        let after = |items: &[&str]| find("w1", &before, &census(Kind::Addresses, items, &["10.1.0.3", ""], 9));
        assert_eq!(after(&["eth0 10.0.0.7", "ipam/10.1.0.3"]), [""; 0]);
        assert_eq!(
            after(&["ipam/10.1.0.2", "ipam/10.1.0.30", "ipam/110.1.0.3"]),
            ["w1 has 3 more addresses than its pods explain, such as ipam/10.1.0.2, ipam/10.1.0.30, ipam/110.1.0.3"]
        );
        let cgroups = census(Kind::Cgroups, &["besteffort/pod1a-2b/c"], &["1a-2b"], 2);
        assert_eq!(find("w1", &Census::default(), &cgroups), [""; 0]);
    }

    #[test]
    fn items_without_an_owner_are_counted() {
        let before = census(Kind::Links, &["veth1"], &[], 2);
        let after = |items: &[&str], containers| find("w1", &before, &census(Kind::Links, items, &[], containers));
        assert_eq!(after(&["veth2"], 2), [""; 0]);
        assert_eq!(after(&["veth1", "veth2"], 4), [""; 0]);
        assert_eq!(after(&["veth1", "veth2"], 2), ["w1 has 1 more links than its pods explain, such as veth2"]);
    }
}
