//! Limits on the rate and the number of requests from one address to one Ingress.

use compact_str::CompactString;
use edge_config::options::Limits;
use fairness::Cache;
use netplan::model::Name;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// About 20 MB. Then the namespace with the most clients forgets them.
const CLIENTS_MAX: usize = 100_000;

struct Usage {
    /// When the requests so far would have been served at the allowed rate: for each second, and for each minute.
    due: [Instant; 2],
    /// Each request in progress holds a clone.
    requests: Arc<()>,
}

/// By Ingress and client.
pub(super) struct Limiter(Mutex<Cache<(CompactString, IpAddr), Usage>>);

impl Default for Limiter {
    fn default() -> Limiter {
        Limiter(Mutex::new(Cache::new(CLIENTS_MAX)))
    }
}

impl Limiter {
    /// Returns a permit that counts as a request in progress, or `None` if the request exceeds a limit.
    pub(super) fn admit(&self, limits: &Limits, ingress: &Name, address: IpAddr) -> Option<Arc<()>> {
        if limits.exempt.iter().any(|network| network.contains(&address)) {
            return Some(Arc::default());
        }
        let (now, mut clients) = (Instant::now(), self.0.lock());
        let new = Usage { due: [now; 2], requests: Arc::default() };
        let usage = clients.get_or_insert(&ingress.0, (ingress.1.clone(), address), 1, new);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_of_one_namespace_do_not_reset_the_limits_of_another() {
        let (limiter, limits) = (Limiter::default(), Limits { per_minute: 1, ..Limits::default() });
        let admit = |namespace: &str, client: u32| {
            limiter.admit(&limits, &(namespace.into(), "i".into()), IpAddr::V4(client.into())).is_some()
        };
        assert!(admit("quiet", 1) && !admit("quiet", 1));
        assert!((0..=CLIENTS_MAX as u32).all(|client| admit("flood", client)));
        assert!(!admit("quiet", 1));
    }
}
