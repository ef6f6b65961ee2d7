//! The volumes that move together. Every change of their phase, including the switch, is one transaction.

use crate::{Context, Eviction, writes};
use api::move_plan::{self, Plan, is_lost, is_ready, node_blocker};
use controllers::Action;
use objects::storage::SELECTED_NODE;
use objects::views::{Object, PersistentVolume};
use objects::volumes::JOB;
use objects::volumes::moves::{COPYING, HELD};
use objects::{Event, Key, Record, Timestamp, registry};
use scheduler::Relocation;
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use volume_moves::{Facts, KEPT_MS, Move, Next, Phase, Request, Stage, Status};

pub(crate) struct Group<'a> {
    pub(crate) namespace: &'a str,
    /// Never empty.
    parts: Vec<Part<'a>>,
}

/// One volume of a group. The claim and its volume can have been deleted.
struct Part<'a> {
    copy: &'a Arc<Record>,
    moving: Move,
    claim_key: Key,
    claim: Option<&'a Arc<Record>>,
    volume: Option<&'a Arc<Record>>,
}

/// What the claim shows while the move runs.
pub(crate) fn status(moving: &Move, message: Option<&str>) -> Status {
    let phase = match moving.phase {
        Phase::Paused | Phase::Copying if moving.request.is_restore() => Stage::Restoring,
        Phase::Paused | Phase::Copying => Stage::Copying,
        Phase::Stopping => Stage::Stopping,
        Phase::Switched => Stage::Switching,
        Phase::Kept => Stage::Completed,
    };
    Status {
        phase,
        from: moving.from.clone(),
        to: moving.to.clone(),
        requested_by: moving.requested_by.clone(),
        percent: if moving.is_received { 100 } else { moving.percent },
        bytes: moving.bytes,
        copy_ms: moving.copy_ms,
        message: message.unwrap_or_default().into(),
    }
}

impl<'a> Part<'a> {
    fn of(copy: &'a Arc<Record>, mut moving: Move, view: &'a View) -> Part<'a> {
        let reference = copy.view::<PersistentVolume>().spec().claim_ref();
        let claim_key = Key::new(registry::PERSISTENT_VOLUME_CLAIM, reference.namespace(), reference.name());
        // A restore is an ordinary job, whose label is removed when it has succeeded.
        moving.is_received |= moving.request.is_restore() && !copy.header.labels.contains_key(JOB);
        Part {
            claim: view.get(&claim_key).filter(|claim| claim.header.uid == reference.uid()),
            volume: view.get(&Key::new(registry::PERSISTENT_VOLUME, "", &moving.volume)),
            copy,
            moving,
            claim_key,
        }
    }

    fn is_deleted(&self) -> bool {
        [Some(self.copy), self.claim, self.volume].iter().any(|one| one.is_none_or(|one| one.header.deletion.is_some()))
    }

    /// The writes that carry out a decision.
    fn apply(&self, next: &Next, bytes_per_second: u64, now: Timestamp) -> Vec<Action> {
        let mut moving = self.moving.clone();
        let mut shown = match next {
            Next::Wait(why) => status(&moving, why.as_deref()),
            Next::Evict => status(&moving, None),
            Next::Enter(phase) => {
                moving.enter(*phase, now.0);
                status(&moving, None)
            }
            Next::Pause { why, is_failure } => {
                moving.pause(why, *is_failure, now.0);
                status(&moving, Some(why))
            }
            Next::Cancel => Status { phase: Stage::Cancelled, ..status(&moving, None) },
            Next::Fail(why) => Status { phase: Stage::Failed, ..status(&moving, Some(why)) },
        };
        if moving.phase == Phase::Paused {
            moving.bytes_per_second = bytes_per_second;
        }
        let is_abandoned = matches!(next, Next::Cancel | Next::Fail(_));
        let is_switched = matches!(moving.phase, Phase::Switched | Phase::Kept) && !is_abandoned;
        let (node, other) = if is_switched { (&moving.to, &moving.from) } else { (&moving.from, &moving.to) };

        let mut copy = self.copy.value();
        moving.store(&mut copy);
        writes::set_node(&mut copy, other);
        if is_abandoned || (moving.phase == Phase::Kept && !moving.leaves_old_copy()) {
            writes::discard(&mut copy, now);
        } else if moving.phase == Phase::Kept {
            let message = format!("The old copy stays until {}.", now.plus_ms(KEPT_MS).rfc3339());
            writes::set_released(&mut copy, "OldCopy", &message, now);
            shown.message = format!("the old copy is the PersistentVolume {}", self.copy.key.name);
        }
        let is_restored = moving.phase == Phase::Kept && moving.request.is_restore();
        let mut actions = Vec::from_iter(writes::update(self.copy, copy));
        if let Some(record) = self.volume {
            let is_held = matches!(moving.phase, Phase::Stopping | Phase::Switched) || !moving.stops_pods();
            let (mut volume, mark) = (record.value(), if is_held { HELD } else { COPYING });
            writes::set_mark(&mut volume, if shown.phase.is_final() { None } else { Some(mark) });
            if record.annotation(SELECTED_NODE) != Some(node) {
                writes::set_node(&mut volume, node);
            }
            if is_restored {
                writes::set_restored(&mut volume, &moving.request);
            }
            actions.extend(writes::update(record, volume));
        }
        if let Some(record) = self.claim {
            let mut claim = record.value();
            shown.store(&mut claim);
            if is_restored {
                writes::record_restore(&mut claim, &moving);
            }
            Object::edit(&mut claim).metadata().annotations().insert(SELECTED_NODE, node.as_str());
            if shown.phase.is_final() && record.key.name == moving.requested_by {
                writes::remove_request(&mut claim, &moving.request);
            }
            actions.extend(writes::update(record, claim));
        }
        actions
    }
}

fn event(moving: &Move, next: &Next) -> Option<Event> {
    let Move { from, to, .. } = moving;
    Some(match next {
        Next::Enter(Phase::Stopping) if moving.request.is_restore() => {
            Event::normal("MoveStopping", "The restored data is complete; stopping the pods of the volume")
        }
        Next::Enter(Phase::Stopping) => {
            Event::normal("MoveStopping", "The volume is copied; stopping its pods for the last pass")
        }
        Next::Enter(Phase::Kept) => Event::normal("MoveCompleted", format!("The volume is on node {to}")),
        Next::Pause { why, .. } => Event::warning("MoveInterrupted", format!("The move will continue: {why}")),
        Next::Cancel => Event::normal("MoveCancelled", format!("The volume stays on node {from}")),
        Next::Fail(why) => Event::warning("MoveFailed", format!("The volume stays on node {from}: {why}")),
        Next::Wait(_) | Next::Evict | Next::Enter(_) => return None,
    })
}

impl<'a> Group<'a> {
    pub(crate) fn all(copies: Vec<(&'a Arc<Record>, Move)>, view: &'a View) -> Vec<Group<'a>> {
        let mut groups: BTreeMap<(&str, String, String), Vec<Part>> = BTreeMap::new();
        for (copy, moving) in copies {
            let namespace = copy.view::<PersistentVolume>().spec().claim_ref().namespace();
            let key = (namespace, moving.id.clone(), moving.requested_by.clone());
            groups.entry(key).or_default().push(Part::of(copy, moving, view));
        }
        groups.into_iter().map(|((namespace, ..), parts)| Group { namespace, parts }).collect()
    }

    pub(crate) fn first(&self) -> &Move {
        &self.parts[0].moving
    }

    pub(crate) fn has(&self, claim: &Key) -> bool {
        self.parts.iter().any(|part| part.claim_key == *claim)
    }

    pub(crate) fn volume_names(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().map(|part| part.moving.volume.as_str())
    }

    pub(crate) fn pods(&self, view: &'a View) -> Vec<&'a Arc<Record>> {
        let claims = Vec::from_iter(self.parts.iter().map(|part| part.claim_key.clone()));
        move_plan::pods_of(self.namespace, &claims, view)
    }

    /// Checks again what was checked at the start, because a copy can take hours.
    fn delay(&self, context: &mut Context<'a>) -> Option<String> {
        let (first, mut covered) = (self.first(), BTreeSet::new());
        if first.request.is_restore() {
            let requester =
                self.parts.iter().filter_map(|part| part.claim).find(|one| one.key.name == first.requested_by);
            let plan = Plan::of(requester?, &first.request, context.view, context.now)?;
            return plan.blockers.into_iter().chain(plan.delays).next();
        }
        let request = Request::To(first.to.clone());
        for claim in self.parts.iter().filter_map(|part| part.claim) {
            if covered.contains(&claim.key) {
                continue;
            }
            let Some(plan) = Plan::of(claim, &request, context.view, context.now) else { continue };
            let (claims, pods, followers) = (plan.claims(), plan.remaining_pods(), &plan.followers(context.view));
            if let Some(new) = claims.iter().find(|claim| !self.has(claim)) {
                return Some(format!("a pod now also uses claim {}; cancel the move, and request it again", new.name));
            }
            let future = context.future_pods(&plan);
            if let Some(why) = plan.blockers.into_iter().chain(plan.delays).next() {
                return Some(why);
            }
            let (from, to) = (first.from.as_str(), Some(first.to.as_str()));
            let relocation = Relocation {
                claims: &claims,
                pods: &pods,
                future: &future,
                followers,
                from,
                to,
                is_reserved: true,
                capability: volume_moves::TRANSFERS,
                ..Relocation::default()
            };
            if let Err(why) = context.place(relocation) {
                return Some(why);
            }
            covered.extend(claims);
        }
        None
    }

    /// The target pulls during the copy. Returns what it still lacks.
    fn pull_images(&self, context: &mut Context<'a>) -> Option<String> {
        let first = self.first();
        if first.phase != Phase::Copying || first.request.is_restore() {
            return None;
        }
        let (delay, pull) = context.pulls.advance((self.namespace, first), &self.pods(context.view), context.now);
        context.round.pulls.extend(pull);
        delay
    }

    fn facts(&self, requester: Option<&Arc<Record>>, has_pods: bool, context: &mut Context<'a>) -> Facts {
        let (first, view) = (self.first(), context.view);
        let nodes = if first.stops_pods() { vec![&first.from, &first.to] } else { vec![&first.to] };
        let is_copied = |part: &Part| part.moving.is_copied || (first.replaces_data && part.moving.is_received);
        let is_ready_to_stop = first.phase == Phase::Copying && self.parts.iter().all(is_copied);
        let pulling = self.pull_images(context);
        let unpullable = if context.pulls.has_given_up(self.namespace, first) { pulling.clone() } else { None };
        Facts {
            now_ms: context.now.0,
            is_cancelled: requester.and_then(|claim| Request::of(claim.view())).as_ref() != Some(&first.request)
                || self.parts.iter().any(Part::is_deleted),
            failure: nodes.iter().find_map(|node| node_blocker(node, view)).or(unpullable),
            is_target_gone: is_lost(&first.to, view),
            unready: nodes.into_iter().find(|node| !is_ready(node, view)).cloned(),
            delay: if is_ready_to_stop { self.delay(context).or(pulling) } else { None },
            has_pods,
        }
    }

    pub(crate) fn advance(&self, context: &mut Context<'a>) {
        let first = self.first();
        let requested_by = Key::new(registry::PERSISTENT_VOLUME_CLAIM, self.namespace, &first.requested_by);
        let requester = context.view.get(&requested_by);
        let mut pods =
            if matches!(first.phase, Phase::Stopping | Phase::Switched) { self.pods(context.view) } else { Vec::new() };
        pods.retain(|pod| pod.header.deletion.is_none() && pod.header.node_name.as_deref() == Some(&first.from));
        let records = Vec::from_iter(self.parts.iter().map(|part| part.moving.clone()));
        let mut next = volume_moves::next(&records, &self.facts(requester, !pods.is_empty(), context));

        let rate = requester.map_or(first.bytes_per_second, |claim| volume_moves::bytes_per_second(claim.view()));
        let is_copying = first.phase == Phase::Copying && !first.request.is_restore();
        if is_copying && rate != first.bytes_per_second && matches!(next, Next::Wait(_)) {
            next = Next::Pause { why: "the rate limit has changed".into(), is_failure: false };
        }
        if next == Next::Evict {
            let eviction = |pod: &Arc<Record>| Eviction { pod: pod.clone(), claim: requested_by.clone() };
            context.round.evictions.extend(pods.into_iter().map(eviction));
        }
        let actions = Vec::from_iter(self.parts.iter().flat_map(|part| part.apply(&next, rate, context.now)));
        if actions.is_empty() {
            return;
        }
        // Also an object that does not change must be as it was read: a cancellation changes only a claim.
        let reads = self.parts.iter().flat_map(|part| [Some(part.copy), part.claim, part.volume]).flatten();
        context.round.actions.push(Action::Together { actions, reads: reads.cloned().collect() });
        if let Some(event) = event(first, &next) {
            self.parts.iter().filter_map(|part| part.claim).for_each(|claim| context.tell(claim, event.clone()));
        }
    }
}
