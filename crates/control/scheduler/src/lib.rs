//! Placement: decides which node each waiting pod should run on.
//!
//! Pure. Everything it knows arrives as arguments and everything it wants is in the returned
//! `Decision`s. It reads no clock, and does not know that Raft exists or that a binding may be refused.
//!
//! `ranking` filters and scores every node over dense columns. `filter`, `score`, `affinity`, `spread` and `resources`
//! define the same rules plainly: they explain a decision, and the tests compare the two.

mod affinity;
mod columns;
mod explain;
mod filter;
mod gang;
mod model;
mod node;
mod pass;
mod pod;
mod preemption;
mod queue;
mod ranking;
mod rebalance;
mod relations;
mod relocation;
mod reservations;
mod resources;
mod score;
mod spread;
mod tallies;
mod verdict;
mod volume_drivers;
mod volumes;

#[cfg(test)]
mod tests;

pub use explain::NodeReport;
pub use model::{KINDS, Model};
pub use node::NodeInfo;
pub use objects::needs::Resources;
pub use pod::PodInfo;
pub use rebalance::Move;
pub use relocation::Relocation;
pub use verdict::{News, Verdicts};

use model::Standing;
use objects::Key;
use queue::Cure;
use std::time::Duration;

/// The CPU time after which a round starts no further pod. A new pod waits for the round in progress.
const ROUND_TIME: Duration = Duration::from_millis(25);
/// The CPU time by which a namespace may be ahead of the others in a round.
pub const ROUND_BUDGET: Duration = Duration::from_millis(100);

/// The name of the scheduler that pods ask for by default; others are left to their own.
pub const NAME: &str = objects::scheduling::DEFAULT_SCHEDULER;

/// What became of one waiting pod.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    Bind {
        pod: Key,
        node: String,
    },
    /// The members of a gang, each with its node.
    BindTogether(Vec<(Key, String)>),
    /// The pod fits on the node once the victims are gone. There are none if the pods in its way are already leaving.
    Preempt {
        pod: Key,
        node: String,
        victims: Vec<Key>,
        /// Why it fits nowhere now.
        message: String,
    },
    /// No node fits; the text is what `kubectl describe` shows.
    Unschedulable {
        pod: Key,
        message: String,
    },
    /// The pod does not want to be placed before its scheduling gates are gone.
    Gated {
        pod: Key,
    },
}

/// One pod that looks for a node, with what is counted once for it rather than once per node.
pub(crate) struct Case<'a> {
    pub(crate) model: &'a Model,
    pub(crate) pod: &'a PodInfo,
    pub(crate) spread: Vec<spread::Counted<'a>>,
    pub(crate) affinity: affinity::Counted<'a>,
    pub(crate) volumes: volumes::Needs<'a>,
}

impl<'a> Case<'a> {
    pub(crate) fn new(model: &'a Model, pod: &'a PodInfo) -> Case<'a> {
        Case {
            model,
            pod,
            spread: spread::count_hard(model, pod),
            affinity: affinity::count(model, pod),
            volumes: volumes::needs(model, pod),
        }
    }
}

/// Places the waiting pods, most important first and about `n_max` of them; each placement counts for those after it.
/// A pod that fits nowhere is tried again only after a change that could help it.
pub fn place(model: &mut Model, n_max: usize) -> Vec<Decision> {
    place_metered(model, n_max, |_| Duration::ZERO)
}

/// The same within `ROUND_TIME`. `cost_of` is called after each pod or gang, and returns the time that it took.
///
/// A namespace that has used `ROUND_BUDGET` more than another one in the round waits for it, whatever its priorities.
pub fn place_metered(model: &mut Model, n_max: usize, mut cost_of: impl FnMut(&Key) -> Duration) -> Vec<Decision> {
    model.wake();
    let mut decisions = model.place_released();
    let round = model.queue.round(n_max);
    let positions: Vec<Duration> = round.iter().map(|key| model.queue.shares.position(&key.namespace)).collect();
    let least = positions.iter().min().copied().unwrap_or_default();
    model.queue.shares.advance(least);
    model.queue.deferred.clear();
    let mut spent = Duration::ZERO;
    for (key, position) in round.into_iter().zip(positions) {
        // An earlier member of its gang may have decided it.
        let Some(pod) = model.pod(&key).filter(|_| model.queue.is_active(&key)) else { continue };
        if spent >= ROUND_TIME || position >= least + ROUND_BUDGET {
            model.queue.deferred.push(key);
            continue;
        }
        model.working_on = Some(key);
        stdx::contain::panic_if_planted(stdx::contain::Unit::Schedule, &pod.key.name);
        match &pod.gang {
            Some(gang) => decisions.extend(model.place_gang(&pod, gang)),
            None => decisions.push(place_one(model, &pod)),
        }
        let cost = cost_of(&pod.key);
        model.queue.shares.charge(&pod.key.namespace, cost);
        spent += cost;
    }
    model.working_on = None;
    decisions.extend(std::mem::take(&mut model.gated).into_iter().map(|pod| Decision::Gated { pod }));
    decisions
}

/// A nomination holds no room against a pod of higher priority, even one that may not preempt.
fn take_nominated_room(model: &mut Model, pod: &PodInfo) -> Option<columns::Slot> {
    let (lower, news) =
        (Some(model.nominated_below(pod.priority)).filter(|lower| !lower.is_empty())?, model.news.clone());
    lower.iter().for_each(|(other, _)| model.relocate(other, None));
    let best = model.rank(pod).best();
    lower.iter().for_each(|(other, slot)| model.relocate(other, Some(*slot)));
    model.news = news;
    lower.iter().filter(|(_, slot)| Some(*slot) == best).for_each(|(other, _)| model.forget(other));
    best
}

fn place_one(model: &mut Model, pod: &PodInfo) -> Decision {
    let (key, held) = (pod.key.clone(), model.node_of(&pod.key));
    let before = held.map(|_| model.news.clone());
    let nominated = held.map(|slot| model.columns.places[slot].name.clone()).or(pod.nominated.clone());
    model.stand(&key, None, Standing::Stored);
    if nominated.is_none()
        && let Some(slot) = model.best_for_plain_pod(pod)
    {
        return Decision::Bind { node: model.assume_on(&key, slot), pod: key };
    }
    let ranking = model.rank(pod);
    let freed = nominated
        .as_ref()
        .and_then(|name| model.columns.slots.get(name))
        .copied()
        .filter(|slot| ranking.score(*slot).is_some());
    if let Some(slot) = freed.or_else(|| ranking.best()) {
        return Decision::Bind { node: model.assume_on(&key, slot), pod: key };
    }
    if let Some(slot) = (!pod.may_preempt).then(|| take_nominated_room(model, pod)).flatten() {
        return Decision::Bind { node: model.assume_on(&key, slot), pod: key };
    }
    let message = ranking.explanation.to_string();
    let Some((slot, victims)) = model.cheapest_victims(pod, nominated.as_deref()) else {
        model.queue.park(&key, &ranking.explanation.cures());
        return Decision::Unschedulable { pod: key, message };
    };
    model.stand(&key, Some(slot), Standing::Nominated);
    // A pod that keeps its nomination has made no room for another.
    if let Some(before) = before.filter(|_| held == Some(slot)) {
        model.news = before;
    }
    let victims: Vec<_> = victims.into_iter().filter(|victim| model.evict(&victim.key)).collect();
    victims.iter().for_each(|victim| model.charge_budgets(victim));
    model.queue.park(&key, &Cure::ALL);
    let node = model.columns.places[slot].name.to_string();
    Decision::Preempt { pod: key, node, victims: victims.iter().map(|victim| victim.key.clone()).collect(), message }
}
