//! Chooses the backup to restore. Where the newest one may not be the wanted one, the user must name an ID.

use crate::{Backup, StateBackup};
use objects::Timestamp;
use std::collections::BTreeMap;

/// An error names this many backups.
const NAMED_MAX: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Wanted<'a> {
    Newest,
    /// The newest that is not later.
    At(Timestamp),
    /// The ID, or its start.
    Id(&'a str),
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Scope<'a> {
    /// Only the backups of this claim are wanted, and not those of an earlier claim with its name.
    pub claim_uid: Option<&'a str>,
    /// That claim has data, so it may be the empty successor of the wanted one.
    pub replaces_data: bool,
    /// The epochs of the cluster that restores, with the current one at the end.
    pub ancestry: &'a [u64],
    /// Describes a backup that is missing from the list.
    pub unreadable: Option<&'a str>,
}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Error {
    #[error("there is no backup")]
    None,
    #[error("there is no such backup; the newest are {}", .0.join(", "))]
    NoMatch(Vec<String>),
    #[error("{why}; specify the ID of one of these: {}", .candidates.join(", "))]
    Ambiguous { why: String, candidates: Vec<String> },
}

fn described<'a>(backups: impl IntoIterator<Item = &'a &'a Backup>) -> Vec<String> {
    backups.into_iter().take(NAMED_MAX).map(|backup| backup.describe()).collect()
}

fn ambiguous<'a>(why: &str, candidates: impl IntoIterator<Item = &'a &'a Backup>) -> Error {
    Error::Ambiguous { why: why.into(), candidates: described(candidates) }
}

/// Removes the backups of other claims with the same name. Each list in this file starts with the newest.
fn of_one_lineage<'a>(mut backups: Vec<&'a Backup>, scope: Scope) -> Result<Vec<&'a Backup>, Error> {
    let mut newest = BTreeMap::new();
    for backup in backups.iter().filter(|backup| !backup.lineage.is_empty()) {
        newest.entry(&backup.lineage).or_insert(*backup);
    }
    let several = || ambiguous("several claims have had this name", newest.values());
    let Some(uid) = scope.claim_uid else { return if newest.len() > 1 { Err(several()) } else { Ok(backups) } };
    let is_own = |backup: &&Backup| backup.claim_uid == uid || backup.claim_uid.is_empty();
    if !backups.iter().any(is_own) {
        return Err(ambiguous("only other claims with this name have backups", newest.values()));
    }
    // A restored state can be older than the claim that replaced this one.
    if !backups.first().is_some_and(is_own) {
        return Err(ambiguous("a later claim with this name has a newer backup", &backups));
    }
    if scope.replaces_data && newest.len() > 1 {
        return Err(several());
    }
    backups.retain(is_own);
    Ok(backups)
}

/// Removes the backups of copies of the cluster, such as one that was restored for a drill.
fn of_one_history<'a>(mut backups: Vec<&'a Backup>, ancestry: &[u64]) -> Result<Vec<&'a Backup>, Error> {
    let is_inherited = |backup: &&Backup| ancestry.contains(&backup.epoch);
    let Some(best) = backups.iter().copied().find(is_inherited) else { return Ok(backups) };
    let is_rival = |backup: &&Backup| !is_inherited(backup) && backup.time_ms > best.time_ms;
    if ancestry.last() != Some(&best.epoch)
        && let Some(rival) = backups.iter().copied().find(is_rival)
    {
        return Err(ambiguous("another copy of the cluster has made a newer backup", &[best, rival]));
    }
    backups.retain(is_inherited);
    Ok(backups)
}

/// `backups` are those of one name.
pub fn choose<'a>(
    backups: impl IntoIterator<Item = &'a Backup>,
    wanted: Wanted,
    scope: Scope,
) -> Result<&'a Backup, Error> {
    let mut all = Vec::from_iter(backups);
    all.sort_by_key(|backup| std::cmp::Reverse(backup.sequence));
    let matches = |backup: &&Backup| match wanted {
        Wanted::Newest => true,
        Wanted::At(time) => backup.time_ms <= time.0,
        Wanted::Id(id) => backup.id.starts_with(id),
    };
    let matching = Vec::from_iter(all.iter().copied().filter(matches));
    if let (Wanted::Id(_), [only]) = (wanted, &matching[..]) {
        return Ok(only);
    }
    if let Some(which) = scope.unreadable {
        return Err(ambiguous(&format!("a backup cannot be read, and may be the one to restore ({which})"), &all));
    }
    match (wanted, matching.is_empty()) {
        _ if all.is_empty() => return Err(Error::None),
        (_, true) => return Err(Error::NoMatch(described(&all))),
        (Wanted::Id(_), false) => return Err(ambiguous("several IDs start with these digits", &matching)),
        _ => {}
    }
    let candidates = of_one_lineage(of_one_history(matching, scope.ancestry)?, scope)?;
    let newest = *candidates.first().ok_or(Error::None)?;
    match candidates.iter().find(|backup| backup.is_consistent) {
        Some(consistent) if !newest.is_consistent => Err(ambiguous(
            "the newest backup was read while its files changed, and an older one was not",
            [&newest, consistent],
        )),
        _ => Ok(newest),
    }
}

/// The newest backup of the state, unless two copies of the cluster have written at the same time.
pub fn choose_state<'a>(backups: &'a [StateBackup], id: Option<&str>) -> Result<&'a StateBackup, Error> {
    let mut all = Vec::from_iter(backups);
    all.sort_by_key(|backup| std::cmp::Reverse((backup.epoch, backup.revision)));
    let newest = *all.first().ok_or(Error::None)?;
    if let Some(id) = id {
        let named = all.iter().take(NAMED_MAX).map(|backup| backup.describe());
        return all
            .iter()
            .copied()
            .find(|one| one.sha256.starts_with(id))
            .ok_or_else(|| Error::NoMatch(named.collect()));
    }
    let started_ms = all.iter().filter(|one| one.epoch == newest.epoch).map(|one| one.time_ms).min();
    all.dedup_by_key(|backup| backup.epoch);
    all.retain(|one| one.epoch == newest.epoch || Some(one.time_ms) >= started_ms);
    if all.len() > 1 {
        let candidates = all.iter().take(NAMED_MAX).map(|backup| backup.describe()).collect();
        return Err(Error::Ambiguous { why: "several copies of the cluster have written backups".into(), candidates });
    }
    Ok(newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a backup, the oldest first: its claim, its lineage, its epoch, and `!` if it is inconsistent.
    fn check(history: &str, wanted: Wanted, scope: Scope, expected: Result<usize, &str>) {
        let backup = |(position, word): (usize, &str)| Backup {
            id: position.to_string(),
            claim_uid: word[..1].trim_matches('-').into(),
            lineage: word[1..2].trim_matches('-').into(),
            epoch: word[2..3].parse().unwrap(),
            sequence: position as u64,
            time_ms: position as i64,
            is_consistent: !word.ends_with('!'),
            ..Backup::default()
        };
        let backups = Vec::from_iter(history.split_whitespace().enumerate().map(backup));
        match (choose(&backups, wanted, scope), expected) {
            (Ok(chosen), Ok(position)) => assert_eq!(chosen.id, position.to_string(), "{history}"),
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{history}: {error}"),
            (result, _) => panic!("{history}: {result:?}"),
        }
    }

    #[test]
    fn a_name_with_several_lineages_needs_an_id() {
        let by_name = Scope::default();
        check("", Wanted::Newest, by_name, Err("no backup"));
        check("--0 aa1 ba1", Wanted::Newest, by_name, Ok(2));
        check("aa1 bb1", Wanted::Newest, by_name, Err("several claims"));
        check("aa1 bb1", Wanted::Id("0"), by_name, Ok(0));
        check("aa1 aa1 bb1", Wanted::At(Timestamp(1)), by_name, Ok(1));
        check("aa1", Wanted::At(Timestamp(-1)), by_name, Err("the newest are 0"));
    }

    #[test]
    fn a_lost_volume_gets_the_newest_backup_of_its_own_claim() {
        let own = |claim_uid| Scope { claim_uid: Some(claim_uid), ..Scope::default() };
        check("aa1 bb1 bb1", Wanted::Newest, own("b"), Ok(2));
        check("aa1 bb1", Wanted::Newest, own("a"), Err("a later claim"));
        check("aa1", Wanted::Newest, own("b"), Err("only other claims"));
    }

    #[test]
    fn a_recreated_claim_is_not_restored_from_its_own_backup_silently() {
        let in_place = Scope { claim_uid: Some("b"), replaces_data: true, ..Scope::default() };
        check("aa1 bb1", Wanted::Newest, in_place, Err("several claims"));
        check("aa1 bb1", Wanted::Id("1"), in_place, Ok(1));
        check("aa1 ba1", Wanted::Newest, in_place, Ok(1));
    }

    #[test]
    fn the_backups_of_a_drill_are_never_chosen_silently() {
        let within = |ancestry| Scope { ancestry, ..Scope::default() };
        check("aa1 aa2", Wanted::Newest, within(&[1]), Ok(0));
        check("aa1 aa2", Wanted::Newest, within(&[1, 2, 3]), Ok(1));
        check("aa1 aa2", Wanted::Newest, within(&[1, 3]), Err("another copy"));
        check("aa2 aa1", Wanted::Newest, within(&[1, 3]), Ok(1));
    }

    #[test]
    fn an_older_backup_never_stands_in_silently() {
        let damaged = Scope { unreadable: Some("403"), ..Scope::default() };
        check("aa1", Wanted::Newest, damaged, Err("cannot be read"));
        check("aa1", Wanted::Id("0"), damaged, Ok(0));
        check("aa1 aa1!", Wanted::Newest, Scope::default(), Err("while its files changed"));
        check("aa1! aa1!", Wanted::Newest, Scope::default(), Ok(1));
    }

    #[test]
    fn two_clusters_that_have_run_together_need_an_id() {
        let chosen = |epochs: &[u64]| {
            let backup = |(n, epoch): (u64, &u64)| StateBackup {
                epoch: *epoch,
                revision: n,
                time_ms: n as i64,
                ..StateBackup::default()
            };
            choose_state(&Vec::from_iter((0..).zip(epochs).map(backup)), None).ok().map(|backup| backup.revision)
        };
        assert_eq!([chosen(&[1, 1, 2, 2]), chosen(&[1, 2, 1]), chosen(&[1, 2, 1, 2])], [Some(3), None, None]);
    }
}
