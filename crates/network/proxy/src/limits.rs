//! Limits on the rate and the number of requests from one address to one Ingress.

use edge_config::options::Limits;
use netplan::model::Name;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// About 16 MB.
const CLIENTS_MAX: usize = 100_000;

struct Usage {
    /// When the requests so far would have been served at the allowed rate: for each second, and for each minute.
    due: [Instant; 2],
    /// Each request in progress holds a clone.
    requests: Arc<()>,
}

#[derive(Default)]
pub(super) struct Limiter(Mutex<HashMap<(Name, IpAddr), Usage>>);

impl Limiter {
    /// Returns a permit that counts as a request in progress, or `None` if the request exceeds a limit.
    pub(super) fn admit(&self, limits: &Limits, ingress: &Name, address: IpAddr) -> Option<Arc<()>> {
        if limits.exempt.iter().any(|network| network.contains(&address)) {
            return Some(Arc::default());
        }
        let (now, mut clients) = (Instant::now(), self.0.lock());
        if clients.len() >= CLIENTS_MAX {
            clients.retain(|_, usage| usage.due.iter().any(|due| *due > now) || Arc::strong_count(&usage.requests) > 1);
            if clients.len() > CLIENTS_MAX / 2 {
                clients.retain(|_, usage| Arc::strong_count(&usage.requests) > 1);
            }
        }
        let usage = clients
            .entry((ingress.clone(), address))
            .or_insert_with(|| Usage { due: [now; 2], requests: Arc::default() });
        if limits.in_progress > 0 && Arc::strong_count(&usage.requests) > limits.in_progress as usize {
            return None;
        }
        let mut next = usage.due;
        let rates = [(limits.per_second, Duration::from_secs(1)), (limits.per_minute, Duration::from_secs(60))];
        for (due, (count, period)) in next.iter_mut().zip(rates).filter(|(_, (count, _))| *count > 0) {
            if due.saturating_duration_since(now) > period.saturating_mul(limits.burst_multiplier) {
                return None;
            }
            *due = now.max(*due) + period / count;
        }
        usage.due = next;
        Some(usage.requests.clone())
    }
}
