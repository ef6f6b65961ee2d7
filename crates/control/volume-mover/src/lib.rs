//! The leader's part in moving volumes: starts the requested moves in turn, advances them, and expires the old copies.
//!
//! Pure: reads a `View` and returns a `Round`. It is no ordinary controller, because it needs the scheduler's model, and
//! evicts pods through the API. docs/internals/moves.md describes the design.

mod group;
mod old_copies;
mod pulls;
mod start;
#[cfg(test)]
mod tests;
mod writes;

pub use pulls::Pull;

use api::move_plan::Plan;
use controllers::Action;
use group::Group;
use objects::stored::Unreadable;
use objects::views::PersistentVolume;
use objects::volumes::moves::is_moving;
use objects::{Event, Key, KindId, Record, Revision, Timestamp, registry};
use scheduler::{Model, PodInfo, Relocation};
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use stdx::contain::{self, Unit};
use volume_moves::{Move, Phase, Request};

/// The kinds whose changes start or advance a move at once. Everything else is noticed by the next periodic round.
pub const KINDS: [KindId; 2] = [registry::PERSISTENT_VOLUME_CLAIM, registry::PERSISTENT_VOLUME];
pub const COMPONENT: &str = "volume-mover";

/// Everything that decides a move is in the state. This holds only indexes, the order of the namespaces' turns, and the results of pulls.
#[derive(Default)]
pub struct Mover {
    position: Option<Revision>,
    /// The claims with a request, and the volumes with a record or a mark.
    indexed: BTreeSet<Key>,
    turns: start::Turns,
    pulls: pulls::Pulls,
    /// Only while a move is requested.
    model: Option<Model>,
    /// The revisions of the unreadable records that have had their Event.
    reported: BTreeSet<Revision>,
}

#[derive(Default)]
pub struct Round {
    /// Each is applied by itself.
    pub actions: Vec<Action>,
    pub evictions: Vec<Eviction>,
    pub pulls: Vec<Pull>,
}

pub struct Eviction {
    pub pod: Arc<Record>,
    /// The claim on which a failure is reported.
    pub claim: Key,
}

/// What the decisions of one round share.
struct Context<'a> {
    view: &'a View,
    now: Timestamp,
    model: &'a mut Option<Model>,
    pulls: &'a mut pulls::Pulls,
    groups: &'a [Group<'a>],
    round: Round,
}

impl Context<'_> {
    fn tell(&mut self, about: &Record, event: Event) {
        self.round.actions.push(controllers::event(self.view, about, COMPONENT, event, self.now));
    }

    fn future_pods(&self, plan: &Plan) -> Vec<PodInfo> {
        plan.future_records(self.view, self.now).iter().map(|pod| PodInfo::of(pod, self.view)).collect()
    }

    /// The pods of the other moves count on their targets.
    fn place(&mut self, relocation: Relocation) -> Result<String, String> {
        let others = self.groups.iter().filter(|group| !relocation.claims.iter().any(|claim| group.has(claim)));
        let pods = |group: &Group| {
            let arriving = group.pods(self.view).into_iter().filter(|pod| pod.header.deletion.is_none());
            Vec::from_iter(arriving.map(|pod| (pod.key.clone(), group.first().to.clone())))
        };
        let incoming = Vec::from_iter(others.flat_map(pods));
        // A panic must not leave a model that is half changed.
        let mut model = self.model.take().unwrap_or_default();
        model.sync(self.view);
        let chosen = model.relocation_target(Relocation { incoming: &incoming, ..relocation });
        *self.model = Some(model);
        chosen
    }

    /// A panic stops only the moves of its own claim. The boundary reports it.
    fn contained<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> Option<T> {
        contain::run(Unit::Reconcile, || work(self)).ok()
    }
}

fn is_indexed(record: &Record) -> bool {
    if record.key.kind == registry::PERSISTENT_VOLUME_CLAIM {
        return Request::of(record.view()).is_some();
    }
    record.annotation(volume_moves::RECORD).is_some() || is_moving(record.view())
}

fn namespace_of(volume: &Record) -> &str {
    volume.view::<PersistentVolume>().spec().claim_ref().namespace()
}

fn unreadable<'a>(volumes: &[&'a Arc<Record>]) -> Vec<(&'a Arc<Record>, Unreadable)> {
    volumes.iter().filter_map(|copy| Some((*copy, Move::of(copy.view()).err()?))).collect()
}

impl Mover {
    /// Updates the indexes. Returns whether `round` can have anything to do.
    pub fn sync(&mut self, view: &View) -> bool {
        let position = self.position.replace(view.revision());
        for kind in KINDS {
            let changed: Vec<Key> = match position.and_then(|position| view.events_after(kind, position).ok()) {
                Some(events) => events.iter().map(|event| event.key.clone()).collect(),
                None => {
                    self.indexed.retain(|key| key.kind != kind);
                    view.list(kind, "", None).map(|record| record.key.clone()).collect()
                }
            };
            for key in changed {
                if view.get(&key).is_some_and(|record| is_indexed(record)) {
                    self.indexed.insert(key);
                } else {
                    self.indexed.remove(&key);
                }
            }
        }
        !self.indexed.is_empty()
    }

    pub fn record_pull(&mut self, pull: Pull, result: Result<(), String>, now: Timestamp) {
        self.pulls.record(pull, result, now);
    }

    pub fn round(&mut self, view: &View, now: Timestamp) -> Round {
        self.sync(view);
        let records = self.indexed.iter().filter_map(|key| view.get(key));
        let (mut volumes, mut requests): (Vec<_>, Vec<_>) =
            records.partition(|one| one.key.kind == registry::PERSISTENT_VOLUME);
        // An unreadable record can belong to any group of its namespace, so every move and hold there stays as it is.
        let unreadable = unreadable(&volumes);
        let halted = BTreeSet::from_iter(unreadable.iter().map(|(copy, _)| namespace_of(copy)));
        volumes.retain(|volume| !halted.contains(namespace_of(volume)));
        requests.retain(|claim| !halted.contains(claim.key.namespace.as_str()));
        let copies = volumes.iter().filter_map(|copy| Some((*copy, Move::of(copy.view()).ok()??)));
        let (old, running): (Vec<_>, Vec<_>) = copies.partition(|(_, moving)| moving.phase == Phase::Kept);
        let groups = Group::all(running, view);
        self.pulls.retain(|namespace, id| groups.iter().any(|one| one.namespace == namespace && one.first().id == id));
        let mut context = Context {
            view,
            now,
            model: &mut self.model,
            pulls: &mut self.pulls,
            groups: &groups,
            round: Round::default(),
        };
        for (copy, why) in unreadable.iter().filter(|(copy, _)| !self.reported.contains(&copy.header.revision)) {
            let message = format!(
                "No volume of namespace {} is moved or released: PersistentVolume {}: {why}",
                namespace_of(copy),
                copy.key.name
            );
            let claim = copy.view::<PersistentVolume>().spec().claim_ref().name();
            let claim = view.get(&Key::new(registry::PERSISTENT_VOLUME_CLAIM, namespace_of(copy), claim));
            // The users of a namespace do not see the Events of a PersistentVolume.
            context.tell(claim.unwrap_or(copy), Event::warning("MoveUnreadable", message));
        }
        self.reported = unreadable.iter().map(|(copy, _)| copy.header.revision).collect();
        for group in &groups {
            context.contained(|context| group.advance(context));
        }
        old_copies::expire(&old, &mut context);
        let in_groups = BTreeSet::from_iter(groups.iter().flat_map(Group::volume_names));
        for volume in volumes.iter().filter(|one| is_moving(one.view()) && !in_groups.contains(one.key.name.as_str())) {
            context.round.actions.push(writes::unmarked(volume));
        }
        let mut by_namespace: BTreeMap<&str, Vec<&Arc<Record>>> = BTreeMap::new();
        for claim in &requests {
            by_namespace.entry(&claim.key.namespace).or_default().push(claim);
        }
        self.turns.start_next(&by_namespace, &mut context);
        let round = context.round;
        if requests.is_empty() {
            self.model = None;
        }
        round
    }
}
