//! The order in which a worker tries the masters. Pure.
//!
//! A worker that joined a cluster of one master has only that one in its configuration. It learns the others from the
//! endpoints of the Service `kubernetes`, which its stored feed has also after a restart.

use netplan::Cluster;
use objects::network::API_SERVICE;
use std::collections::BTreeSet;
use std::net::SocketAddr;

pub(crate) fn learned(cluster: &Cluster) -> Vec<String> {
    let (service, mut addresses) = ((API_SERVICE.0.into(), API_SERVICE.1.into()), Vec::new());
    for slice in cluster.slices_of(&service) {
        let Some(port) = slice.ports.first() else { continue };
        addresses
            .extend(slice.endpoints.iter().map(|endpoint| SocketAddr::new(endpoint.address, port.port).to_string()));
    }
    addresses
}

/// The masters' public addresses, for a worker at another site. At the masters' site, a session to one would pass the router,
/// and the node would appear to be behind NAT.
pub(crate) fn public(cluster: &Cluster, configured: &[String], reached: &BTreeSet<SocketAddr>) -> Vec<String> {
    let own = learned(cluster);
    let is_private = |address: &String| address.parse().is_ok_and(|address: SocketAddr| mesh::is_private(address.ip()));
    // After a reboot, only the address through which the worker has joined tells where it is.
    let is_local = if reached.is_empty() {
        configured.first().is_none_or(is_private)
    } else {
        reached.iter().any(|address| own.contains(&address.to_string()))
    };
    if is_local {
        return Vec::new();
    }
    let service = cluster.services.get(&(API_SERVICE.0.into(), API_SERVICE.1.into()));
    service.map(|service| service.public_masters.clone()).unwrap_or_default()
}

struct Candidate {
    address: String,
    /// A later candidate has connected before it, so it may be unreachable from here.
    was_overtaken: bool,
}

pub(super) struct Candidates<'a> {
    configured: &'a [String],
    order: Vec<Candidate>,
}

impl<'a> Candidates<'a> {
    /// The configured addresses start at `first_turn`, so that the sessions of new workers spread.
    pub(super) fn new(configured: &'a [String], first_turn: usize) -> Candidates<'a> {
        let mut candidates = Candidates { configured, order: Vec::new() };
        configured.iter().cycle().skip(first_turn).take(configured.len()).for_each(|address| candidates.add(address));
        candidates
    }

    fn add(&mut self, address: &str) {
        if self.position(address).is_none() {
            self.order.push(Candidate { address: address.into(), was_overtaken: false });
        }
    }

    fn position(&self, address: &str) -> Option<usize> {
        self.order.iter().position(|candidate| candidate.address == address)
    }

    /// The addresses in the order in which to try them.
    pub(super) fn list(&mut self, learned: &[String]) -> Vec<String> {
        self.order.retain(|one| self.configured.contains(&one.address) || learned.contains(&one.address));
        learned.iter().for_each(|address| self.add(address));
        self.order.sort_by_key(|candidate| candidate.was_overtaken);
        self.order.iter().map(|candidate| candidate.address.clone()).collect()
    }

    /// The addresses of the last `list`.
    pub(super) fn known(&self) -> Vec<String> {
        self.order.iter().map(|candidate| candidate.address.clone()).collect()
    }

    /// Records the address of the last `list` that has connected first.
    pub(super) fn record_connection(&mut self, address: &str) {
        let Some(position) = self.position(address) else { return };
        self.order[..position].iter_mut().for_each(|earlier| earlier.was_overtaken = true);
        self.prefer(address);
    }

    pub(super) fn prefer(&mut self, address: &str) {
        self.order.retain(|candidate| candidate.address != address);
        self.order.insert(0, Candidate { address: address.into(), was_overtaken: false });
    }

    /// A master can accept connections and no session, for example without a quorum. After a lasting failure, even the
    /// addresses that did not connect come before it.
    pub(super) fn record_failure(&mut self, address: &str, is_lasting: bool) {
        let Some(position) = self.position(address) else { return };
        self.order[position].was_overtaken = is_lasting;
        self.order[position..].rotate_left(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn the_address_that_worked_comes_first_and_those_that_did_not_connect_last() {
        let all = ["a", "b", "c", "d"].map(String::from);
        let mut candidates = Candidates::new(&all[..3], 1);
        assert_eq!(candidates.list(&all[2..]).concat(), "bcad");
        candidates.record_connection("a");
        assert_eq!(candidates.list(&all[2..]).concat(), "adbc");
        candidates.record_failure("a", false);
        assert_eq!(candidates.list(&all[2..]).concat(), "dabc");
        assert_eq!(candidates.list(&[]).concat(), "abc");
        candidates.record_failure("a", true);
        assert_eq!(candidates.list(&[]).concat(), "bca");
    }

    #[test]
    fn only_a_worker_at_another_site_tries_the_public_addresses() {
        let (mut cluster, mut dirty) = (Cluster::default(), netplan::Dirty::default());
        let endpoint = json!({"address": "10.0.0.1", "ready": true, "serving": true, "terminating": false});
        let slice = json!({"service": "kubernetes", "ports": [{"port": 6443}], "endpoints": [endpoint]});
        for (kind, entry) in [("service", json!({"public_masters": ["m2.example:6443"]})), ("endpointslice", slice)] {
            cluster.set(&format!("{kind}/default/kubernetes"), Some(entry.to_string().as_bytes()), &mut dirty).unwrap();
        }
        let (own, outer) = ("10.0.0.1:6443", "203.0.113.1:6443");
        for (joined, reached, is_remote) in
            [(outer, &[outer][..], true), (outer, &[outer, own], false), (outer, &[], true), (own, &[], false)]
        {
            let found = public(&cluster, &[joined.into()], &reached.iter().map(|one| one.parse().unwrap()).collect());
            assert_eq!(found.concat(), if is_remote { "m2.example:6443" } else { "" }, "{joined} {reached:?}");
        }
    }
}
