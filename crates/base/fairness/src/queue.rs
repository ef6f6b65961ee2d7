//! A semaphore whose waiting tenants are served by the time that they have used.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use stdx::fair::FairQueue;
use tokio::sync::oneshot;
use tokio::time::Instant;

#[derive(Clone)]
pub struct Turns(Arc<Mutex<State>>);

struct State {
    n_free: usize,
    per_tenant_max: usize,
    running: BTreeMap<String, usize>,
    waiting: FairQueue<Waiter>,
}

struct Waiter {
    tenant: String,
    sender: oneshot::Sender<Turn>,
}

/// The next waiter starts when this is dropped.
pub struct Turn {
    turns: Turns,
    tenant: String,
    since: Instant,
}

impl Turns {
    pub fn new(total_max: usize, per_tenant_max: usize) -> Turns {
        let state =
            State { n_free: total_max, per_tenant_max, running: BTreeMap::new(), waiting: FairQueue::default() };
        Turns(Arc::new(Mutex::new(state)))
    }

    /// Dropping the future gives up the place in the queue.
    pub async fn take(&self, tenant: &str) -> Turn {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().waiting.push(tenant, Waiter { tenant: tenant.into(), sender });
        self.start_waiters();
        receiver.await.expect("a sender is dropped only after its receiver")
    }

    fn start_waiters(&self) {
        while let Some(Waiter { tenant, sender }) = self.next_waiter() {
            // If the waiter has just left, the turn is dropped, which needs the lock.
            drop(sender.send(Turn { turns: self.clone(), tenant, since: Instant::now() }));
        }
    }

    fn next_waiter(&self) -> Option<Waiter> {
        let state = &mut *self.0.lock();
        if state.n_free == 0 {
            return None;
        }
        let waiter = std::iter::from_fn(|| state.waiting.pop()).find(|waiter| !waiter.sender.is_closed())?;
        let n_running = state.running.entry(waiter.tenant.clone()).or_default();
        *n_running += 1;
        state.n_free -= 1;
        state.waiting.set_paused(&waiter.tenant, *n_running >= state.per_tenant_max);
        Some(waiter)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        {
            let mut state = self.turns.0.lock();
            state.n_free += 1;
            match state.running.get_mut(&self.tenant) {
                Some(n_running @ 2..) => *n_running -= 1,
                _ => drop(state.running.remove(&self.tenant)),
            }
            state.waiting.charge(&self.tenant, self.since.elapsed());
            state.waiting.set_paused(&self.tenant, false);
        }
        self.turns.start_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::time::Duration;

    #[test]
    fn a_tenant_at_its_limit_waits_only_for_itself() {
        let turns = Turns::new(2, 1);
        let held = turns.take("slow").now_or_never().unwrap();
        assert!(turns.take("slow").now_or_never().is_none() && turns.take("other").now_or_never().is_some());
        drop(held);
        assert!(turns.take("slow").now_or_never().is_some(), "the abandoned wait holds no turn");
    }

    #[tokio::test(start_paused = true)]
    async fn a_newcomer_waits_for_at_most_one_round_and_not_for_the_backlog() {
        let (turns, second) = (Turns::new(2, 1), Duration::from_secs(1));
        for number in 0..500 {
            let turns = turns.clone();
            tokio::spawn(async move {
                let _turn = turns.take(&format!("hostile-{}", number % 5)).await;
                tokio::time::sleep(second).await;
            });
        }
        tokio::time::sleep(10 * second + second / 2).await;
        let start = Instant::now();
        drop(turns.take("other").await);
        assert!(start.elapsed() <= 5 * second / 2, "{:?}", start.elapsed());
    }
}
