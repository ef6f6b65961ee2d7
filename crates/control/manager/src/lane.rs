//! The loop of one lane of controllers: it queues the keys that events wake, plans them, and carries out the plans.

use crate::meter::Meter;
use crate::plans::Prepared;
use crate::proposals::{End, Failure};
use crate::queue::{Item, Queue};
use crate::slow::{self, Costs, SlowThread};
use crate::{FactSource, panics};
use controllers::{Context, Facts, Lane};
use front::Front;
use front::accounting::Component;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use objects::{Event, KindId, Revision};
use state::{LeaderId, View};
use std::collections::BTreeMap;
use std::time::Duration;
use stdx::contain::{self, Unit};
use stdx::fair::FairQueue;
use tokio::sync::watch;
use tokio::time::Instant;

/// A controller computes its wait from the wall clock, which can be corrected meanwhile.
const WAKE_MAX: Duration = Duration::from_secs(600);

/// Plans being carried out at once, each of another key.
const PLANS_MAX: usize = 32;
/// The same while all unfinished plans together are this small. Many namespaces that take turns produce long runs of
/// status updates, which need more plans in progress to fill a Raft batch.
const SMALL_PLANS_MAX: usize = 256;
const SMALL_PLANS_BYTES_MAX: usize = 512 << 10;
/// A namespace whose unfinished plans have this size gets no further plan.
const NAMESPACE_BYTES_MAX: usize = 2 << 20;
/// A turn ends after this many keys or this much CPU time. New events are read between turns.
const KEYS_PER_TURN: usize = 50;
const TURN_BUDGET: Duration = Duration::from_millis(10);

/// The result of reconciling a key.
struct Planned {
    item: Item,
    prepared: Prepared,
    wake_after_ms: Option<i64>,
    has_panicked: bool,
    /// The plan has an event about the slow lane.
    reports_delay: bool,
    cost: Duration,
}

struct Finished {
    item: Item,
    n_bytes: usize,
    result: Result<(), Failure>,
    /// Of the admissions that followed the planning.
    cost: Duration,
    is_slow: bool,
}

enum Wake {
    /// There is a newer revision.
    Changed,
    /// The slow lane has made a plan.
    Planned(Planned),
    Finished(Finished),
    /// A key is ready.
    Due,
    /// The store is gone, because this master is stopping.
    Closed,
}

struct Runner<'a> {
    front: &'a Front,
    leader: LeaderId,
    lane: Lane,
    /// `None` for all kinds.
    kinds: Option<Vec<KindId>>,
    meter: Meter,
    /// The revision and the feature level up to which keys have been queued.
    position: Revision,
    level: u32,
    queue: Queue,
    costs: Costs,
    /// The keys for the slow lane, each with the time since which it waits. They count as busy in `queue`.
    slow_queue: FairQueue<(Item, Instant)>,
    slow_thread: SlowThread,
    /// At most one.
    slow_planning: FuturesUnordered<BoxFuture<'a, Planned>>,
    plans: FuturesUnordered<BoxFuture<'a, Finished>>,
    /// Plans that can wait for webhooks or the slow thread. They take no place in `plans`.
    waiting_plans: FuturesUnordered<BoxFuture<'a, Finished>>,
    /// The size of the unfinished plans, by namespace.
    unfinished_bytes: BTreeMap<String, usize>,
    unfinished_total: usize,
}

fn has_room(n_plans: usize, n_bytes: usize) -> bool {
    n_plans < PLANS_MAX || (n_plans < SMALL_PLANS_MAX && n_bytes < SMALL_PLANS_BYTES_MAX)
}

/// Runs the controllers of a lane until the leader is deposed, or the outcome of a plan is unknown.
pub(crate) async fn run(front: &Front, facts: &dyn FactSource, leader: LeaderId, lane: Lane, meter: Meter) -> End {
    let kinds = controllers::kinds_of(lane).map(Vec::from_iter);
    let mut watched: Vec<watch::Receiver<Revision>> = match &kinds {
        Some(kinds) => kinds.iter().map(|kind| front.store.watch(*kind)).collect(),
        None => vec![front.store.revisions()],
    };
    watched.iter_mut().for_each(watch::Receiver::mark_unchanged);
    let mut runner = Runner::new(front, leader, (lane, kinds), meter);
    loop {
        let known = facts.facts();
        let cost = runner.take_turn(&known);
        runner.start_slow_key(&known);
        meter.elapse(cost).await;
        let has_room = runner.has_room();
        let has_more = has_room && runner.queue.has_ready(Instant::now());
        let wake = tokio::select! {
            biased;
            Some(finished) = runner.plans.next() => Wake::Finished(finished),
            Some(finished) = runner.waiting_plans.next() => Wake::Finished(finished),
            Some(planned) = runner.slow_planning.next() => Wake::Planned(planned),
            is_open = crate::placing::changed(&mut watched) => if is_open { Wake::Changed } else { Wake::Closed },
            () = tokio::task::yield_now(), if has_more => Wake::Due,
            () = runner.queue.wait(), if has_room => Wake::Due,
        };
        // A lane that watches only some kinds is not woken by a new feature level.
        if matches!(wake, Wake::Changed) || cost >= TURN_BUDGET || runner.kinds.is_some() {
            watched.iter_mut().for_each(watch::Receiver::mark_unchanged);
            runner.read_events();
        }
        match wake {
            Wake::Planned(planned) => runner.accept(planned, true),
            Wake::Finished(finished) => match finished.result.as_ref().err().and_then(Failure::end) {
                Some(end) => return end,
                None => runner.conclude(finished),
            },
            Wake::Changed | Wake::Due => {}
            Wake::Closed => return End::Deposed,
        }
    }
}

impl<'a> Runner<'a> {
    fn new(front: &'a Front, leader: LeaderId, (lane, kinds): (Lane, Option<Vec<KindId>>), meter: Meter) -> Runner<'a> {
        let view = front.store.view();
        let mut runner = Runner {
            front,
            leader,
            lane,
            kinds,
            meter,
            position: view.revision(),
            level: view.state().feature_level(),
            queue: Queue::default(),
            costs: Costs::default(),
            slow_queue: FairQueue::default(),
            slow_thread: SlowThread::default(),
            slow_planning: FuturesUnordered::new(),
            plans: FuturesUnordered::new(),
            waiting_plans: FuturesUnordered::new(),
            unfinished_bytes: BTreeMap::new(),
            unfinished_total: 0,
        };
        runner.queue_all(&view);
        runner
    }

    fn has_room(&self) -> bool {
        has_room(self.plans.len(), self.unfinished_total)
    }

    /// Plans the next keys on this thread, and returns their cost.
    fn take_turn(&mut self, facts: &Facts) -> Duration {
        let mut total = Duration::ZERO;
        for _ in 0..KEYS_PER_TURN {
            if !self.has_room() || total >= TURN_BUDGET {
                break;
            }
            let now = Instant::now();
            let Some(item) = self.queue.pop(now) else { break };
            let n_bytes = self.front.store.view().get(&item.1).map_or(0, |record| record.json.len());
            if self.costs.is_slow(&item, n_bytes, now) {
                self.slow_queue.push(&item.1.namespace.clone(), (item, now));
                continue;
            }
            let planned = plan(self.front, facts, self.meter, item);
            total += planned.cost;
            self.accept(planned, false);
        }
        total
    }

    fn start_slow_key(&mut self, facts: &Facts) {
        if !self.slow_planning.is_empty() {
            return;
        }
        let Some((item, since)) = self.slow_queue.pop() else { return };
        let (waited, may_report) = (since.elapsed(), self.costs.may_report(&item, Instant::now()));
        let (front, facts, meter, thread) = (self.front.clone(), facts.clone(), self.meter, self.slow_thread.clone());
        let work = move || {
            let mut planned = plan(&front, &facts, meter, item);
            if may_report && waited + planned.cost >= slow::NOTICEABLE {
                report_delay(&front, &mut planned);
            }
            planned
        };
        let planning = async move {
            let planned = thread.run(work).await;
            meter.elapse(planned.cost).await;
            planned
        };
        self.slow_planning.push(planning.boxed());
    }

    fn charge(&mut self, namespace: &str, cost: Duration, is_slow: bool) {
        self.front.charge(namespace, Component::Controllers, cost);
        if is_slow {
            self.slow_queue.charge(namespace, cost);
        } else {
            self.queue.ready.charge(namespace, cost);
        }
    }

    /// Charges the cost of a plan, and starts to carry it out.
    fn accept(&mut self, planned: Planned, is_slow: bool) {
        let Planned { item, prepared, wake_after_ms, has_panicked, reports_delay, cost } = planned;
        let (namespace, now) = (item.1.namespace.clone(), Instant::now());
        self.charge(&namespace, cost, is_slow);
        self.costs.record(&item, cost, is_slow, now);
        if reports_delay {
            self.costs.note_reported(&item, now);
        }
        if has_panicked {
            self.queue.quarantine(&item, now);
        } else {
            self.queue.acquit(&item);
        }
        if let Some(ms) = wake_after_ms {
            self.queue.push_at(item.clone(), now + Duration::from_millis(ms as u64).min(WAKE_MAX));
        }
        if prepared.is_partial {
            self.queue.push(item.clone());
        }
        if prepared.is_empty() {
            return self.queue.done(&item);
        }
        let (front, leader, n_bytes, in_flight) = (self.front, self.leader, prepared.n_bytes, InFlight::start());
        self.count_unfinished(&namespace, |total| total + n_bytes);
        let thread = if is_slow || cost > slow::KEY_BUDGET { Some(self.slow_thread.clone()) } else { None };
        let meter = self.meter;
        let list = if prepared.is_slow() { &mut self.waiting_plans } else { &mut self.plans };
        let carrying_out = async move {
            let (result, cost) = prepared.carry_out(front, leader, (meter, thread.as_ref())).await;
            drop(in_flight);
            Finished { item, n_bytes, result, cost, is_slow }
        };
        list.push(carrying_out.boxed());
    }

    fn conclude(&mut self, Finished { item, n_bytes, result, cost, is_slow }: Finished) {
        let (controller, key) = &item;
        if !cost.is_zero() {
            self.charge(&key.namespace, cost, is_slow);
        }
        self.count_unfinished(&key.namespace, |total| total.saturating_sub(n_bytes));
        match result {
            Ok(()) => return self.queue.done(&item),
            Err(Failure::Refused(refusal)) => {
                tracing::debug!(%key, ?controller, ?refusal, "plan rejected; reconciling again");
            }
            Err(error) => tracing::warn!(%key, ?controller, %error, "failed to apply a plan"),
        }
        telemetry::metrics::RECONCILE_FAILURES.with_label_values(&[controller.name()]).inc();
        self.queue.failed(&item, Instant::now());
    }

    fn count_unfinished(&mut self, namespace: &str, change: impl FnOnce(usize) -> usize) {
        let before = self.unfinished_bytes.remove(namespace).unwrap_or(0);
        let total = change(before);
        self.unfinished_total = self.unfinished_total - before + total;
        if total > 0 {
            self.unfinished_bytes.insert(namespace.into(), total);
        }
        self.queue.ready.set_paused(namespace, total >= NAMESPACE_BYTES_MAX);
        self.slow_queue.set_paused(namespace, total >= NAMESPACE_BYTES_MAX);
    }

    fn queue_all(&mut self, view: &View) {
        controllers::keys_in(self.lane, view).into_iter().for_each(|item| self.queue.push(item));
    }

    /// Queues the keys that the events since the last call concern.
    fn read_events(&mut self) {
        let view = self.front.store.view();
        let position = std::mem::replace(&mut self.position, view.revision());
        // The controllers of a new level have not seen any key yet.
        if std::mem::replace(&mut self.level, view.state().feature_level()) != self.level {
            return self.queue_all(&view);
        }
        let kinds = self.kinds.clone().or_else(|| view.kinds_changed_after(position).map(Vec::from_iter));
        let Some(kinds) = kinds else { return self.queue_all(&view) };
        for kind in kinds {
            // The history does not reach back this far after a snapshot was installed.
            let Ok(events) = view.events_after(kind, position) else { return self.queue_all(&view) };
            for event in events {
                controllers::wakes_in(self.lane, &event, &view).into_iter().for_each(|item| self.queue.push(item));
            }
        }
    }
}

/// Counts a plan in its metric for as long as it exists.
struct InFlight;

impl InFlight {
    fn start() -> InFlight {
        telemetry::metrics::PLANS_IN_FLIGHT.inc();
        InFlight
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        telemetry::metrics::PLANS_IN_FLIGHT.dec();
    }
}

fn component(item: &Item) -> String {
    format!("{}-controller", item.0.name())
}

/// Reconciles a key, and admits the actions of its plan.
fn plan(front: &Front, facts: &Facts, meter: Meter, item: Item) -> Planned {
    let (mut stopwatch, (controller, key)) = (meter.start(), &item);
    let reconciled = contain::run(Unit::Reconcile, || {
        let (view, mut rng) = (front.store.view(), front.rng());
        let mut context = Context { view: &view, facts, now: front.now(), rng: &mut rng };
        let _timer = telemetry::metrics::RECONCILE_DURATION.with_label_values(&[controller.name()]).start_timer();
        controllers::reconcile(*controller, key, &mut context)
    });
    let has_panicked = reconciled.is_err();
    let (actions, wake_after_ms) = match reconciled {
        Ok(plan) => (plan.actions, plan.wake_after_ms),
        Err(panic) => (Vec::from_iter(panics::event(front, key, &component(&item), &panic)), None),
    };
    let prepared = Prepared::of(front, actions);
    let cost = stopwatch.lap(key);
    Planned { item, prepared, wake_after_ms, has_panicked, reports_delay: false, cost }
}

fn report_delay(front: &Front, planned: &mut Planned) {
    let view = front.store.view();
    let Some(record) = view.get(&planned.item.1) else { return };
    let event = contain::run(Unit::Reconcile, || {
        let warning = Event::warning("Throttled", slow::explanation(record, planned.cost));
        controllers::event(&view, record, &component(&planned.item), warning, front.now())
    });
    if let Ok(event) = event {
        planned.prepared.add_event(front, event);
        planned.reports_delay = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_plans_exceed_the_usual_number() {
        assert!(has_room(31, 100 << 20) && has_room(255, SMALL_PLANS_BYTES_MAX - 1));
        assert!(!has_room(32, SMALL_PLANS_BYTES_MAX) && !has_room(256, 0));
    }
}
