//! The order in which a worker tries the masters. Pure.
//!
//! A worker that joined a cluster of one master has only that one in its configuration. It learns the others from the
//! endpoints of the Service `kubernetes`, which its stored feed has also after a restart.

use netplan::Cluster;
use objects::network::API_SERVICE;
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

    /// A master can accept connections and no session, for example without a quorum. After a second such failure in a
    /// row, all other addresses come first.
    pub(super) fn record_failure(&mut self, address: &str, is_repeated: bool) {
        let Some(position) = self.position(address) else { return };
        self.order[position].was_overtaken = is_repeated;
        self.order[position..].rotate_left(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
