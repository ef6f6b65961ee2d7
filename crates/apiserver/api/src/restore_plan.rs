//! Plans the request `balsa.dev/restore`: which volumes it replaces, and on which node.

use crate::move_plan::{Member, Plan, is_lost, is_ready, pods_of};
use objects::kinds::node::Summary;
use objects::storage;
use objects::views::PersistentVolume;
use objects::volumes::backup;
use objects::{Key, Record, Timestamp, registry};
use state::View;
use std::sync::Arc;
use volume_moves::{DISCARD_REPLACED, Move, Origin, Phase};

/// Masters of an earlier level cannot read the record of such a restore.
const LEVEL: u32 = 7;

impl<'a> Member<'a> {
    fn old_copies(&self, view: &'a View) -> impl Iterator<Item = (&'a Arc<Record>, Move)> {
        let copies = view.list(registry::PERSISTENT_VOLUME, "", None).filter(|copy| copy.header.deletion.is_none());
        let records = copies.filter_map(|copy| Some((copy, Move::of(copy.view()).ok()??)));
        records.filter(|(_, moving)| moving.phase == Phase::Kept && self.volume.key.name == moving.volume)
    }

    /// A restore deletes what an earlier restore has replaced, which can be the only copy of that data.
    fn check_replaced(&self, text: &str, view: &'a View) -> Result<(), String> {
        let is_earlier = |moving: &Move| moving.request.is_restore() && moving.request.annotation().1 != text;
        let is_allowed = self.is_missing() || text.split(' ').any(|word| word == DISCARD_REPLACED);
        match self.old_copies(view).find(|(_, moving)| is_earlier(moving)) {
            Some((_, moving)) if !is_allowed && !is_lost(self.node(), view) => Err(format!(
                "this would delete the data that the restore of claim {} replaced at {}; pass --{DISCARD_REPLACED}, or \
                 restore into a new claim with --into",
                self.claim.key.name,
                Timestamp(moving.since_ms).rfc3339()
            )),
            _ => Ok(()),
        }
    }

    fn last_old_copy_is_of_restore(&self, view: &'a View) -> bool {
        let last = self.old_copies(view).max_by_key(|(_, moving)| moving.started_ms);
        last.is_some_and(|(_, moving)| moving.request.is_restore())
    }

    /// The node and the handle of the data that the last move or restore has left.
    pub fn old_copy(&self, view: &'a View) -> Option<(&'a str, &'a str)> {
        let (copy, moving) = self.old_copies(view).max_by_key(|(_, moving)| moving.started_ms)?;
        if !moving.is_set_aside {
            return None;
        }
        Some((copy.annotation(storage::SELECTED_NODE)?, copy.view::<PersistentVolume>().spec().csi().volume_handle()))
    }
}

impl<'a> Plan<'a> {
    /// Returns the node that the origin requires.
    fn node_for(&self, member: Member<'a>, origin: &Origin, view: &'a View) -> Result<Option<&'a str>, String> {
        let name = &member.claim.key.name;
        if member.node() != self.from {
            return Err(format!("claim {name} is on another node; restore it separately"));
        }
        if *origin == Origin::OldCopy {
            return member.old_copy(view).map(|(node, _)| Some(node)).ok_or(format!("claim {name} has no old copy"));
        }
        let has_bucket = crate::backup_policy::cluster_repository("", view).is_some();
        if !has_bucket && member.claim.annotation(backup::SECRET).is_none() {
            return Err(crate::backup_policy::NO_BUCKET.into());
        }
        Ok(if is_lost(self.from, view) { None } else { Some(self.from) })
    }

    fn add_members(&mut self, first: Member<'a>, text: &str, view: &'a View) -> Result<(), String> {
        if view.state().feature_level() < LEVEL {
            return Err(format!("a restore in place needs feature level {LEVEL}; run `balsa upgrade finish`"));
        }
        let key = &first.claim.key;
        for (name, origin) in volume_moves::origins(text, &key.name).ok_or("the request is malformed")? {
            let member = view.get(&Key::new(key.kind, &key.namespace, name)).and_then(|claim| Member::of(claim, view));
            let member =
                member.ok_or_else(|| format!("claim {name:.253} has no volume of the class local or sized"))?;
            let node = self.node_for(member, &origin, view)?;
            // Undoing a restore swaps the two copies, and deletes neither.
            let is_swap = origin == Origin::OldCopy && member.last_old_copy_is_of_restore(view);
            if !is_swap {
                member.check_replaced(text, view)?;
            }
            if !self.members.is_empty() && node != self.to {
                return Err(format!("the data of claim {name} is on another node; restore it separately"));
            }
            self.to = node;
            self.members.push(member);
        }
        let source = if is_lost(self.from, view) { None } else { Some(self.from) };
        for name in source.into_iter().chain(self.to) {
            if is_lost(name, view) || !is_ready(name, view) {
                return Err(format!(
                    "node {name} is not ready; if it will not return, run `balsa node retire --lost {name}`"
                ));
            }
            let node = view.get(&Key::new(registry::NODE, "", name));
            if !node.is_some_and(|node| Summary::of(node).has_capability(backup::CAPABILITY)) {
                return Err(format!("node {name} needs a worker of version 0.7 or newer with containerd"));
            }
        }
        // An old copy on another node leaves the source's volume unused, whether or not that exists.
        let has_data = self.members.iter().any(|member| !member.is_missing());
        self.replaces_data = source.is_some() && (has_data || self.to != source);
        Ok(())
    }

    pub(crate) fn add_replaced(&mut self, first: Member<'a>, text: &str, view: &'a View, now: Timestamp) {
        if let Err(why) = self.add_members(first, text, view) {
            return self.blockers.push(why);
        }
        let claims = self.claims();
        self.pods = pods_of(&first.claim.key.namespace, &claims, view);
        if self.replaces_data {
            self.check_pods(view, now);
            self.check_copies(view);
            if self.to == Some(self.from) {
                self.warnings.clear();
            }
            return;
        }
        let used = self.pods.iter().flat_map(|pod| storage::claims_of(pod.view())).map(|used| used.claim);
        let is_left = |key: &Key| {
            let member = view.get(key).and_then(|claim| Member::of(claim, view));
            !claims.contains(key) && member.is_some_and(|member| member.node() == first.node())
        };
        self.abandoned = used.filter(is_left).collect();
    }
}
