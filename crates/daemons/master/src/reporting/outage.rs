//! A master without a leader reports the lost quorum itself, to the receivers of its last view.

use super::{Reporter, notifier};
use objects::problem::{CLUSTER_NAMESPACE, Problem};
use problems::notifications::{self, Format, Message, Pacer, Receiver};
use problems::{Facts, history, outage};
use state::Txn;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const CHECK_EVERY: Duration = Duration::from_secs(1);
const RECORD_ATTEMPTS_MAX: usize = 30;

impl Reporter {
    pub(super) fn outage(&self) -> Option<Problem> {
        let since = self.leaders.lock().absent_since?;
        Some(outage::problem(&self.masters(), since, &self.front.store.view(), self.front.now()))
    }
}

pub(super) async fn follow_leaders(reporter: Arc<Reporter>) {
    let mut leadership = reporter.front.store.leadership();
    let mut last_term = None;
    loop {
        let now = leadership.borrow_and_update().clone();
        {
            let mut leaders = reporter.leaders.lock();
            if now.leader.is_none() {
                leaders.absent_since.get_or_insert(reporter.front.now());
            } else {
                leaders.absent_since = None;
                leaders.elected.retain(|at| (at.elapsed().as_millis() as i64) < Facts::ELECTIONS_WINDOW_MS);
                leaders.elected.extend((last_term.replace(now.term) != Some(now.term)).then(Instant::now));
            }
        }
        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Sends the problem until the receiver has it, or for as long as its format needs repetitions.
async fn announce_to(reporter: &Reporter, receiver: Receiver, problem: Arc<Problem>) {
    let started = Instant::now();
    let elapsed_ms = || started.elapsed().as_millis() as i64;
    let mut pending = Message { opened: vec![problem], ..Message::default() };
    let mut complete = pending.clone();
    if receiver.format == Format::Alertmanager {
        complete.opened.extend(notifications::firing(&reporter.front.store.view()));
    }
    let mut pacer = Pacer::default();
    loop {
        if pacer.is_due(&pending, receiver.format.repeat_ms(), elapsed_ms()) {
            match notifier::send(&reporter.front, &receiver, &complete).await {
                Ok(()) => pacer.succeeded(&std::mem::take(&mut pending), elapsed_ms()),
                Err(failure) => pacer.failed(failure.retry_after_s, elapsed_ms()),
            }
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

/// Never returns. `announced` gets the problem once it is this master's to report.
async fn announce(reporter: &Reporter, announced: &mut Option<Problem>) {
    let problem = loop {
        let due = reporter.outage().filter(|problem| problem.silenced_until.is_none());
        if let Some(problem) = due
            && outage::is_reporter(&reporter.masters())
        {
            break Problem { announcement: 1, ..problem };
        }
        tokio::time::sleep(CHECK_EVERY).await;
    };
    *announced = Some(problem.clone());
    let problem = Arc::new(problem);
    let receivers =
        Vec::from_iter(notifications::secrets(&reporter.front.store.view()).flat_map(|secret| Receiver::of(secret)));
    let addressed = receivers.into_iter().filter(|receiver| receiver.format != Format::Heartbeat);
    futures::future::join_all(addressed.map(|receiver| announce_to(reporter, receiver, problem.clone()))).await;
    std::future::pending().await
}

/// The leader then sends the end, as for any problem.
async fn record(reporter: &Reporter, problem: &Problem) {
    let ops = vec![history::record(problem, CLUSTER_NAMESPACE, reporter.front.now())];
    for _ in 0..RECORD_ATTEMPTS_MAX {
        if reporter.front.store.propose(Txn { ops: ops.clone(), ..Txn::default() }).await.is_ok() {
            return;
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

pub(super) async fn report(reporter: Arc<Reporter>) {
    let store = &reporter.front.store;
    let mut leadership = store.leadership();
    loop {
        store.leaderless_for(Duration::from_millis(outage::HOLD_MS.unsigned_abs())).await;
        let mut announced = None;
        let is_running = tokio::select! {
            () = announce(&reporter, &mut announced) => false,
            is_led = async { leadership.wait_for(|now| now.leader.is_some()).await.is_ok() } => is_led,
        };
        if !is_running {
            return;
        }
        if let Some(problem) = announced
            && reporter.has_level()
        {
            record(&reporter, &problem).await;
        }
    }
}
