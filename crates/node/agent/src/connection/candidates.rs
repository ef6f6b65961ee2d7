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

pub(super) struct Candidates<'a> {
    configured: &'a [String],
    turn: usize,
    learned_turn: usize,
}

impl Candidates<'_> {
    pub(super) fn new(configured: &[String], first_turn: usize) -> Candidates<'_> {
        Candidates { configured, turn: first_turn, learned_turn: first_turn }
    }

    /// A learned address may be unreachable from here, so only one is tried after each round of failures.
    pub(super) fn next(&mut self, n_failures: usize, mut learned: Vec<String>) -> String {
        learned.retain(|address| !self.configured.contains(address));
        let n_configured = self.configured.len();
        let (addresses, turn) = if n_failures % (n_configured + 1) == n_configured && !learned.is_empty() {
            (&learned[..], &mut self.learned_turn)
        } else {
            (self.configured, &mut self.turn)
        };
        *turn += 1;
        addresses[(*turn - 1) % addresses.len()].clone()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_learned_master_is_tried_after_the_configured_ones_have_failed() {
        let all = ["a", "b", "c", "d"].map(String::from);
        let mut candidates = super::Candidates::new(&all[..2], 0);
        assert_eq!(String::from_iter([0, 0, 0, 1, 2, 3, 4, 5].map(|n| candidates.next(n, all.to_vec()))), "ababcabd");
        assert_eq!(candidates.next(2, Vec::new()), "a");
    }
}
