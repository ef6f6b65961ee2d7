//! The record of a move. It is an annotation of the PersistentVolume of the second copy, which no tenant can write.
//!
//! Until the switch, that copy is the new one. The switch exchanges the nodes of the two PersistentVolumes.

use crate::Request;
use objects::stored::{self, Unreadable};
use objects::views::Object;
use objects::{Value, json};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const RECORD: &str = "balsa.dev/move";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The workers have no job until `since_ms`, and until both nodes are ready.
    Paused,
    /// The pods still run.
    Copying,
    /// The volume is held. The pods are evicted, and the workers then make the last pass.
    Stopping,
    /// The target is the volume's node. The volume is held until the new copy has its name.
    Switched,
    /// The move is complete, and the record stands for the old copy.
    Kept,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Move {
    /// The name of the claim's PersistentVolume, and its handle.
    pub volume: String,
    pub handle: String,
    /// The same for all claims that move together.
    pub id: String,
    /// The claim whose annotation has the request.
    pub requested_by: String,
    pub request: Request,
    pub from: String,
    pub to: String,
    pub bytes_per_second: u64,
    pub started_ms: i64,
    pub phase: Phase,
    pub since_ms: i64,
    /// It is part of the jobs, so a worker's report about an earlier attempt is rejected.
    pub attempt: u32,
    /// The attempts that have failed since `percent` last rose.
    pub n_failures: u32,
    /// How often the pods were stopped.
    pub n_stops: u32,
    /// Why the last attempt ended.
    pub last_error: String,
    /// The furthest that any first pass has come.
    pub percent: u8,
    /// The size and the duration of the first pass.
    pub bytes: u64,
    pub copy_ms: u64,
    /// The workers' reports about this attempt.
    pub error: String,
    pub is_copied: bool,
    pub is_sent: bool,
    pub is_received: bool,
    pub is_adopted: bool,
    pub is_set_aside: bool,
    /// In a restore: the handle of the new data, unless that is the handle of this record's PersistentVolume.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub staged: String,
    /// The lineage of the backup that was restored.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub lineage: String,
    /// A restore replaces data that exists, so the pods run until the new data is complete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaces_data: bool,
    /// The requests of the volume's pods, which the scheduler keeps free on the target.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub room: BTreeMap<String, i64>,
}

/// The job of one of the two workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    Send,
    Receive,
    Adopt,
    SetAside,
}

impl Move {
    /// The caller adds `volume` and `handle`.
    pub fn new(id: &str, (requested_by, request): (&str, &Request), (from, to): (&str, &str), now_ms: i64) -> Move {
        Move {
            volume: String::new(),
            handle: String::new(),
            id: id.into(),
            requested_by: requested_by.into(),
            request: request.clone(),
            from: from.into(),
            to: to.into(),
            bytes_per_second: 0,
            started_ms: now_ms,
            phase: Phase::Copying,
            since_ms: now_ms,
            attempt: 0,
            n_failures: 0,
            n_stops: 0,
            last_error: String::new(),
            percent: 0,
            bytes: 0,
            copy_ms: 0,
            error: String::new(),
            is_copied: false,
            is_sent: false,
            is_received: false,
            is_adopted: false,
            is_set_aside: false,
            staged: String::new(),
            lineage: String::new(),
            replaces_data: false,
            room: BTreeMap::new(),
        }
    }

    pub fn of(copy: Object) -> Result<Option<Move>, Unreadable> {
        stored::parse(RECORD, copy.annotation(RECORD))
    }

    pub fn store(&self, copy: &mut Value) {
        Object::edit(copy).metadata().annotations().insert(RECORD, json!(self).to_string());
    }

    /// Whether pods can run on the source, and must stop before the switch.
    pub fn stops_pods(&self) -> bool {
        !self.request.is_restore() || self.replaces_data
    }

    /// Whether the source still has the volume's previous data after the switch.
    pub fn leaves_old_copy(&self) -> bool {
        self.stops_pods() || self.from == self.to
    }

    pub fn duty_of(&self, node: &str) -> Option<Duty> {
        let is_transferring = self.error.is_empty() && !self.request.is_restore();
        match self.phase {
            Phase::Copying | Phase::Stopping if is_transferring && node == self.from && !self.is_sent => {
                Some(Duty::Send)
            }
            Phase::Copying | Phase::Stopping if is_transferring && node == self.to && !self.is_received => {
                Some(Duty::Receive)
            }
            // On one node, the old data must give up its handle first.
            Phase::Switched if node == self.to && node == self.from && !self.is_set_aside => Some(Duty::SetAside),
            Phase::Switched if node == self.to && !self.is_adopted => Some(Duty::Adopt),
            Phase::Kept if node == self.from && !self.is_set_aside => Some(Duty::SetAside),
            _ => None,
        }
    }

    /// A failed transfer ends the attempt. A failed rename is repeated.
    pub fn record_result(&mut self, duty: Duty, result: Result<(), String>) {
        match (duty, result) {
            (Duty::Send, Ok(())) => self.is_sent = true,
            (Duty::Receive, Ok(())) => self.is_received = true,
            (Duty::Adopt, Ok(())) => self.is_adopted = true,
            (Duty::SetAside, Ok(())) => self.is_set_aside = true,
            (Duty::Send, Err(why)) => self.error = format!("node {}: {why}", self.from),
            (Duty::Receive, Err(why)) => self.error = format!("node {}: {why}", self.to),
            (Duty::Adopt, Err(why)) => self.last_error = format!("node {}: {why}", self.to),
            (Duty::SetAside, Err(why)) => self.last_error = format!("node {}: {why}", self.from),
        }
    }

    pub fn record_progress(&mut self, percent: u8) {
        if percent > self.percent {
            (self.percent, self.n_failures) = (percent, 0);
        }
    }

    pub fn enter(&mut self, phase: Phase, now_ms: i64) {
        (self.phase, self.since_ms) = (phase, now_ms);
        match phase {
            Phase::Stopping => self.n_stops += 1,
            Phase::Switched | Phase::Kept => self.last_error.clear(),
            Phase::Paused | Phase::Copying => {}
        }
    }

    /// Ends the attempt. The next one starts after a pause that grows with the failures.
    pub fn pause(&mut self, why: &str, is_failure: bool, now_ms: i64) {
        self.n_failures += u32::from(is_failure);
        self.attempt = self.attempt.wrapping_add(1);
        self.last_error = why.into();
        self.error.clear();
        (self.is_copied, self.is_sent, self.is_received) = (false, false, false);
        self.enter(Phase::Paused, now_ms.saturating_add(500 << self.n_failures.min(5)));
    }
}
