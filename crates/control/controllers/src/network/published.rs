//! Chooses which addresses of the nodes appear in the status of an Ingress, a Gateway or a LoadBalancer Service.
//!
//! Programs such as external-dns hand these to clients. A private address that a public one stands for, or that is behind
//! NAT while the cluster has a public one, would be a dead end for them.

use objects::kinds::node::{CAPABILITY_CLOUD, has_capability};
use objects::views::Node;
use objects::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// One in each family.
const PUBLIC_MAX: usize = 2;

/// Where a node is.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Location {
    pub(super) internal: Vec<IpAddr>,
    /// From the worker's `publicAddress`.
    public: Vec<IpAddr>,
    hostname: Option<String>,
    pub(super) links: Vec<ipnet::IpNet>,
    pub(super) is_behind_nat: bool,
}

/// At least one of the two is set.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    pub(super) ip: Option<IpAddr>,
    hostname: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Published {
    pub(super) listed: Vec<Address>,
    /// The nodes' other addresses. Traffic arrives there from a NAT, and from the node's own site.
    pub(super) unlisted: BTreeSet<IpAddr>,
}

impl Location {
    pub(super) fn of(object: &Value) -> Location {
        let node = netplan::registration::node(object);
        let mut location = Location {
            is_behind_nat: node.is_behind_nat(),
            internal: node.addresses,
            links: node.links,
            ..Location::default()
        };
        // A cloud provider's addresses are for its own load balancers to publish.
        if !has_capability(object, CAPABILITY_CLOUD) {
            let mut names =
                Node::of(object).status().addresses().iter().filter(|address| address.type_() == "ExternalDNS");
            let is_name = |name: &&str| objects::validate::is_dns_subdomain(name) && name.parse::<IpAddr>().is_err();
            location.hostname = names.next().map(|name| name.address()).filter(is_name).map(String::from);
            location.public = node.public.into_iter().filter(|ip| mesh::is_routable(*ip)).take(PUBLIC_MAX).collect();
        }
        location
    }

    /// Whether it has this IP address or name.
    pub(super) fn has(&self, text: &str) -> bool {
        let is_own = |address: IpAddr| self.internal.contains(&address) || self.public.contains(&address);
        text.parse().is_ok_and(is_own) || self.hostname.as_deref() == Some(text)
    }

    /// Whether the operator has stated a public address for the family of `address`.
    fn stands_for(&self, address: IpAddr) -> bool {
        if self.public.is_empty() {
            return self.hostname.is_some();
        }
        self.public.iter().any(|public| public.is_ipv4() == address.is_ipv4())
    }
}

impl Address {
    pub(super) fn of(ip: IpAddr) -> Address {
        Address { ip: Some(ip), hostname: None }
    }

    /// An entry of `status.loadBalancer.ingress`.
    pub(super) fn entry(&self) -> Value {
        let mut entry = json!({});
        if let Some(ip) = self.ip {
            entry["ip"] = ip.to_string().into();
        }
        if let Some(hostname) = &self.hostname {
            entry["hostname"] = hostname.as_str().into();
        }
        entry
    }
}

pub(super) fn choose<'a>(nodes: impl Iterator<Item = &'a Location> + Clone) -> Published {
    let has_public = |like: IpAddr| {
        let is_public = |address: &IpAddr| address.is_ipv4() == like.is_ipv4() && !mesh::is_private(*address);
        nodes.clone().any(|node| node.stands_for(like) || node.internal.iter().any(is_public))
    };
    let [has_public_v4, has_public_v6] = [IpAddr::from([0_u8; 4]), IpAddr::from([0_u8; 16])].map(has_public);
    let (mut published, mut seen) = (Published::default(), BTreeSet::new());
    for node in nodes.clone() {
        let mut own =
            Vec::from_iter(node.public.iter().map(|ip| Address { ip: Some(*ip), hostname: node.hostname.clone() }));
        if own.is_empty() && node.hostname.is_some() {
            own.push(Address { ip: None, hostname: node.hostname.clone() });
        }
        for &address in node.internal.iter().filter(|address| !node.public.contains(address)) {
            let is_remote = node.is_behind_nat && if address.is_ipv4() { has_public_v4 } else { has_public_v6 };
            if mesh::is_private(address) && (is_remote || node.stands_for(address)) {
                published.unlisted.insert(address);
            } else {
                own.push(Address::of(address));
            }
        }
        published.listed.extend(own.into_iter().filter(|address| seen.insert(address.clone())));
    }
    published
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node is its addresses. `=` marks a public one, `@` a public name, and `nat` a node behind NAT.
    fn check(nodes: &[&str]) -> String {
        let location = |text: &&str| {
            let words = || text.split(' ');
            Location {
                internal: words().filter_map(|word| word.parse().ok()).collect(),
                public: words().filter_map(|word| word.strip_prefix('=')?.parse().ok()).collect(),
                hostname: words().find_map(|word| word.strip_prefix('@')).map(String::from),
                links: Vec::new(),
                is_behind_nat: words().any(|word| word == "nat"),
            }
        };
        let Published { listed, unlisted } = choose(Vec::from_iter(nodes.iter().map(location)).iter());
        format!("{} {unlisted:?}", Value::from_iter(listed.iter().map(Address::entry))).replace('"', "")
    }

    #[test]
    fn a_private_address_is_listed_unless_a_public_one_replaces_it() {
        for (nodes, expected) in [
            (&["10.0.0.1", "192.168.1.2 nat"][..], "[{ip:10.0.0.1},{ip:192.168.1.2}] {}"),
            (&["203.0.113.1", "10.0.0.1", "192.168.1.2 nat"], "[{ip:203.0.113.1},{ip:10.0.0.1}] {192.168.1.2}"),
            (&["10.0.0.1 =203.0.113.1", "10.0.0.2 =203.0.113.1"], "[{ip:203.0.113.1}] {10.0.0.1, 10.0.0.2}"),
            (&["10.0.0.1 fd00::1 =203.0.113.1"], "[{ip:203.0.113.1},{ip:fd00::1}] {10.0.0.1}"),
            (&["10.0.0.1 @shop.example", "10.1.0.2 nat"], "[{hostname:shop.example}] {10.0.0.1, 10.1.0.2}"),
            (&["203.0.113.1 =203.0.113.1"], "[{ip:203.0.113.1}] {}"),
        ] {
            assert_eq!(check(nodes), expected);
        }
    }
}
