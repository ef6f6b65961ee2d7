//! Carries out a controller's plan. Most actions are proposed in batches. A creation that a webhook reviews, or that
//! draws on a quota, is proposed by itself.

use crate::proposals::{Failure, decide, propose, propose_all, transaction};
use api::{Responses, Stop};
use controllers::Action;
use front::Front;
use objects::{Key, ValueExt, registry};
use state::{LeaderId, Txn};

/// Creations of one plan that wait for webhooks at once. The first goes alone, because the others would fail like it.
const REVIEWS_MAX: usize = 16;

pub(crate) struct Prepared {
    /// With whether the plan fails without it. Events are not worth failing for.
    batched: Vec<(Txn, bool)>,
    single: Vec<Action>,
    /// The events that follow a single creation, with its position.
    reports: Vec<(usize, Action)>,
    result: Result<(), Failure>,
}

fn place_of(action: &Action) -> Option<Key> {
    action.charged().map(|(kind, object)| Key::new(kind, object.text("metadata.namespace"), ""))
}

/// Keeps the first failure, unless a later one ends all work.
fn note(result: &mut Result<(), Failure>, error: Failure) {
    if result.is_ok() || error.end().is_some() {
        *result = Err(error);
    }
}

async fn create(front: &Front, leader: LeaderId, action: &Action) -> Result<(), Failure> {
    let (drawn, mut responses) = (front.draw(), Responses::default());
    let Some(place) = place_of(action) else { return Ok(()) };
    loop {
        let turn = front.quota_turn(&place).await;
        match decide(front, action.clone(), drawn, &responses) {
            Ok(Some(txn)) => return propose(front, leader, txn).await,
            Ok(None) => return Ok(()),
            Err(Stop::Fail(status)) => return Err(status.into()),
            Err(Stop::Call(calls)) => {
                drop(turn);
                front.make_calls(calls, &mut responses).await;
            }
        }
    }
}

fn rejection_event(front: &Front, action: &Action, failure: &Failure) -> Option<Txn> {
    let Failure::Admission(status) = failure else { return None };
    let event = controllers::rejection_event(action, &status.message, &front.store.view(), front.now())?;
    transaction(front, event).ok().flatten()
}

impl Prepared {
    pub(crate) fn of(front: &Front, actions: Vec<Action>) -> Prepared {
        let mut prepared = Prepared { batched: Vec::new(), single: Vec::new(), reports: Vec::new(), result: Ok(()) };
        let (view, mut follows_single) = (front.store.view(), false);
        let has_hooks = api::hooks::are_configured(&view);
        for action in actions {
            let (is_event, place) = (action.kind() == registry::EVENT, place_of(&action));
            if std::mem::take(&mut follows_single) && is_event {
                prepared.reports.push((prepared.single.len() - 1, action));
                continue;
            }
            let has_quota = place.as_ref().is_some_and(|place| api::quota::applies(&view, place));
            let kept = (place.is_some() && (has_hooks || has_quota)).then(|| action.clone());
            match (decide(front, action, front.draw(), &Responses::default()), kept) {
                (decided, Some(kept)) if has_quota || decided.is_err() => {
                    prepared.single.push(kept);
                    follows_single = true;
                }
                (Ok(txn), _) => prepared.batched.extend(txn.map(|txn| (txn, !is_event))),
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

    /// Whether it may wait for a webhook.
    pub(crate) fn is_slow(&self) -> bool {
        !self.single.is_empty()
    }

    /// Returns the first failure, if any.
    pub(crate) async fn carry_out(self, front: &Front, leader: LeaderId) -> Result<(), Failure> {
        let Prepared { mut batched, single, reports, mut result } = self;
        let mut done: Vec<Result<(), Failure>> = Vec::new();
        while done.len() < single.len() && done.iter().all(Result::is_ok) {
            let next = single[done.len()..].iter().take(done.len().clamp(1, REVIEWS_MAX));
            done.extend(futures::future::join_all(next.map(|action| create(front, leader, action))).await);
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
        result
    }
}
