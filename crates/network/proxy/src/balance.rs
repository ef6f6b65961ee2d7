//! Chooses the endpoint with the fewest requests in progress, and among those the one that has waited longest.
//!
//! The state belongs to endpoints and not to routes, so it survives route changes, and one Service's requests do not
//! affect the order of another's.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// Endpoints that are compared for one request, so that a large Service costs no more than a small one.
const CANDIDATES_MAX: usize = 8;
/// Idle endpoints are forgotten when the table has this size, or twice its size after the last sweep.
const SWEEP_SIZE_MIN: usize = 4_096;

#[derive(Default)]
pub(super) struct Balancer(Mutex<Table>);

#[derive(Default)]
struct Table {
    endpoints: HashMap<SocketAddr, Endpoint>,
    /// Rises with each request.
    clock: u64,
    size_after_sweep: usize,
}

#[derive(Default)]
struct Endpoint {
    /// Each request in progress holds a clone.
    requests: Arc<()>,
    last_used: u64,
}

/// Counts as a request in progress at an endpoint until it is dropped.
pub(super) struct Load {
    _request: Arc<()>,
}

impl Endpoint {
    fn in_progress(&self) -> usize {
        Arc::strong_count(&self.requests) - 1
    }
}

impl Table {
    fn charge(&mut self, target: SocketAddr) -> Load {
        if self.endpoints.len() >= SWEEP_SIZE_MIN.max(2 * self.size_after_sweep) {
            self.endpoints.retain(|_, endpoint| endpoint.in_progress() > 0);
            self.size_after_sweep = self.endpoints.len();
        }
        self.clock += 1;
        let endpoint = self.endpoints.entry(target).or_default();
        endpoint.last_used = self.clock;
        Load { _request: endpoint.requests.clone() }
    }
}

impl Balancer {
    /// Returns the position of the chosen target, or `None` if there are no targets. `random` selects the candidates.
    pub(super) fn choose(&self, targets: &[SocketAddr], random: u32) -> Option<(usize, Load)> {
        let start = (random as usize).checked_rem(targets.len())?;
        let candidates = (start..targets.len()).chain(0..start).take(CANDIDATES_MAX);
        let mut table = self.0.lock();
        let rank = |position: &usize| match table.endpoints.get(&targets[*position]) {
            Some(endpoint) => (endpoint.in_progress(), endpoint.last_used),
            None => (0, 0),
        };
        let position = candidates.min_by_key(rank)?;
        Some((position, table.charge(targets[position])))
    }

    /// Counts a request to a target that was chosen by other means.
    pub(super) fn charge(&self, target: SocketAddr) -> Load {
        self.0.lock().charge(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(count: u16) -> Vec<SocketAddr> {
        (0..count).map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect()
    }

    #[test]
    fn a_large_service_is_loaded_evenly() {
        let (balancer, targets, mut rng) = (Balancer::default(), targets(100), stdx::Rng::new(1));
        let mut shares = [0; 100];
        for _ in 0..10_000 {
            shares[balancer.choose(&targets, rng.next_u64() as u32).unwrap().0] += 1;
        }
        assert!(shares.iter().all(|share| (80..=120).contains(share)), "{shares:?}");
    }

    #[test]
    fn a_sweep_forgets_only_idle_endpoints() {
        let (balancer, targets) = (Balancer::default(), targets(20_000));
        let _busy = balancer.charge(targets[0]);
        for target in &targets[1..] {
            drop(balancer.charge(*target));
        }
        assert!(balancer.0.lock().endpoints.len() <= SWEEP_SIZE_MIN);
        for random in 0..4 {
            assert_eq!(balancer.choose(&targets[..2], random).unwrap().0, 1);
        }
        assert!(balancer.choose(&[], 0).is_none());
    }
}
