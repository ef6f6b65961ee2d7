//! Records, lists, chooses and deletes a claim's backups.
//!
//! For the cluster's bucket, a master does all of that from its catalog. In the repository of a Secret, tags say whose data a
//! snapshot has.

use super::output::{self, Snapshot};
use super::process::Call;
use super::{LOCK_WAIT_MAX, LOOK_MAX, Repository, Route, UnreadableSnapshot, now};
use crate::Children;
use anyhow::{Context, Result, anyhow, bail};
use backup_catalog::choice::{self, Scope, Wanted};
use backup_catalog::retention::Retention;
use backup_catalog::{Backup, api};
use objects::volumes::backup::{LISTED_MAX, Stored};
use objects::{Timestamp, ValueExt};
use std::time::Instant;
use volume_protocol::{Outcome, Owner};

const CLAIM: &str = "balsa-claim=";
const LINEAGE: &str = "balsa-lineage=";
const EPOCH: &str = "balsa-epoch=";
/// The files were read while they could change. It is removed if they did not.
const CHANGING: &str = "balsa-changing";

pub(super) fn tags(owner: &Owner, may_change: bool) -> String {
    let tags = format!("{CLAIM}{},{LINEAGE}{},{EPOCH}{}", owner.claim_uid, owner.lineage, owner.epoch);
    if may_change { format!("{tags},{CHANGING}") } else { tags }
}

/// `listed` starts with the newest.
fn backups(listed: &[Snapshot]) -> Vec<Backup> {
    let backup = |(position, snapshot): (usize, &Snapshot)| Backup {
        id: snapshot.id.clone(),
        claim_uid: snapshot.tag(CLAIM).unwrap_or_default().into(),
        lineage: snapshot.tag(LINEAGE).unwrap_or_default().into(),
        epoch: snapshot.tag(EPOCH).and_then(|epoch| epoch.parse().ok()).unwrap_or(0),
        sequence: (listed.len() - position) as u64,
        time_ms: snapshot.taken().unwrap_or_default().0,
        is_consistent: snapshot.tag(CHANGING).is_none(),
        ..Backup::default()
    };
    listed.iter().enumerate().map(backup).collect()
}

/// The backups that this claim has made in this epoch, beyond the newest `keep`. Nothing else is ever deleted.
fn surplus<'a>(backups: &'a [Backup], owner: &Owner, keep: u32) -> Vec<&'a str> {
    let is_own = |backup: &&Backup| backup.claim_uid == owner.claim_uid && backup.epoch == owner.epoch;
    let own = Vec::from_iter(backups.iter().filter(is_own).filter(|backup| !backup.claim_uid.is_empty()));
    let kept = Retention::newest(keep)
        .kept_with_consistent(&Vec::from_iter(own.iter().map(|one| (one.time_ms, one.is_consistent))));
    own.iter().zip(kept).filter(|(_, is_kept)| !is_kept).map(|(backup, _)| backup.id.as_str()).collect()
}

impl Repository {
    async fn change_snapshots(&self, arguments: &[&str], children: &Children) -> Result<()> {
        self.run_locked(Call { arguments, ..Call::default() }, LOCK_WAIT_MAX, children).await?.checked().map(drop)
    }

    /// Deletes the snapshot that restic may have saved before it was killed.
    pub(super) async fn forget_since(&self, claim: &str, started: Timestamp, children: &Children) -> Result<()> {
        // A snapshot without a record is no backup there.
        if let Route::Masters(_) = self.route {
            return Ok(());
        }
        self.remove_own_lock(children).await?;
        let listed = self.snapshots(claim, children).await?;
        let ended = now();
        let is_own =
            |one: &&Backup| one.claim_uid == self.owner.claim_uid && (started.0..=ended.0).contains(&one.time_ms);
        for own in listed.iter().filter(is_own) {
            self.change_snapshots(&["forget", "--", &own.id], children).await?;
        }
        Ok(())
    }

    /// The snapshots that can be read, the newest first, and the warning about any other.
    async fn readable_snapshots(&self, claim: &str, children: &Children) -> Result<(Vec<Backup>, Option<String>)> {
        let arguments = ["snapshots", "--json", "--no-lock", "--host", claim, "--path", "/data"];
        let call = Call { arguments: &arguments, timeout: Some(LOOK_MAX), ..Call::default() };
        let mut ran = self.run(call, children).await?;
        if ran.errors.skipped_snapshot.is_some() {
            // Another claim may have pruned it while it was listed.
            ran = self.run(call, children).await?;
        }
        let skipped = ran.errors.skipped_snapshot.take();
        Ok((backups(&output::snapshots(&ran.checked()?, now()).context("restic printed no list")?), skipped))
    }

    /// The newest is first.
    async fn snapshots(&self, claim: &str, children: &Children) -> Result<Vec<Backup>> {
        match self.readable_snapshots(claim, children).await? {
            (listed, None) => Ok(listed),
            (_, Some(warning)) => Err(UnreadableSnapshot(warning).into()),
        }
    }

    /// Makes the snapshot in `outcome` a backup of `moment`. `may_change` is as for `back_up`.
    pub async fn record(
        &self,
        claim: &str,
        outcome: &mut Outcome,
        moment: Instant,
        may_change: bool,
        children: &Children,
    ) -> Result<()> {
        let is_consistent = outcome.inconsistency.is_empty();
        match &self.route {
            Route::Masters(gateway) => {
                let age_ms = moment.elapsed().as_millis() as i64;
                let snapshot = api::Snapshot {
                    id: outcome.id.clone(),
                    generation: gateway.generation,
                    bytes: outcome.bytes,
                    age_ms,
                    is_consistent,
                };
                outcome.backups = children.cancel.unless_cancelled(gateway.record(&snapshot)).await??;
            }
            Route::Storage { .. } if may_change && is_consistent => {
                // The snapshot gets another ID.
                self.change_snapshots(&["tag", "--remove", CHANGING, "--", &outcome.id], children).await?;
                outcome.backups = self.list(claim, children).await?.unwrap_or_default();
            }
            Route::Storage { .. } => return Ok(()),
        }
        outcome.id = outcome.backups.first().context("the backup is not listed")?.id.clone();
        Ok(())
    }

    /// The newest is first. `None` if `record` has returned the list.
    pub async fn list(&self, claim: &str, children: &Children) -> Result<Option<Vec<Stored>>> {
        let Route::Storage { .. } = self.route else { return Ok(None) };
        let stored = |one: &Backup| Stored { id: one.short_id(), time: Timestamp(one.time_ms).rfc3339() };
        Ok(Some(self.snapshots(claim, children).await?.iter().take(LISTED_MAX).map(stored).collect()))
    }

    /// In the cluster's bucket, only a master can delete.
    pub async fn keep_last(&self, claim: &str, keep: u32, children: &Children) -> Result<()> {
        let Route::Storage { .. } = self.route else { return Ok(()) };
        let listed = self.snapshots(claim, children).await?;
        // A snapshot from the future is listed last, but may be the newest.
        let n_future = listed.iter().filter(|one| output::is_future(Timestamp(one.time_ms), now())).count();
        let surplus = surplus(&listed[..listed.len() - n_future], &self.owner, keep);
        if surplus.is_empty() {
            return Ok(());
        }
        self.change_snapshots(&[&["forget", "--prune", "--"], &surplus[..]].concat(), children).await
    }

    /// Finds the newest backup of a claim, or the one whose ID starts with `id`.
    pub async fn choose(&self, claim: &str, id: Option<&str>, children: &Children) -> Result<Backup> {
        let probe = match &self.route {
            Route::Storage { probe, .. } => probe,
            Route::Masters(gateway) => {
                return children
                    .cancel
                    .unless_cancelled(gateway.access())
                    .await??
                    .chosen
                    .context("the master chose no backup");
            }
        };
        let (listed, skipped) = match self.readable_snapshots(claim, children).await {
            Ok(found) => found,
            Err(error) => match children.cancel.unless_cancelled(probe.has_config()).await? {
                Ok(true) => return Err(error),
                Ok(false) => bail!("there is no repository at RESTIC_REPOSITORY"),
                Err(cause) => bail!("{cause:#}; {error:#}"),
            },
        };
        let mut scope = Scope { unreadable: skipped.as_deref(), ..Scope::default() };
        if !self.owner.claim_uid.is_empty() {
            scope.claim_uid = Some(&self.owner.claim_uid);
            scope.replaces_data = self.owner.replaces_data;
            scope.ancestry = std::slice::from_ref(&self.owner.epoch);
        }
        let chosen = choice::choose(&listed, id.map_or(Wanted::Newest, Wanted::Id), scope);
        let chosen = chosen.map_err(|error| anyhow!("{claim}: {error}"))?;
        // restic would restore nothing, and succeed. It prints the snapshot, and then the directory and its entries.
        let last = self.read(&["ls", "--json", "--no-lock", "--", &chosen.id, "/data"], children).await?;
        if !last.at("path").is_string() {
            bail!("the backup {} has no directory /data; make it with `restic backup /data`", chosen.short_id());
        }
        let statistics = self.read(&["stats", "--json", "--no-lock", "--", &chosen.id], children).await?;
        let bytes = statistics.at("total_size").as_u64().context("restic printed no size")?;
        Ok(Backup { bytes, ..chosen.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_deletes_only_the_backups_that_it_has_made_itself() {
        let owner = |claim_uid: &str, epoch| Owner {
            claim_uid: claim_uid.into(),
            lineage: "first".into(),
            epoch,
            ..Owner::default()
        };
        let own = tags(&owner("new", 2), false);
        let history = [
            tags(&owner("new", 2), true),
            own.clone(),
            own,
            tags(&owner("new", 1), false),
            tags(&owner("first", 2), false),
            String::new(),
        ];
        let snapshot = |(n, tags): (usize, &String)| objects::json!({"id": n.to_string(), "time": format!("2026-01-{}T00:00:00Z", 20 - n), "tags": Vec::from_iter(tags.split(','))});
        let listed = objects::json!(Vec::from_iter(history.iter().enumerate().map(snapshot))).to_string();
        let listed = backups(&output::snapshots(&listed, Timestamp(i64::MAX / 2)).unwrap());
        assert_eq!(surplus(&listed, &owner("new", 2), 1), ["2"]);
    }
}
