//! Finds the pods that opted in to rebalancing and would be clearly better off on another node.

use crate::Model;
use crate::relations::Terms;
use crate::tallies::Stance;
use objects::Key;
use objects::views::Workload;
use state::View;
use std::collections::BTreeSet;
use std::ops::Bound;

/// The points that a move must gain. Without a margin, a pod would follow every small change of the load.
const GAIN_MIN: i64 = 20;
/// The pods that one pass examines. The next pass continues after them.
const EXAMINED_MAX: usize = 500;
const MOVES_MAX: usize = 10;

/// A pod to evict, so that its replacement is placed anew.
#[derive(Debug, PartialEq)]
pub struct Move {
    pub pod: Key,
    pub why: String,
}

/// Whether the pod's workload is at rest: every pod of it is ready, and none is leaving.
fn is_at_rest(pod: &Key, view: &View) -> bool {
    let owner = view.get(pod).and_then(|record| record.header.controller());
    owner.is_some_and(|owner| {
        let mut pods =
            view.owned_by(&owner.uid).filter(|other| other.key.kind == pod.kind && !crate::model::is_finished(other));
        pods.all(|other| other.header.ready && other.header.deletion.is_none())
    })
}

/// Whether a replacement would bypass the scheduler, and return to the same node.
fn is_pinned(set: Option<&Key>, view: &View) -> bool {
    set.and_then(|set| view.get(set))
        .is_some_and(|set| !set.view::<Workload>().spec().template().spec().node_name().is_empty())
}

impl Model {
    /// At most one pod of each workload. Later moves take the earlier ones into account.
    pub fn moves(&mut self, view: &View) -> Vec<Move> {
        let after = self.examined.take().map_or(Bound::Unbounded, Bound::Excluded);
        let keys: Vec<Key> = self.movable.range((after, Bound::Unbounded)).take(EXAMINED_MAX).cloned().collect();
        self.examined = keys.last().filter(|_| keys.len() == EXAMINED_MAX).cloned();
        let (news, mut moves, mut sets, mut undo) = (self.news.clone(), Vec::new(), BTreeSet::new(), Vec::new());
        for key in keys {
            let (Some(pod), Some(home)) = (self.pod(&key), self.node_of(&key)) else { continue };
            let is_replaceable =
                pod.set.as_ref().is_some_and(|set| self.selector_of_set(set).is_some() && !sets.contains(set));
            if moves.len() == MOVES_MAX
                || !is_replaceable
                || !pod.claims.is_empty()
                || pod.gang.is_some()
                || !self.is_ours(&pod)
                || self.columns.places[home].node.is_none()
            {
                continue;
            }
            self.relocate(&key, None);
            // Another pod's required affinity may rest on this one.
            let is_required = Terms::prepare(self, &pod).opinions.iter().any(|opinion| opinion.0 == Stance::Requires);
            let ranking = self.rank(&pod);
            // A cordon or a taint that keeps only new pods away is no reason to move.
            let is_tolerated = self.consider(&pod, |_, _, pass| !matches!(pass.fits[home], crate::pass::Fit::Class(_)));
            let gain = |best| ranking.score(best).zip(ranking.score(home)).map(|(there, here)| there - here);
            let better = ranking.best().filter(|best| {
                !is_required
                    && is_tolerated
                    && gain(*best).is_none_or(|gain| gain >= GAIN_MIN)
                    && is_at_rest(&key, view)
                    && !is_pinned(pod.set.as_ref(), view)
            });
            self.relocate(&key, better.or(Some(home)));
            if let Some(best) = better {
                let (from, to) = (&self.columns.places[home].name, &self.columns.places[best].name);
                let why = gain(best).map_or_else(
                    || format!("node {from} no longer meets its requirements, and {to} does"),
                    |gain| format!("node {to} scores {gain} points more than {from}"),
                );
                sets.extend(pod.set.clone());
                undo.push((key.clone(), home));
                moves.push(Move { pod: key, why });
            }
        }
        undo.into_iter().for_each(|(key, home)| self.relocate(&key, Some(home)));
        self.news = news;
        moves
    }
}
