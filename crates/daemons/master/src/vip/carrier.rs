//! Moves the leadership, and with it the VIP, away from a master whose link to the clients is down.

use super::link;
use member::config::Vip;
use netd::neighbour::Mac;
use std::time::Duration;
use stdx::Backoff;
use store::Store;
use tokio::sync::watch;
use tokio::time::Instant;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The wait before each transfer. It grows, because the link of every master can be down.
const TRANSFERS: Backoff = Backoff::new(2_000, 300_000);

/// The hardware address and the index of the interface, while it has a carrier.
pub(super) type Usable = Option<(Mac, u32)>;

/// Counts how long this master has led without its link.
#[derive(Default)]
struct Outage {
    leading_since: Option<Instant>,
    n_transfers: u32,
}

impl Outage {
    fn is_transfer_due(&mut self, has_link: bool, is_leader: bool, now: Instant) -> bool {
        if has_link {
            self.n_transfers = 0;
        }
        self.leading_since = (is_leader && !has_link).then(|| self.leading_since.unwrap_or(now));
        let wait = Duration::from_millis(TRANSFERS.delay_ms(self.n_transfers + 1));
        let is_due = self.leading_since.take_if(|since| now >= *since + wait).is_some();
        self.n_transfers += u32::from(is_due);
        is_due
    }
}

pub(super) async fn watch(vip: &Vip, store: &Store, usable: &watch::Sender<Usable>, hand_over: impl Fn()) {
    let mut outage = Outage::default();
    loop {
        let now = link::usable(vip);
        usable.send_if_modified(|known| std::mem::replace(known, now) != now);
        let is_leader = store.leadership().borrow().active.is_some();
        if outage.is_transfer_due(now.is_some(), is_leader, Instant::now()) {
            tracing::warn!(interface = vip.interface, "the VIP's link is down; transferring the leadership");
            hand_over();
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_without_its_link_transfers_with_growing_pauses() {
        let (mut outage, start) = (Outage::default(), Instant::now());
        let mut is_due = |has_link, is_leader, second| {
            outage.is_transfer_due(has_link, is_leader, start + Duration::from_secs(second))
        };
        assert_eq!(Vec::from_iter((0..20).filter(|second| is_due(false, true, *second))), [2, 7, 16]);
        assert!(!(20..99).any(|second| is_due(false, false, second) || is_due(true, true, second)));
    }
}
