//! The paths that have lost WireGuard's packets although they pass probes.
//!
//! Only real traffic shows whether such a path has recovered, and a failed attempt costs a second or two of it. So the
//! pause doubles after each one.

use super::Path;
use crate::status::PathFault;
use std::collections::BTreeMap;
use std::time::Duration;

const PAUSE: stdx::Backoff = stdx::Backoff::new(15_000, 600_000);
/// A path that has worked for this long starts with the shortest pause again.
const FORGET_AFTER: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug)]
pub(super) struct Penalty {
    pub(super) fault: PathFault,
    /// When the fault was last seen.
    pub(super) seen: Duration,
    until: Duration,
    n_failures: u32,
}

#[derive(Debug, Default)]
pub(super) struct Penalties(BTreeMap<Path, Penalty>);

impl Penalties {
    pub(super) fn add(&mut self, now: Duration, path: Path, fault: PathFault) {
        self.0.retain(|_, penalty| now < penalty.until + FORGET_AFTER);
        let penalty = self.0.entry(path).or_insert(Penalty { fault, seen: now, until: now, n_failures: 0 });
        if now >= penalty.until {
            penalty.n_failures = penalty.n_failures.saturating_add(1);
        }
        (penalty.fault, penalty.seen) = (fault, now);
        penalty.until = now + Duration::from_millis(PAUSE.delay_ms(penalty.n_failures));
    }

    /// A packet has arrived on a path that was used for lack of another.
    pub(super) fn record_delivery(&mut self, now: Duration, path: Path) {
        if let Some(penalty) = self.0.get_mut(&path)
            && penalty.fault == PathFault::DropsWireGuard
        {
            penalty.until = penalty.until.min(now);
        }
    }

    pub(super) fn of(&self, now: Duration, path: Path) -> Option<&Penalty> {
        self.0.get(&path).filter(|penalty| now < penalty.until)
    }

    pub(super) fn n_failures(&self, path: Path) -> u32 {
        self.0.get(&path).map_or(0, |penalty| penalty.n_failures)
    }

    /// The worst fault of a direct path.
    pub(super) fn of_direct_paths(&self, now: Duration) -> Option<PathFault> {
        let direct = self.0.keys().filter(|path| matches!(path, Path::Direct(_)));
        direct.filter_map(|path| self.of(now, *path)).map(|penalty| penalty.fault).max()
    }
}
