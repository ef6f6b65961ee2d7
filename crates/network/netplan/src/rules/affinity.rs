//! The rules of `sessionAffinity: ClientIP`. Each endpoint has a set of its recent clients, which is deleted with the endpoint.
//!
//! The clients of a suspected endpoint stay in its set, so they return if the suspicion was wrong. Meanwhile their address
//! selects a substitute. It selects the same one when the endpoint has been removed, so a client moves only once.

use super::mark_connection;
use crate::model::{Name, Port};
use crate::nft::{Family, Items, digest_name};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The last byte of a client's address selects its substitute.
const BUCKETS_MAX: usize = 256;

/// The start of the name of each set of clients.
pub(crate) const CLIENTS: &str = "clients";

pub(super) struct Affinity<'a> {
    pub(super) name: &'a Name,
    pub(super) port: &'a Port,
    pub(super) family: Family,
    pub(super) seconds: u32,
}

impl Affinity<'_> {
    /// Returns the chain that chooses among `targets`. `avoided` is `None` while no endpoint is on a suspected node.
    pub(super) fn plan(&self, targets: &[SocketAddr], avoided: Option<&[SocketAddr]>, items: &mut Items) -> String {
        let f = self.family;
        let chains = Vec::from_iter(targets.iter().map(|target| self.endpoint(*target, items)));
        let mut lines = Vec::from_iter(chains.iter().map(|name| format!("{f} saddr @{name} goto {name}")));
        let Some(avoided) = avoided else {
            let slots = Vec::from_iter(chains.iter().enumerate().map(|(slot, name)| format!("{slot} : goto {name}")));
            lines.push(format!("numgen random mod {} vmap {{ {} }}", targets.len(), slots.join(", ")));
            return items.shared_chain(f, "affinity", &lines);
        };
        if !avoided.is_empty() {
            let unrecorded = |target: &SocketAddr| items.shared_chain(f, "substitute", &self.translation(*target));
            let by_address = self.by_address(&Vec::from_iter(targets.iter().take(BUCKETS_MAX).map(unrecorded)));
            let substitutes = items.shared_chain(f, "substitutes", &[by_address]);
            for target in avoided {
                lines.push(format!("{f} saddr @{} goto {substitutes}", self.endpoint(*target, items)));
            }
        }
        lines.push(self.by_address(&chains));
        items.shared_chain(f, "affinity", &lines)
    }

    fn translation(&self, target: SocketAddr) -> [String; 2] {
        [mark_connection(), format!("meta l4proto {} dnat to {target}", self.port.protocol)]
    }

    /// Adds the set of an endpoint's clients, and a chain of the same name that adds to it. Returns that name.
    fn endpoint(&self, target: SocketAddr, items: &mut Items) -> String {
        let (f, seconds) = (self.family, self.seconds);
        let name = digest_name(CLIENTS, &format!("{:?} {} {target}", self.name, self.port.name));
        items.set(f, &name, format!("type {}; flags dynamic,timeout", f.address_type()));
        let [mark, translate] = self.translation(target);
        items.chain(f, &name, &[format!("update @{name} {{ {f} saddr timeout {seconds}s }}"), mark, translate]);
        name
    }

    /// A rule that always selects the same chain for a client. `jhash` would need another kernel module.
    fn by_address(&self, chains: &[String]) -> String {
        let address = |last: usize| match self.family {
            Family::V4 => IpAddr::from(Ipv4Addr::from_bits(last as u32)),
            Family::V6 => IpAddr::from(Ipv6Addr::from_bits(last as u128)),
        };
        let n_buckets = (4 * chains.len()).next_power_of_two().min(BUCKETS_MAX);
        let buckets = (0..n_buckets).zip(chains.iter().cycle());
        let buckets = Vec::from_iter(buckets.map(|(bucket, name)| format!("{} : goto {name}", address(bucket))));
        format!("{} saddr & {} vmap {{ {} }}", self.family, address(n_buckets - 1), buckets.join(", "))
    }
}
