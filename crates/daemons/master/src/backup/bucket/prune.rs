//! Deletes the backups that have expired, and the data that only they used. `backup_catalog::expiry` decides.

use crate::backup::Keeper;
use anyhow::{Context, Result, bail, ensure};
use backup_catalog::expiry::{self, Entry, Facts, Marks};
use backup_catalog::retention::Retention;
use backup_store::{Store, layout};
use image_registry::archive;
use objects::registry;
use objects::volumes::backup::Policy;
use serde::{Deserialize, Serialize};
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, UNIX_EPOCH};

/// The subject of the state's backups. Those of claims are UIDs.
const STATE: &str = "state";
const RESTIC_MAX: Duration = Duration::from_secs(3 * 3600);

/// What a prune leaves in the bucket for the next one.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Memory {
    marks: Marks,
    /// The repositories that have lost snapshots, but not yet their data.
    unpruned: BTreeSet<String>,
}

/// The contents of the bucket that may be deleted.
#[derive(Default)]
struct Contents {
    entries: Vec<Entry>,
    data: Vec<String>,
    /// Nothing that these records may describe is among the others.
    unreadable: Vec<String>,
    /// The newest generation of each namespace's repository.
    generations: BTreeMap<String, u32>,
}

fn retention(view: &View) -> BTreeMap<String, Retention> {
    let of_claims = view.list(registry::PERSISTENT_VOLUME_CLAIM, "", None).map(|claim| {
        let keep = Policy::of(&claim.value()).and_then(|policy| policy.keep);
        (claim.header.uid.to_string(), keep.map_or(Retention::DEFAULT, Retention::newest))
    });
    of_claims.chain([(STATE.into(), Retention::DEFAULT)]).collect()
}

impl Contents {
    /// A layer that no backup needs counts as data without a record, so it stays for 30 days.
    async fn add_state(&mut self, store: &Store, mut layers: BTreeSet<String>) -> Result<()> {
        let records = store.state_backups().await?;
        if !records.unreadable.is_empty() {
            self.unreadable.extend(records.unreadable);
            return Ok(());
        }
        for (record, backup) in records.by_name {
            layers.extend(backup.layers.iter().cloned());
            self.entries.push(Entry {
                record,
                data: layout::state_file(&backup),
                subject: STATE.into(),
                epoch: backup.epoch,
                sequence: backup.revision,
                time_ms: backup.time_ms,
                is_consistent: true,
            });
        }
        let needed = BTreeSet::from_iter(layers.iter().map(|digest| store.layer(digest)));
        self.data.extend(store.names(layout::STATE_FILES).await?);
        self.data.extend(store.names(layout::LAYERS).await?.into_iter().filter(|name| !needed.contains(name)));
        Ok(())
    }

    async fn add_claims(&mut self, store: &Store, marks: &Marks) -> Result<()> {
        let records = store.backups(layout::CLAIM_RECORDS).await?;
        let damaged =
            BTreeSet::from_iter(records.unreadable.iter().filter_map(|name| layout::repository_of_record(name)));
        let marked = marks.keys().filter_map(|name| layout::repository_of_snapshot(name));
        let mut repositories = BTreeSet::from_iter(marked.map(String::from));
        for (record, backup) in &records.by_name {
            let newest = self.generations.entry(backup.repository.clone()).or_default();
            *newest = backup.generation.max(*newest);
            if damaged.contains(backup.repository.as_str()) {
                continue;
            }
            let repository = layout::generation(&backup.repository, backup.generation);
            self.entries.push(Entry {
                record: record.clone(),
                data: format!("{}{}", layout::snapshots(&repository), backup.id),
                subject: backup.claim_uid.clone(),
                epoch: backup.epoch,
                sequence: backup.sequence,
                time_ms: backup.time_ms,
                is_consistent: backup.is_consistent,
            });
            repositories.insert(repository);
        }
        for repository in repositories.iter().filter(|name| !damaged.contains(layout::split_generation(name).0)) {
            self.data.extend(store.names(&layout::snapshots(repository)).await?);
        }
        self.unreadable.extend(records.unreadable);
        Ok(())
    }

    fn is_replaced(&self, repository: &str) -> bool {
        let (uid, generation) = layout::split_generation(repository);
        self.generations.get(uid).is_some_and(|newest| *newest > generation)
    }
}

/// restic cannot prune a damaged repository, so it stays whole until its last backup has expired.
async fn delete_if_unused(store: &Store, repository: &str) -> Result<()> {
    let (uid, generation) = layout::split_generation(repository);
    let records = store.backups(&layout::records_of(uid)).await?;
    let is_recorded =
        !records.unreadable.is_empty() || records.by_name.values().any(|one| one.generation == generation);
    if is_recorded || !store.names(&layout::snapshots(repository)).await?.is_empty() {
        return Ok(());
    }
    for name in store.names(&layout::repository(repository)).await? {
        store.bucket.delete(&name).await.with_context(|| format!("cannot delete {name}"))?;
    }
    Ok(())
}

/// The credentials stay on this master, so restic runs here.
async fn restic(store: &Store, repository: &str, arguments: &[&str]) -> Result<String> {
    let location = &store.bucket.location;
    let path = layout::repository(repository);
    let mut restic = tokio::process::Command::new("restic");
    restic.args(arguments).arg("--no-cache").env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    restic.env("RESTIC_REPOSITORY", format!("s3:{}/{}/{}{path}", location.endpoint, location.bucket, location.prefix));
    restic.env("RESTIC_PASSWORD", store.key.password(repository));
    restic.env("AWS_ACCESS_KEY_ID", &store.destination.access_key);
    restic.env("AWS_SECRET_ACCESS_KEY", &store.destination.secret_key);
    restic.env("AWS_DEFAULT_REGION", &store.bucket.region);
    let mut bundle = tempfile::NamedTempFile::new()?;
    if !store.destination.ca.is_empty() {
        bundle.write_all(store.destination.ca.as_bytes())?;
        restic.arg("--cacert").arg(bundle.path());
    }
    let running = restic.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(RESTIC_MAX, running).await.context("restic did not finish in 3 hours")?;
    let output = output.context("cannot run restic; install it on every master")?;
    ensure!(
        output.status.success(),
        "restic {} failed for {path}: {:.500}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into())
}

/// Whether `restic prune --dry-run --verbose` has found that the index lists each blob once.
fn has_no_duplicates(report: &str) -> bool {
    let has_line = |start: &str| report.lines().any(|line| line.starts_with(start));
    has_line("used:") && !has_line("duplicates:")
}

/// Of a blob that the index lists twice, restic keeps either copy. A worker can add to the index, so the copies are read first.
async fn free_data(store: &Store, repository: &str) -> Result<()> {
    restic(store, repository, &["unlock"]).await?;
    if !has_no_duplicates(&restic(store, repository, &["prune", "--dry-run", "--verbose"]).await?) {
        restic(store, repository, &["check", "--read-data", "--quiet"]).await?;
    }
    restic(store, repository, &["prune", "--quiet"]).await.map(drop)
}

impl Keeper {
    pub(super) async fn prune(&self, store: &Store, view: View) -> Result<String> {
        let retention = retention(&view);
        let layers = archive::layers(&view)?.iter().map(ToString::to_string).collect();
        drop(view);
        let name = layout::prune_state(self.identity.epoch);
        // Without its marks, everything only stays for longer.
        let mut memory: Memory = store.read(&name).await?.flatten().unwrap_or_default();
        let storage_now = store.write(&name, &memory).await?.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let mut contents = Contents::default();
        contents.add_state(store, layers).await?;
        contents.add_claims(store, &memory.marks).await?;
        let plan = expiry::plan(&Facts {
            epoch: self.identity.epoch,
            now_ms: self.front.now().0,
            storage_now_ms: storage_now.map(|since| since.as_millis() as i64),
            retention: &retention,
            entries: &contents.entries,
            data: &contents.data,
            marks: &memory.marks,
        });
        memory.marks = plan.marks;
        let repositories = plan.deletions.iter().filter_map(|name| layout::repository_of_snapshot(name));
        memory.unpruned.extend(repositories.map(String::from));
        store.write(&name, &memory).await?;
        for expired in &plan.deletions {
            store.bucket.delete(expired).await.with_context(|| format!("cannot delete {expired}"))?;
        }
        let mut failure = None;
        for repository in memory.unpruned.clone() {
            let freed = if contents.is_replaced(&repository) {
                delete_if_unused(store, &repository).await
            } else {
                free_data(store, &repository).await
            };
            match freed {
                Ok(()) => drop(memory.unpruned.remove(&repository)),
                Err(error) => failure = Some(error),
            }
        }
        store.write(&name, &memory).await?;
        if let Some(record) = contents.unreadable.first() {
            bail!("the record {record} is damaged, so the backups next to it are kept; delete it from the bucket");
        }
        let deletions = BTreeSet::from_iter(&plan.deletions);
        let n_deleted = contents.entries.iter().filter(|entry| deletions.contains(&entry.record)).count();
        failure.map_or(Ok(format!("deleted {n_deleted} expired backups")), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_report_counts_as_one_of_duplicates() {
        let used = "loading indexes...\nused:                  8 blobs / 2.863 MiB\n";
        assert!(has_no_duplicates(used));
        assert!(!has_no_duplicates(&format!("{used}duplicates:            4 blobs / 2.862 MiB\n")));
        assert!(!has_no_duplicates("{}"));
    }
}
