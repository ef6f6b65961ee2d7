//! The room that a volume's move holds on its target for the pods of that volume.
//!
//! A placeholder counts as a pod there until the volume is released. The pods of the volume are then placed before all others.

use crate::pod::{Demand, Template};
use crate::{Decision, Model, PodInfo, Resources};
use objects::views::PersistentVolume;
use objects::{Key, Record, registry};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use volume_moves::{Move, Phase};

/// Above that of every pod, so that none preempts a placeholder.
const PRIORITY: i64 = 1 << 32;

#[derive(Clone, Debug, PartialEq)]
struct Reservation {
    claim: Key,
    node: String,
    room: Resources,
}

#[derive(Debug, Default)]
pub(crate) struct Reservations {
    /// By the PersistentVolume that has the record of the move. That is also the key of the placeholder.
    held: BTreeMap<Key, Reservation>,
    /// The claims whose reservation has ended since the last round.
    released: BTreeSet<Key>,
}

impl Reservation {
    fn of(copy: &Record) -> Option<Reservation> {
        let moving = Move::of(copy.view()).ok()??;
        if moving.phase == Phase::Kept || moving.room.is_empty() {
            return None;
        }
        let claim = copy.view::<PersistentVolume>().spec().claim_ref();
        Some(Reservation {
            claim: Key::new(registry::PERSISTENT_VOLUME_CLAIM, claim.namespace(), claim.name()),
            room: moving.room.iter().map(|(name, amount)| (name.into(), (*amount).clamp(0, 1 << 50))).collect(),
            node: moving.to,
        })
    }

    fn placeholder(&self, key: &Key) -> PodInfo {
        let demand = Demand { priority: PRIORITY, requests: self.room.clone(), ..Demand::default() };
        PodInfo {
            key: key.clone(),
            created: 0,
            claims: Vec::new(),
            gated: false,
            owner: None,
            nominated: None,
            template: Arc::new(Template { demand, ..Template::default() }),
        }
    }
}

impl Model {
    pub(crate) fn update_reservation(&mut self, key: &Key, volume: Option<&Record>) {
        let new = volume.and_then(Reservation::of);
        if self.reservations.held.get(key) == new.as_ref() {
            return;
        }
        if let Some(old) = self.reservations.held.remove(key) {
            self.remove(key);
            self.reservations.released.insert(old.claim);
        }
        if let Some(new) = new {
            self.add_placed(new.placeholder(key), &new.node);
            self.reservations.held.insert(key.clone(), new);
        }
    }

    /// The placeholders for these claims.
    pub(crate) fn placeholders(&self, claims: &BTreeSet<Key>) -> Vec<Key> {
        let held = self.reservations.held.iter();
        held.filter(|(_, one)| claims.contains(&one.claim)).map(|(key, _)| key.clone()).collect()
    }

    /// Places the pods for which room was held until now.
    pub(crate) fn place_released(&mut self) -> Vec<Decision> {
        let released = std::mem::take(&mut self.reservations.released);
        if released.is_empty() {
            return Vec::new();
        }
        let is_due =
            |pod: &Arc<PodInfo>| pod.gang.is_none() && pod.claims.iter().any(|used| released.contains(&used.claim));
        let due = Vec::from_iter(self.queue.active_pods().filter_map(|key| self.pod(key)).filter(is_due));
        due.iter().map(|pod| crate::place_one(self, pod)).collect()
    }
}
