//! Keeps requests and connections away from the endpoints of suspected nodes.

use netplan::suspicion::Suspects;
use std::borrow::Cow;
use std::net::SocketAddr;
use tokio::sync::watch;

#[derive(Default)]
pub(super) struct Steering(watch::Sender<Suspects>);

/// Whether `target` is suspected, and another of `targets` is not.
fn has_better(suspects: &Suspects, target: SocketAddr, targets: &[SocketAddr]) -> bool {
    suspects.contains(target.ip()) && targets.iter().any(|other| !suspects.contains(other.ip()))
}

impl Steering {
    pub(super) fn set(&self, suspects: Suspects) {
        if *self.0.borrow() != suspects {
            self.0.send_replace(suspects);
        }
    }

    pub(super) fn suspects(&self, target: SocketAddr) -> bool {
        self.0.borrow().contains(target.ip())
    }

    /// The targets that are not suspected, or else all of them.
    pub(super) fn trusted<'a>(&self, targets: &'a [SocketAddr]) -> Cow<'a, [SocketAddr]> {
        let suspects = self.0.borrow();
        if suspects.is_empty() {
            return Cow::Borrowed(targets);
        }
        let trusted = Vec::from_iter(targets.iter().copied().filter(|target| !suspects.contains(target.ip())));
        if trusted.is_empty() { Cow::Borrowed(targets) } else { Cow::Owned(trusted) }
    }

    /// The target for another attempt: the next one after `last`, in a circle.
    pub(super) fn after(&self, last: SocketAddr, targets: &[SocketAddr]) -> SocketAddr {
        let start = targets.iter().position(|target| *target == last).map_or(0, |position| position + 1);
        let (suspects, mut circle) = (self.0.borrow(), targets[start..].iter().chain(&targets[..start]).copied());
        let trusted = circle.clone().find(|target| *target != last && !suspects.contains(target.ip()));
        trusted.or_else(|| circle.next()).unwrap_or(last)
    }

    /// Runs an attempt at `target`. Returns `None` if that becomes a suspect while one of `targets` is not.
    pub(super) async fn unless_suspected<T>(
        &self,
        target: SocketAddr,
        targets: &[SocketAddr],
        attempt: impl Future<Output = T>,
    ) -> Option<T> {
        // A retry goes to a suspect after the others have failed, and must then get its chance.
        if targets.len() < 2 || has_better(&self.0.borrow(), target, targets) {
            return Some(attempt.await);
        }
        let mut updates = self.0.subscribe();
        let suspected = async { drop(updates.wait_for(|suspects| has_better(suspects, target, targets)).await) };
        tokio::select! {
            biased;
            result = attempt => Some(result),
            () = suspected => None,
        }
    }
}
