//! Runs the scheduler. Every master keeps its model current; the leader decides the next round while the last one commits.

use crate::meter::Meter;
use crate::placements::{self, Verdict};
use crate::proposals::{End, Failure, propose_all};
use crate::rations::Rations;
use front::Front;
use front::accounting::Component;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use objects::Key;
use objects::views::Pod;
use scheduler::{Decision, Model, News, Verdicts};
use state::{LeaderId, Txn, View};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use stdx::contain::{self, Panic, Unit};
use telemetry::metrics::{SCHEDULER_DECISIONS, SCHEDULER_DURATION};
use tokio::time::Instant;

/// Pods placed in one round, so that the first are bound before the last are decided.
const ROUND_MAX: usize = 128;
/// Rounds that commit at once. While that many do, new pods gather for a larger round.
const IN_FLIGHT_MAX: usize = 2;
/// The time to parse a pod and encode its update. That follows the round, so the round counts this estimate.
const WRITE_PER_KIB: Duration = Duration::from_micros(25);
/// The pause after a proposal that could not be made.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// A follower applies events in batches, which spares it the states of a pod that last only a moment.
const FOLLOW_EVERY: Duration = Duration::from_millis(100);
/// For settings, the rations of verdicts, the time-outs of gangs, and the rebalancer.
const TICK: Duration = Duration::from_secs(1);

/// What must be undone if a transaction is refused.
enum Sent {
    Placement { pods: Vec<Key>, victims: Vec<Key> },
    Verdict(Key, Verdict),
    Other,
}

#[derive(Default)]
struct Placing {
    model: Model,
    verdicts: Verdicts,
    /// New verdicts. They move to `held` in their turn.
    queued: Rations<Verdict>,
    /// Verdicts that have not been written yet, by pod.
    held: BTreeMap<Key, Verdict>,
    /// By the number of the round.
    in_flight: BTreeMap<u64, Vec<Sent>>,
    n_rounds: u64,
    /// The objects that caused a panic.
    suspects: BTreeMap<Key, Suspect>,
}

struct Suspect {
    n_panics: u32,
    /// The model excludes the object until then.
    retry_at: Instant,
    /// The last panic, until its event is written.
    unreported: Option<Panic>,
}

/// Runs for ever. After a panic, it builds a new model without the object that caused it.
pub async fn schedule(front: Front, meter: Meter) {
    let mut placing = Placing::default();
    while let Err(panic) = contain::future(Unit::Schedule, follow_or_lead(&front, meter, &mut placing)).await {
        let mut suspects = std::mem::take(&mut placing.suspects);
        match placing.model.suspect() {
            Some(key) => {
                let n_panics = suspects.get(key).map_or(1, |known| known.n_panics.saturating_add(1));
                let retry_at = Instant::now() + Duration::from_millis(crate::panics::BACKOFF.delay_ms(n_panics));
                suspects.insert(key.clone(), Suspect { n_panics, retry_at, unreported: Some(panic) });
            }
            None => tokio::time::sleep(TICK).await,
        }
        placing = Placing { model: Model::excluding(suspects.keys().cloned()), suspects, ..Placing::default() };
    }
}

async fn follow_or_lead(front: &Front, meter: Meter, placing: &mut Placing) {
    let mut leadership = front.store.leadership();
    let mut watched = scheduler::KINDS.map(|kind| front.store.watch(kind));
    loop {
        let follow = async {
            loop {
                watched.iter_mut().for_each(|changes| changes.mark_unchanged());
                placing.model.sync(&front.store.view());
                tokio::time::sleep(FOLLOW_EVERY).await;
                if !changed(&mut watched).await {
                    return;
                }
            }
        };
        let active = tokio::select! {
            biased;
            now = leadership.wait_for(|now| now.active.is_some()) => now.ok().and_then(|now| now.active),
            () = follow => None,
        };
        let Some(leader) = active else { return };
        let work = async {
            while crate::settle(front, leader).await.is_ok() && placing.lead(front, leader, meter).await == End::Unsure
            {
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            _ = leadership.wait_for(|now| now.active != Some(leader)) => {}
            () = work => {}
        }
    }
}

/// Returns `false` once the store is gone.
pub(crate) async fn changed(watched: &mut [tokio::sync::watch::Receiver<objects::Revision>]) -> bool {
    if let [only] = watched {
        return only.changed().await.is_ok();
    }
    futures::future::select_all(watched.iter_mut().map(|changes| Box::pin(changes.changed()))).await.0.is_ok()
}

impl Placing {
    /// Everything that this master proposed before is applied or void by now.
    async fn lead(&mut self, front: &Front, leader: LeaderId, meter: Meter) -> End {
        let mut watched = scheduler::KINDS.map(|kind| front.store.watch(kind));
        self.model.sync(&front.store.view());
        std::mem::take(&mut self.in_flight)
            .into_values()
            .flatten()
            .for_each(|sent| self.undo(sent, &front.store.view()));
        self.held.clear();
        self.queued = Rations::default();
        self.model.reset();
        let mut rounds: FuturesUnordered<BoxFuture<(u64, Vec<Result<(), Failure>>)>> = FuturesUnordered::new();
        let (mut evictions, mut next_tick, mut rebalanced) = (FuturesUnordered::new(), Instant::now(), Instant::now());
        loop {
            watched.iter_mut().for_each(|changes| changes.mark_unchanged());
            let (view, mut writes) = (front.store.view(), Vec::new());
            self.model.sync(&view);
            if Instant::now() >= next_tick {
                next_tick = Instant::now() + TICK;
                self.queued.start_period();
                writes.extend(self.review_suspects(front, &view));
                self.verdicts.retain(|pod| self.model.waits(pod));
                let expired = self.model.gang_deadlines().into_iter().filter(|(_, deadline)| *deadline <= front.now());
                writes.extend(
                    expired.filter_map(|(pod, _)| Some((Sent::Other, placements::gang_timeout(front, &view, &pod)?))),
                );
                if rebalanced.elapsed().as_millis() >= self.model.settings.rebalance_interval_ms as u128
                    && evictions.is_empty()
                {
                    rebalanced = Instant::now();
                    evictions.extend(self.model.moves(&view).into_iter().filter_map(|one| {
                        Some(placements::rebalance(front, leader, view.get(&one.pod)?.clone(), one.why))
                    }));
                }
            }
            let mut cost = Duration::ZERO;
            if self.model.has_work() {
                writes.extend(self.decide(front, &view, meter, &mut cost));
            }
            let wake_at = self.due_verdicts(front, &view, &mut writes).map_or(next_tick, |at| at.min(next_tick));
            // Whatever is replaced while a view is held is kept in memory, and copied.
            drop(view);
            meter.elapse(cost).await;
            if !writes.is_empty() {
                let ((sent, txns), number): ((Vec<Sent>, Vec<Txn>), _) = (writes.into_iter().unzip(), self.n_rounds);
                self.in_flight.insert(number, sent);
                self.n_rounds += 1;
                rounds.push(async move { (number, propose_all(front, leader, txns).await) }.boxed());
            }
            let (has_room, has_work) = (rounds.len() < IN_FLIGHT_MAX, self.model.has_work());
            let done = tokio::select! {
                biased;
                Some(done) = rounds.next() => done,
                Some(()) = evictions.next() => continue,
                () = tokio::task::yield_now(), if has_room && has_work => continue,
                is_open = changed(&mut watched), if has_room => if is_open { continue } else { return End::Deposed },
                () = tokio::time::sleep_until(wake_at), if has_room => continue,
            };
            if let Some(end) = done.1.iter().find_map(|answer| answer.as_ref().err()?.end()) {
                return end;
            }
            if self.conclude(front, done) {
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }

    /// Tries the suspects again whose time has come, and returns the events about new ones.
    fn review_suspects(&mut self, front: &Front, view: &View) -> Vec<(Sent, Txn)> {
        let mut events = Vec::new();
        for (key, suspect) in &mut self.suspects {
            if let Some(panic) = suspect.unreported.take() {
                events.extend(
                    crate::panics::event_txn(front, key, scheduler::NAME, &panic).map(|txn| (Sent::Other, txn)),
                );
            }
            if suspect.retry_at <= Instant::now() || view.get(key).is_none() {
                self.model.include(key, view);
            }
        }
        self.suspects.retain(|key, _| view.get(key).is_some());
        events
    }

    /// Decides a round, and adds its cost to `total`.
    fn decide(&mut self, front: &Front, view: &View, meter: Meter, total: &mut Duration) -> Vec<(Sent, Txn)> {
        let timer = SCHEDULER_DURATION.start_timer();
        let (mut stopwatch, mut expensive) = (meter.start(), None);
        let decisions = scheduler::place_metered(&mut self.model, ROUND_MAX, |pod| {
            let cost = stopwatch.lap(pod);
            front.charge(&pod.namespace, Component::Scheduler, cost);
            *total += cost;
            if cost > scheduler::ROUND_BUDGET {
                expensive = Some(pod.clone());
            }
            cost + view.get(pod).map_or(Duration::ZERO, |record| WRITE_PER_KIB * (record.json.len() >> 10) as u32)
        });
        timer.observe_duration();
        let event = expensive.and_then(|pod| placements::throttled(front, view, &pod));
        let mut writes = Vec::from_iter(event.map(|txn| (Sent::Other, txn)));
        for decision in decisions {
            let (result, n) = match &decision {
                Decision::Bind { .. } => ("scheduled", 1),
                Decision::BindTogether(all) => ("scheduled", all.len() as u64),
                Decision::Preempt { .. } => ("preempting", 1),
                Decision::Unschedulable { .. } => ("unschedulable", 1),
                Decision::Gated { .. } => ("gated", 1),
            };
            SCHEDULER_DECISIONS.with_label_values(&[result]).inc_by(n);
            let mut bind = |all: Vec<(Key, String)>| {
                let txn = placements::bindings(front, view, &all);
                writes.push((
                    Sent::Placement { pods: all.into_iter().map(|(pod, _)| pod).collect(), victims: Vec::new() },
                    txn,
                ));
            };
            match decision {
                Decision::Bind { pod, node } => bind(vec![(pod, node)]),
                Decision::BindTogether(all) => bind(all),
                Decision::Unschedulable { pod, message } => {
                    self.report(pod, Verdict { message, nominated: None }, view)
                }
                Decision::Preempt { pod, node, victims, message } if victims.is_empty() => {
                    self.report(pod, Verdict { message, nominated: Some(node) }, view)
                }
                Decision::Preempt { pod, node, victims, message } => {
                    self.queued.cancel(&pod);
                    self.held.remove(&pod);
                    let txn = placements::preemption(
                        front,
                        view,
                        &pod,
                        &Verdict { message, nominated: Some(node) },
                        &victims,
                    );
                    writes.push((Sent::Placement { pods: vec![pod], victims }, txn));
                }
                // A gated pod that is changed meanwhile is looked at again for that.
                Decision::Gated { pod } => {
                    writes.extend(placements::gate(front, view, &pod).map(|txn| (Sent::Other, txn)))
                }
            }
        }
        writes
    }

    /// A change of a nomination does not wait for its turn, because other clients count the room that it holds.
    fn report(&mut self, pod: Key, verdict: Verdict, view: &View) {
        let was_nominated =
            view.get(&pod).is_some_and(|record| record.view::<Pod>().status().nominated_node_name().is_some());
        if was_nominated || verdict.nominated.is_some() || self.held.contains_key(&pod) {
            self.queued.cancel(&pod);
            self.held.insert(pod, verdict);
        } else {
            self.queued.push(pod, verdict);
        }
    }

    /// Adds the verdicts whose time has come, and returns when the next one is due.
    fn due_verdicts(&mut self, front: &Front, view: &View, writes: &mut Vec<(Sent, Txn)>) -> Option<Instant> {
        let (now, mut soonest_ms) = (front.now(), None);
        let needs_write = |pod: &Key, verdict: &Verdict| {
            self.model.is_parked(pod) && view.get(pod).is_some_and(|record| !placements::is_stated(record, verdict))
        };
        self.held.extend(self.queued.take(needs_write));
        self.held.retain(|pod, verdict| {
            // A pod that is tried again gets a new verdict.
            if !self.model.is_parked(pod) {
                return false;
            }
            let Some(record) = view.get(pod) else { return false };
            // A new pod does not inherit the back-off of an earlier one with its name.
            let is_reported = record.view::<Pod>().status().conditions().find("PodScheduled").is_set();
            if is_reported && let News::After { ms } = self.verdicts.judge(pod, "", &verdict.message, now) {
                soonest_ms = Some(ms.min(soonest_ms.unwrap_or(ms)));
                return true;
            }
            writes.extend(
                placements::verdict(front, view, record, verdict)
                    .map(|txn| (Sent::Verdict(pod.clone(), verdict.clone()), txn)),
            );
            false
        });
        soonest_ms.map(|ms| Instant::now() + Duration::from_millis(ms as u64))
    }

    /// Returns whether a proposal failed for another reason than a conflict.
    fn conclude(&mut self, front: &Front, (number, answers): (u64, Vec<Result<(), Failure>>)) -> bool {
        let (view, is_failing) =
            (front.store.view(), answers.iter().any(|answer| matches!(answer, Err(Failure::Store(_)))));
        let mut placed_later = None;
        for (sent, answer) in self.in_flight.remove(&number).into_iter().flatten().zip(answers) {
            match (sent, answer) {
                (Sent::Verdict(pod, _), Ok(())) => self.verdicts.told(&pod, front.now()),
                (_, Ok(())) => {}
                (mut sent, Err(error)) => {
                    if let Sent::Placement { pods, .. } = &mut sent {
                        let later = placed_later.get_or_insert_with(|| self.placed_after(number));
                        pods.retain(|pod| !later.contains(pod));
                    }
                    tracing::debug!(%error, "scheduling decision rejected");
                    self.model.sync(&view);
                    self.undo(sent, &view);
                }
            }
        }
        is_failing
    }

    /// The pods that later rounds place. A refusal must not free their room: it can be about a deleted pod of the same name.
    fn placed_after(&self, number: u64) -> BTreeSet<Key> {
        let pods = |sent: &Sent| match sent {
            Sent::Placement { pods, .. } => pods.clone(),
            Sent::Verdict(..) | Sent::Other => Vec::new(),
        };
        self.in_flight.range(number + 1..).flat_map(|(_, round)| round).flat_map(pods).collect()
    }

    fn undo(&mut self, sent: Sent, view: &View) {
        match sent {
            Sent::Placement { pods, victims } => {
                victims.iter().for_each(|victim| self.model.reload(victim, view));
                pods.iter().for_each(|pod| self.model.forget(pod));
            }
            Sent::Verdict(pod, verdict) => drop(self.held.entry(pod).or_insert(verdict)),
            Sent::Other => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::House;
    use objects::{json, registry};

    /// Decides one round, and returns the number of verdicts that are due.
    fn round(placing: &mut Placing, house: &House) -> usize {
        let (view, mut writes) = (house.front.store.view(), Vec::new());
        placing.model.sync(&view);
        placing.decide(&house.front, &view, Meter::Modelled(|_| Duration::ZERO), &mut Duration::default());
        placing.due_verdicts(&house.front, &view, &mut writes);
        writes.len()
    }

    fn add_pod(house: &House, name: &str, nominated: Option<&str>) {
        let pod = json!({"metadata": {"name": name, "namespace": "default"}, "spec": {"schedulerName": scheduler::NAME}, "status": {"nominatedNodeName": nominated}});
        let op =
            state::Op::Create { key: Key::new(registry::POD, "default", name), object: objects::record::encode(&pod) };
        house.fake.apply(&Txn { ops: vec![op], ..Txn::default() });
    }

    /// A namespace without nodes that has spent its ration.
    fn crowded() -> (Placing, House) {
        let (mut placing, house) = (Placing::default(), House::new());
        (0..3 * ROUND_MAX).for_each(|i| add_pod(&house, &format!("p{i}"), None));
        assert_eq!((0..3).map(|_| round(&mut placing, &house)).sum::<usize>(), 250);
        (placing, house)
    }

    #[test]
    fn a_queued_verdict_is_dropped_once_its_pod_could_fit() {
        let (mut placing, house) = crowded();
        house.node("a");
        placing.queued.start_period();
        assert_eq!(round(&mut placing, &house), ROUND_MAX - 110, "only the pods of this round that did not fit");
        assert!(placing.queued.take(|_, _| false).is_empty());
    }

    #[test]
    fn a_lost_nomination_is_reported_at_once() {
        let (mut placing, house) = crowded();
        add_pod(&house, "plain", None);
        add_pod(&house, "nominee", Some("gone"));
        assert_eq!(round(&mut placing, &house), 1);
    }
}
