//! Finds the newest complete copy of each claim on a lost host.

use crate::host::Host;
use anyhow::Result;
use inventory::pods;
use objects::Value;
use objects::views::{Object, PersistentVolume, Pod};
use objects::volumes::backup::{SECRET, Status};
use objects::volumes::moves::FOUND_ON;
use std::collections::{BTreeMap, BTreeSet};
use volume_commands::api::{Api, Name};
use volume_commands::choice::{self, Choice, Wanted};
use volume_moves::Origin;

/// Masters of an earlier level restore only the backups that a claim records.
pub(crate) const LEVEL: u32 = 7;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Copy {
    /// The volume was moved to this node after the backup from which the cluster was restored.
    Found {
        node: String,
    },
    /// What its last move has left.
    Old {
        node: String,
        time_ms: i64,
    },
    Backup(Choice),
    /// The user must choose, or must first remove this cause.
    Undecided(String),
    None,
}

pub(crate) type Copies = BTreeMap<Name, Copy>;

/// A backup of unknown age wins, because only a restored cluster has one, and its records of moves are outdated too.
fn newest(backup: Copy, old: Option<Copy>) -> Copy {
    let Some(Copy::Old { node, time_ms }) = old else { return backup };
    match &backup {
        Copy::Backup(choice) if choice.time_ms.is_none_or(|backup_ms| backup_ms > time_ms) => backup,
        Copy::Undecided(_) => backup,
        _ => Copy::Old { node, time_ms },
    }
}

fn in_own_repository(claim: &Value, host: &Host) -> Result<Copy> {
    let status = Status::of(claim).map_err(|why| anyhow::anyhow!("{why}"))?;
    let newest = choice::from_secret(claim, Wanted::Newest)?;
    let was_restored = host.status.epoch > 1 && host.status.feature_level >= LEVEL;
    Ok(match (status.id.as_str(), was_restored) {
        ("", false) => Copy::None,
        ("", true) if objects::volumes::backup::request_of(claim).is_none() => Copy::None,
        (_, true) => Copy::Backup(newest),
        (id, false) => Copy::Backup(Choice::without_record(newest.origin, id.into(), Some(status.succeeded_ms))),
    })
}

pub(crate) fn of_host(api: &Api, host: &Host) -> Result<Copies> {
    let is_usable = |node: &str| host.status.feature_level >= LEVEL && host.ready_nodes.contains(node);
    let mut catalogs = BTreeMap::new();
    let mut copies = Copies::new();
    for (claim, volume) in host.claims() {
        let name = Name::of(claim);
        if let Some(node) = Object::of(volume).annotation(FOUND_ON).filter(|node| is_usable(node)) {
            copies.insert(name, Copy::Found { node: node.into() });
            continue;
        }
        let backup = if Object::of(claim).annotation(SECRET).is_some() {
            in_own_repository(claim, host)
        } else if host.status.feature_level < LEVEL {
            Ok(Copy::None)
        } else {
            let read = || choice::catalog(api, &name.namespace, &name.namespace).map_err(|error| format!("{error:#}"));
            match catalogs.entry(name.namespace.clone()).or_insert_with(read) {
                Ok(catalog) => {
                    choice::from_catalog(catalog, &name.name, Some(Object::of(claim).uid()), false, Wanted::Newest)
                        .map(|chosen| chosen.map_or(Copy::None, Copy::Backup))
                }
                Err(why) => Ok(Copy::Undecided(why.clone())),
            }
        };
        let backup = backup.unwrap_or_else(|error| Copy::Undecided(format!("{error:#}")));
        let moved = host.old_copies.get(&name).filter(|moving| moving.volume == PersistentVolume::of(volume).name());
        let copy = match moved {
            Some(moving) if is_usable(&moving.from) && moving.is_set_aside => {
                newest(backup, Some(Copy::Old { node: moving.from.clone(), time_ms: moving.since_ms }))
            }
            Some(moving) if backup == Copy::None => Copy::Undecided(format!(
                "its only copy is the old one on node {}, which must be ready and at feature level {LEVEL}",
                moving.from
            )),
            _ => backup,
        };
        copies.insert(name, copy);
    }
    Ok(copies)
}

/// Claims that share a pod must be restored on one node, so they get one request.
pub(crate) fn groups(claims: &[(Name, Origin)], pods: &[Value]) -> Vec<Vec<(Name, Origin)>> {
    let mut groups = Vec::from_iter(claims.iter().map(|claim| vec![claim.clone()]));
    for pod in pods.iter().map(Pod::of) {
        let used = BTreeSet::from_iter(pods::claims(pod.spec()));
        let is_used =
            |(claim, _): &(Name, Origin)| claim.namespace == pod.namespace() && used.contains(claim.name.as_str());
        let merged = Vec::from_iter(groups.extract_if(.., |group| group.iter().any(is_used)).flatten());
        if !merged.is_empty() {
            groups.push(merged);
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn the_newest_complete_copy_is_chosen() {
        let backup = |time_ms| Copy::Backup(Choice::without_record(Origin::Latest, String::new(), time_ms));
        let old = Copy::Old { node: "b".into(), time_ms: 20 };
        assert_eq!(newest(Copy::None, Some(old.clone())), old);
        assert_eq!(newest(backup(Some(10)), Some(old.clone())), old);
        assert_eq!(newest(backup(Some(30)), Some(old.clone())), backup(Some(30)));
        assert_eq!(newest(Copy::Undecided("no bucket".into()), Some(old)), Copy::Undecided("no bucket".into()));
        assert_eq!(newest(backup(Some(10)), None), backup(Some(10)));
    }

    #[test]
    fn claims_that_are_linked_through_pods_form_one_group() {
        let claims =
            ["a", "b", "c", "d"].map(|name| (Name { namespace: "n".into(), name: name.into() }, Origin::Latest));
        let pod = |namespace: &str, names: [&str; 2]| {
            let volumes = names.map(|name| json!({"persistentVolumeClaim": {"claimName": name}}));
            json!({"metadata": {"namespace": namespace}, "spec": {"volumes": volumes}})
        };
        let groups = groups(&claims, &[pod("n", ["a", "b"]), pod("n", ["b", "c"]), pod("other", ["c", "d"])]);
        assert_eq!(Vec::from_iter(groups.iter().map(Vec::len)), [1, 3]);
    }
}
