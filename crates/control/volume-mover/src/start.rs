//! Starts the requested moves. Namespaces take turns, and each has one move at a time.

use crate::{Context, writes};
use api::move_plan::{Member, Plan, is_ready};
use controllers::Action;
use objects::volumes::backup;
use objects::volumes::moves::{COPYING, HELD, is_moving};
use objects::{Event, Key, Record, registry};
use scheduler::{PodInfo, Relocation};
use state::View;
use std::collections::BTreeMap;
use std::sync::Arc;
use volume_moves::{Move, Request, Stage, Status};

/// The moves from a node and to it together.
const PER_NODE_MAX: usize = 2;
/// An older move no longer counts for its nodes, so slow moves delay other namespaces by at most this.
const TURN_MS: i64 = 600_000;
/// The requests that one round plans.
const PLANS_MAX: usize = 8;

#[derive(Default)]
pub(crate) struct Turns {
    /// By namespace, for those with a request: the turn at which it came or was served, and whether it was served.
    last: BTreeMap<String, (u64, bool)>,
    /// By namespace: the node that it waits for.
    awaited: BTreeMap<String, String>,
    n_turns: u64,
}

enum Tried {
    Started,
    /// The request was rejected, or needs no move.
    Ended,
    Waits {
        node: String,
    },
}

fn is_busy(node: &str, context: &Context) -> bool {
    let counts = |moving: &&Move| {
        !moving.request.is_restore()
            && (moving.from == node || moving.to == node)
            && (0..TURN_MS).contains(&context.now.0.saturating_sub(moving.started_ms))
    };
    context.groups.iter().map(|group| group.first()).filter(counts).count() >= PER_NODE_MAX
}

impl Turns {
    /// Starts at most one move, so that the next is planned with this one in the state.
    pub(crate) fn start_next(&mut self, requests: &BTreeMap<&str, Vec<&Arc<Record>>>, context: &mut Context) {
        self.awaited.retain(|namespace, node| requests.contains_key(namespace.as_str()) && is_busy(node, context));
        self.last.retain(|namespace, _| requests.contains_key(namespace.as_str()));
        let mut order = Vec::new();
        for (namespace, claims) in requests {
            // A namespace that comes back does not pass those that have waited meanwhile.
            let turn = *self.last.entry(namespace.to_string()).or_insert((self.n_turns, false));
            order.extend(self.next_request(namespace, claims, context).map(|request| (turn, *namespace, request)));
        }
        order.sort_by_key(|(turn, namespace, _)| (*turn, *namespace));
        for (_, namespace, (claim, request)) in order.into_iter().take(PLANS_MAX) {
            let tried = context.contained(|context| try_start(claim, &request, context));
            if let Some(Tried::Waits { node }) = tried {
                self.awaited.insert(namespace.into(), node);
                continue;
            }
            self.n_turns += 1;
            self.last.insert(namespace.into(), (self.n_turns, true));
            if let Some(Tried::Started) = tried {
                return;
            }
        }
    }

    /// A restore does not wait for a move, which may itself wait for the restored pod. The workers limit restores.
    fn next_request<'a>(
        &self,
        namespace: &str,
        claims: &[&'a Arc<Record>],
        context: &Context,
    ) -> Option<(&'a Arc<Record>, Request)> {
        let has_move =
            context.groups.iter().any(|group| group.namespace == namespace && !group.first().request.is_restore());
        let may_move = !has_move && !self.awaited.contains_key(namespace);
        let mut requests = claims.iter().filter_map(|claim| Some((*claim, Request::of(claim.view())?)));
        requests.find(|(claim, request)| {
            (may_move || request.is_restore())
                && !Member::of(claim, context.view).is_some_and(|member| is_moving(member.volume.view()))
        })
    }
}

/// Removes a request that starts no move. With `failure`, the claim shows why.
fn end(claim: &Arc<Record>, request: &Request, failure: Option<(&str, String)>, context: &mut Context) -> Tried {
    let mut object = claim.value();
    writes::remove_request(&mut object, request);
    if let Some((from, message)) = failure {
        context.tell(claim, Event::warning("MoveFailed", &message));
        let (to, requested_by) = (request.named_target().unwrap_or_default().into(), claim.key.name.to_string());
        Status { phase: Stage::Failed, from: from.into(), to, requested_by, message, ..Status::default() }
            .store(&mut object);
    }
    context.round.actions.extend(writes::update(claim, object));
    Tried::Ended
}

fn try_start(claim: &Arc<Record>, request: &Request, context: &mut Context) -> Tried {
    let view = context.view;
    let Some(mut plan) = Plan::of(claim, request, view, context.now) else { return end(claim, request, None, context) };
    if request.is_restore() && plan.blockers.is_empty() {
        plan.check_retired(view);
    }
    if plan.has_moving_member() {
        plan.blockers.push("another claim of its pods is being moved; request the move again afterwards".into());
    }
    if !plan.blockers.is_empty() {
        return end(claim, request, Some((plan.from, plan.blockers.join(". "))), context);
    }
    if !request.is_restore() && is_busy(plan.from, context) {
        return Tried::Waits { node: plan.from.into() };
    }
    let (claims, pods) = (plan.claims(), plan.remaining_pods());
    let relocation = Relocation {
        claims: &claims,
        abandoned: &plan.abandoned,
        pods: &pods,
        future: &context.future_pods(&plan),
        followers: &plan.followers(view),
        from: plan.from,
        to: request.named_target(),
        capability: match request {
            Request::Replace(_) => backup::CAPABILITY,
            Request::Restore(_) if claim.annotation(backup::SECRET).is_none() => backup::CAPABILITY,
            Request::Restore(_) => volume_moves::CAPABILITY,
            Request::To(_) | Request::From(_) => volume_moves::TRANSFERS,
        },
        ..Relocation::default()
    };
    match plan.to.map_or_else(|| context.place(relocation), |node| Ok(node.into())) {
        Err(why) => end(claim, request, Some((plan.from, why)), context),
        Ok(node) if !request.is_restore() && is_busy(&node, context) => Tried::Waits { node },
        Ok(node) => {
            start(claim, request, &plan, &node, context);
            Tried::Started
        }
    }
}

/// The requests of the plan's pods. Each pod counts for the first of its claims that moves.
fn rooms(plan: &Plan, view: &View) -> BTreeMap<Key, BTreeMap<String, i64>> {
    let claims = plan.claims();
    let mut rooms: BTreeMap<Key, BTreeMap<String, i64>> = BTreeMap::new();
    for pod in plan.remaining_pods().iter().filter_map(|key| view.get(key)) {
        let pod = PodInfo::of(pod, view);
        let Some(used) = pod.claims.iter().find(|used| claims.contains(&used.claim)) else { continue };
        let room = rooms.entry(used.claim.clone()).or_default();
        for (name, amount) in &pod.requests {
            *room.entry(name.to_string()).or_default() += amount;
        }
    }
    rooms
}

fn start(claim: &Arc<Record>, request: &Request, plan: &Plan, to: &str, context: &mut Context) {
    let (now, from) = (context.now, plan.from);
    let mut shared = Move::new(&format!("{:x}", now.0), (&claim.key.name, request), (from, to), now.0);
    shared.bytes_per_second = volume_moves::bytes_per_second(claim.view());
    shared.replaces_data = plan.replaces_data;
    if !request.is_restore() && !is_ready(from, context.view) {
        shared.pause(&format!("node {from} is not ready"), false, now.0);
    }
    let mut actions = Vec::new();
    let mut rooms = if from == to { BTreeMap::new() } else { rooms(plan, context.view) };
    for member in &plan.members {
        let moving = Move {
            volume: member.volume.key.name.to_string(),
            handle: member.handle().into(),
            room: rooms.remove(&member.claim.key).unwrap_or_default(),
            ..shared.clone()
        };
        actions.push(Action::Create {
            kind: registry::PERSISTENT_VOLUME,
            object: writes::new_copy(*member, moving.clone(), context.view),
        });
        let (mut volume, mut own) = (member.volume.value(), member.claim.value());
        writes::set_mark(&mut volume, Some(if moving.stops_pods() { COPYING } else { HELD }));
        crate::group::status(&moving, None).store(&mut own);
        actions
            .extend([writes::update(member.volume, volume), writes::update(member.claim, own)].into_iter().flatten());
    }
    context.round.actions.push(Action::Together { actions, reads: vec![claim.clone()] });
    let message = match request {
        Request::Restore(_) => format!("Restoring the latest backup on node {to}, because node {from} is lost"),
        Request::Replace(_) => format!("Restoring the volume on node {to}"),
        Request::To(_) | Request::From(_) => format!("Moving the volume from node {from} to {to}"),
    };
    for member in &plan.members {
        context.tell(member.claim, Event::normal("MoveStarted", &message));
    }
    for warning in &plan.warnings {
        context.tell(claim, Event::warning("LeftBehind", warning));
    }
}
