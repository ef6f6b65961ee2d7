//! Carries out a controller's plan. Most actions are proposed in batches. An action that a webhook reviews, or that
//! draws on a quota, is admitted later, in growing groups.

use crate::Meter;
use crate::proposals::{Failure, applied, decide, propose_all, transaction};
use crate::slow::SlowThread;
use api::quota::Specs;
use api::{Responses, Stop};
use controllers::Action;
use front::Front;
use objects::views::Object;
use objects::{Key, record, registry};
use state::{LeaderId, Txn};
use std::time::Duration;

/// Creations of one plan that wait for webhooks at once. The first goes alone, because the others would fail like it.
const REVIEWS_MAX: usize = 16;

/// The size of the writes of one plan. Further actions are left to the next plan.
const PLAN_BYTES_MAX: usize = 4 << 20;

pub(crate) struct Prepared {
    pub(crate) n_bytes: usize,
    /// Some actions were left out.
    pub(crate) is_partial: bool,
    /// With whether the plan fails without it. Events are not worth failing for.
    batched: Vec<(Txn, bool)>,
    single: Vec<Action>,
    /// The events that follow a single creation, with its position.
    reports: Vec<(usize, Action)>,
    result: Result<(), Failure>,
}

fn place_of(action: &Action) -> Option<Key> {
    if let Some(record) = action.reviewed_deletion() {
        return Some(Key::new(record.key.kind, &record.key.namespace, ""));
    }
    action.charged().map(|(kind, object)| Key::new(kind, Object::of(object).namespace(), ""))
}

/// Keeps the first failure, unless a later one ends all work.
fn note(result: &mut Result<(), Failure>, error: Failure) {
    if result.is_ok() || error.end().is_some() {
        *result = Err(error);
    }
}

/// Admits one creation. Adds the CPU time of its admission to `cost`.
async fn admit(
    front: &Front,
    action: &Action,
    (meter, thread): (Meter, Option<&SlowThread>),
    cost: &mut Duration,
) -> Result<Option<Txn>, Failure> {
    let (drawn, mut responses) = (front.draw(), Responses::default());
    let Some(place) = place_of(action) else { return Ok(None) };
    loop {
        let admit = {
            let (front, action, responses, place) = (front.clone(), action.clone(), responses.clone(), place.clone());
            move || {
                let mut stopwatch = meter.start();
                (decide(&front, action, drawn, &responses), stopwatch.lap(&place))
            }
        };
        let (decided, spent) = match thread {
            Some(thread) => thread.run(admit).await,
            None => admit(),
        };
        *cost += spent;
        match decided {
            Ok(txn) => return Ok(txn),
            Err(Stop::Fail(status)) => return Err(status.into()),
            Err(Stop::Call(calls)) => {
                front.make_calls(calls, &mut responses).await;
            }
        }
    }
}

/// The result of each creation, in their order.
async fn propose_admitted(
    front: &Front,
    leader: LeaderId,
    admitted: Vec<Result<Option<Txn>, Failure>>,
    specs: &Specs,
) -> Vec<Result<(), Failure>> {
    let txns = admitted.iter().flatten().flatten().cloned().collect();
    let mut proposed = front.propose_charged_as(leader, txns, specs).await.into_iter();
    let result = |admitted: Result<Option<Txn>, Failure>| match admitted? {
        Some(_) => applied(proposed.next().expect("each transaction has a result")?),
        None => Ok(()),
    };
    admitted.into_iter().map(result).collect()
}

fn rejection_event(front: &Front, action: &Action, failure: &Failure) -> Option<Txn> {
    let Failure::Admission(status) = failure else { return None };
    let event = controllers::rejection_event(action, &status.message, &front.store.view(), front.now())?;
    transaction(front, event).ok().flatten()
}

impl Prepared {
    pub(crate) fn of(front: &Front, actions: Vec<Action>) -> Prepared {
        let (batched, single, reports) = Default::default();
        let mut prepared = Prepared { n_bytes: 0, is_partial: false, batched, single, reports, result: Ok(()) };
        if actions.is_empty() {
            return prepared;
        }
        let (view, mut follows_single) = (front.store.view(), false);
        let has_hooks =
            |place: &Key| crd::kind_by_id(&view, place.kind).is_none_or(|kind| api::hooks::may_apply(&view, kind));
        for action in actions {
            let (is_event, place) = (action.kind() == registry::EVENT, place_of(&action));
            if std::mem::take(&mut follows_single) && is_event {
                prepared.reports.push((prepared.single.len() - 1, action));
                continue;
            }
            if prepared.n_bytes >= PLAN_BYTES_MAX && !is_event {
                prepared.is_partial = true;
                break;
            }
            // It is admitted when its quota has counted the previous group.
            let is_charged = action.reviewed_deletion().is_none();
            if is_charged && place.as_ref().is_some_and(|place| api::quota::applies(&view, place)) {
                prepared.add_single(action);
                follows_single = true;
                continue;
            }
            let kept = if place.as_ref().is_some_and(has_hooks) { Some(action.clone()) } else { None };
            match (decide(front, action, front.draw(), &Responses::default()), kept) {
                (Err(_), Some(kept)) => {
                    prepared.add_single(kept);
                    follows_single = true;
                }
                (Ok(txn), _) => {
                    prepared.n_bytes += txn.as_ref().map_or(0, Txn::object_bytes);
                    prepared.batched.extend(txn.map(|txn| (txn, !is_event)));
                }
                (Err(Stop::Fail(status)), _) if !is_event => note(&mut prepared.result, status.into()),
                // A webhook was configured a moment ago.
                (Err(Stop::Call(_)), _) => {
                    note(&mut prepared.result, objects::Status::unavailable("admission has changed").into())
                }
                (Err(error), _) => tracing::debug!(?error, "an event could not be written"),
            }
        }
        prepared
    }

    fn add_single(&mut self, action: Action) {
        self.n_bytes += action.charged().map_or(0, |(_, object)| record::encode(object).len());
        self.single.push(action);
    }

    pub(crate) fn add_event(&mut self, front: &Front, event: Action) {
        self.batched.extend(transaction(front, event).ok().flatten().map(|txn| (txn, false)));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batched.is_empty() && self.single.is_empty() && self.result.is_ok()
    }

    /// Whether it may wait for a webhook.
    pub(crate) fn is_slow(&self) -> bool {
        !self.single.is_empty()
    }

    /// Returns the first failure, if any, and the cost of admitting the single creations. With a `thread`, they are
    /// admitted there.
    pub(crate) async fn carry_out(
        self,
        front: &Front,
        leader: LeaderId,
        (meter, thread): (Meter, Option<&SlowThread>),
    ) -> (Result<(), Failure>, Duration) {
        let Prepared { mut batched, single, reports, mut result, .. } = self;
        let mut done: Vec<Result<(), Failure>> = Vec::new();
        let mut costs = vec![Duration::ZERO; single.len()];
        // A denied deletion says nothing about the next object.
        let is_passed = |(action, result): (&Action, &Result<(), Failure>)| match result {
            Err(Failure::Admission(status)) => action.reviewed_deletion().is_some() && status.code < 500,
            result => result.is_ok(),
        };
        while done.len() < single.len() && single.iter().zip(&done).all(is_passed) {
            let namespace = single.iter().find_map(place_of).map(|place| place.namespace).unwrap_or_default();
            let specs = Specs::of(&namespace, &front.store.view());
            let next = single.iter().zip(&mut costs).skip(done.len()).take(done.len().clamp(1, REVIEWS_MAX));
            let creations = Vec::from_iter(next.map(|(action, cost)| admit(front, action, (meter, thread), cost)));
            done.extend(propose_admitted(front, leader, futures::future::join_all(creations).await, &specs).await);
        }
        let confirmed = reports.into_iter().filter(|(at, _)| done.get(*at).is_some_and(Result::is_ok));
        batched.extend(confirmed.filter_map(|(_, event)| Some((transaction(front, event).ok()??, false))));
        for (action, failure) in single.iter().zip(done).filter_map(|(action, done)| Some((action, done.err()?))) {
            let event = if result.is_ok() { rejection_event(front, action, &failure) } else { None };
            batched.extend(event.map(|txn| (txn, false)));
            note(&mut result, failure);
        }
        let (txns, matters): (Vec<Txn>, Vec<bool>) = batched.into_iter().unzip();
        for (answer, matters) in propose_all(front, leader, txns).await.into_iter().zip(matters) {
            match answer {
                Err(error) if matters || error.is_fence() => note(&mut result, error),
                Err(error) => tracing::debug!(%error, "an event was not written"),
                Ok(()) => {}
            }
        }
        (result, costs.into_iter().sum())
    }
}
