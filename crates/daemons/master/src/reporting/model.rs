//! Runs the model of problems on the leader, and stores what it plans.

use super::Reporter;
use problems::{Facts, Model};
use state::{LeaderId, Outcome};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const TICK: Duration = Duration::from_secs(1);
/// The rules get this part of each tick. What is left waits for the next, and namespaces take turns.
const BUDGET: Duration = Duration::from_millis(150);
const STORAGE_EVERY_TICKS: u64 = 5;

async fn lead(reporter: &Reporter, leader: LeaderId) {
    let store = &reporter.front.store;
    let leading_since = Instant::now();
    let mut model = Model::default();
    let mut facts = Facts { usage: reporter.hub.usage.history.clone(), ..Facts::default() };
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for n_ticks in 0..=u64::MAX {
        ticks.tick().await;
        let view = store.view();
        reporter.update_facts(&mut facts, leading_since);
        if n_ticks.is_multiple_of(STORAGE_EVERY_TICKS) {
            reporter.add_storage_facts(&mut facts, &view);
        }
        model.observe(&view, &facts);
        let started = Instant::now();
        let mut last = started;
        while last - started < BUDGET
            && let Some(tenant) = model.examine_next(&view, &facts)
        {
            let now = Instant::now();
            model.charge(&tenant, now - last);
            last = now;
        }
        let txn = model.plan(&view, &facts, &mut reporter.front.rng());
        drop(view);
        if txn.ops.is_empty() {
            continue;
        }
        // The next tick plans again from the state.
        match store.propose_as(leader, txn).await {
            Ok(Outcome::Applied(_)) => {}
            Ok(Outcome::Refused(why)) => tracing::debug!(?why, "a change of the problems was rejected"),
            Err(error) => tracing::warn!(%error, "cannot store the problems"),
        }
    }
}

pub(super) async fn keep(reporter: Arc<Reporter>) {
    reporter.while_leading(|leader| lead(&reporter, leader)).await;
}
