//! Plans one round of deletions in the cluster's bucket.
//!
//! A series is the backups of one claim, or of the state, from one epoch. Retention applies only within a series of the
//! current epoch. Anything else is first marked as unused, and is deleted only after both clocks have counted 30 days.

#[cfg(test)]
mod tests;

use crate::retention::Retention;
use std::collections::{BTreeMap, BTreeSet};

pub const UNUSED_MAX_MS: i64 = 30 * 24 * 3_600_000;

/// The times at which this epoch first found things unused.
pub type Marks = BTreeMap<String, i64>;

/// The record of a backup.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The names of the record, and of the object that it describes.
    pub record: String,
    pub data: String,
    /// The UID of the claim, or another name for the state.
    pub subject: String,
    pub epoch: u64,
    pub sequence: u64,
    pub time_ms: i64,
    pub is_consistent: bool,
}

#[derive(Clone, Debug)]
pub struct Facts<'a> {
    pub epoch: u64,
    /// The clocks of the master and of the storage. Without the second, nothing expires by its age.
    pub now_ms: i64,
    pub storage_now_ms: Option<i64>,
    /// The subjects that exist in this epoch.
    pub retention: &'a BTreeMap<String, Retention>,
    pub entries: &'a [Entry],
    /// The snapshots and files that may be deleted, whether or not they have a record.
    pub data: &'a [String],
    pub marks: &'a Marks,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    pub marks: Marks,
    /// In this order, so that an interruption leaves no record without its data.
    pub deletions: Vec<String>,
}

/// Marks something as unused, and returns whether it has been so for long enough.
fn has_expired(key: String, facts: &Facts, marks: &mut Marks) -> bool {
    let Some(storage_now_ms) = facts.storage_now_ms else { return false };
    let since_ms = facts.marks.get(&key).copied().unwrap_or(facts.now_ms.max(storage_now_ms));
    marks.insert(key, since_ms);
    facts.now_ms.min(storage_now_ms).saturating_sub(since_ms) >= UNUSED_MAX_MS
}

pub fn plan(facts: &Facts) -> Plan {
    let mut series: BTreeMap<(&str, u64), Vec<&Entry>> = BTreeMap::new();
    let mut last_sequence: BTreeMap<u64, u64> = BTreeMap::new();
    for entry in facts.entries {
        series.entry((&entry.subject, entry.epoch)).or_default().push(entry);
        let last = last_sequence.entry(entry.epoch).or_default();
        *last = entry.sequence.max(*last);
    }
    series.values_mut().for_each(|entries| entries.sort_by_key(|entry| std::cmp::Reverse(entry.sequence)));
    let has_successor = |subject: &str| {
        series.get(&(subject, facts.epoch)).is_some_and(|entries| entries.iter().any(|entry| entry.is_consistent))
    };
    let mut marks = Marks::new();
    let mut expired: Vec<&Entry> = Vec::new();
    for (&(subject, epoch), entries) in &series {
        let key = match facts.retention.get(subject) {
            _ if epoch > facts.epoch => continue,
            Some(retention) if epoch == facts.epoch => {
                let backups = Vec::from_iter(entries.iter().map(|entry| (entry.time_ms, entry.is_consistent)));
                let kept = entries.iter().zip(retention.kept_with_consistent(&backups));
                expired.extend(kept.filter(|(_, is_kept)| !is_kept).map(|(entry, _)| *entry));
                continue;
            }
            Some(_) if !has_successor(subject) => continue,
            None if epoch == facts.epoch => subject.to_string(),
            // The key changes whenever that epoch writes anything, so a cluster that still runs keeps its backups.
            _ => format!("{subject}/{epoch}/{}", last_sequence.get(&epoch).unwrap_or(&0)),
        };
        if has_expired(key, facts, &mut marks) {
            expired.extend(entries);
        }
    }
    let mut deletions = Vec::from_iter(expired.iter().map(|entry| entry.record.clone()));
    let records = BTreeSet::from_iter(deletions.iter().cloned());
    let recorded = BTreeSet::from_iter(facts.entries.iter().map(|entry| &entry.data));
    let remaining = facts.entries.iter().filter(|entry| !records.contains(&entry.record));
    let needed = BTreeSet::from_iter(remaining.map(|entry| &entry.data));
    for data in facts.data.iter().filter(|data| !needed.contains(data)) {
        // Data without a record can be that of a backup which is about to be recorded.
        if recorded.contains(data) || has_expired(data.clone(), facts, &mut marks) {
            deletions.push(data.clone());
        }
    }
    Plan { marks, deletions }
}
