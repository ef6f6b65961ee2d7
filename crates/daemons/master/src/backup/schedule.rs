//! Backups by themselves: the leader writes one into a folder every so often and removes the oldest.
//!
//! What became of the last try stands in the replicated state (ConfigMap kube-system/balsa-backups), so
//! that every master and every leader after this one can tell.

use super::{Contents, PART, beside, create_private, manifest, publish};
use anyhow::{Context, Result, bail};
use front::Front;
use image_registry::Registry;
use member::config::Backup;
use member::files::{FIRST_EPOCH, Identity};
use objects::{Key, Timestamp, Value, ValueExt, json, registry};
use protos::cluster as pb;
use raft_node::Node;
use state::{Outcome, Txn, View};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "balsa-backups";
/// A failed try is repeated after this, or after the interval if that is shorter.
const RETRY: Duration = Duration::from_secs(60);
/// A folder that is not read by then hangs.
const HANGS_AFTER: Duration = Duration::from_secs(60);
/// Nor is one to which a backup is not written by then: 8 GiB, the largest state a snapshot may have, at 2 MB/s.
const TAKES_MAX: Duration = Duration::from_secs(4096);

/// A file in the making that was not written to for so long has no writer any more.
const WRITING_MAX: Duration = Duration::from_secs(3600);

fn key() -> Key {
    Key::new(registry::CONFIG_MAP, NAMESPACE, NAME)
}

/// What became of the last tries, as stored.
pub(super) fn told(view: &View) -> Option<pb::BackupStatus> {
    let stored = view.get(&key())?.value();
    let data = stored.at("data");
    Some(pb::BackupStatus {
        by: data.text("by").into(),
        last_at_ms: Timestamp::parse(data.text("lastAt")).map_or(0, |at| at.0),
        last_file: data.text("lastFile").into(),
        failure: data.text("failure").into(),
        untidied: data.text("untidied").into(),
        interval_ms: data.text("intervalMs").parse().unwrap_or(0),
    })
}

/// Whose backups belong together: those of one group. What another cluster, or an earlier epoch of this one, has
/// in the same folder is left alone.
fn series_of(identity: &Identity) -> String {
    let cluster: String = identity.cluster_id.chars().filter(char::is_ascii_alphanumeric).take(8).collect();
    match identity.epoch {
        FIRST_EPOCH => cluster,
        epoch => format!("{cluster}-{epoch}"),
    }
}

/// A file of a series, which its name tells all of: `balsa-20261124T120000Z-r1234-1a2b3c4d.backup`. In the order of
/// revisions, which rise whatever the clocks say of the masters that wrote them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Taken {
    pub(super) revision: u64,
    pub(super) at: Timestamp,
}

fn file_name(series: &str, taken: Taken) -> String {
    let time: String = taken.at.rfc3339().chars().filter(|c| !matches!(c, '-' | ':')).collect();
    format!("balsa-{time}-r{}-{series}.backup", taken.revision)
}

/// `None` for a file that is not of the series.
pub(super) fn parse(series: &str, name: &str) -> Option<Taken> {
    let (time, rest) = name.strip_prefix("balsa-")?.strip_suffix(".backup")?.split_once("-r")?;
    let (revision, of) = rest.split_once('-')?;
    let t = (of == series && time.len() == 16 && time.is_ascii()).then_some(time)?;
    let at = Timestamp::parse(&format!(
        "{}-{}-{}T{}:{}:{}Z",
        &t[..4],
        &t[4..6],
        &t[6..8],
        &t[9..11],
        &t[11..13],
        &t[13..15]
    ))?;
    Some(Taken { revision: revision.parse().ok()?, at })
}

/// How long until the next backup is due. A clock that was set back does not put it off further.
pub(super) fn wait(newest: Option<Timestamp>, interval: Duration, now: Timestamp) -> Duration {
    let age = newest.map(|newest| u64::try_from(now.since_ms(newest)).unwrap_or(0));
    age.map_or(Duration::ZERO, |age| interval.saturating_sub(Duration::from_millis(age)))
}

/// The newest local backup, if it is newer than the last one that was recorded as uploaded.
fn not_uploaded(series: &str, newest: Option<Taken>, last_file: &Path) -> Option<Taken> {
    let uploaded = last_file.file_name().and_then(|name| parse(series, name.to_str()?));
    if newest > uploaded { newest } else { None }
}

#[derive(Debug, PartialEq)]
struct Attempt {
    after: Duration,
    /// No new backup is due yet, and this one still lacks its copy.
    upload_only: Option<Taken>,
}

/// `retry` is the pause after a failure. A new backup is never taken before it is due.
fn next_attempt(due_in: Duration, unsent: Option<Taken>, retry: Option<Duration>) -> Attempt {
    let pause = retry.unwrap_or_default();
    if unsent.is_some() && pause < due_in {
        return Attempt { after: pause, upload_only: unsent };
    }
    Attempt { after: due_in.max(pause), upload_only: None }
}

/// Of the names in the folder, those to be removed so that the `keep` newest backups of the series are left.
fn surplus(series: &str, mut names: Vec<String>, keep: usize) -> Vec<String> {
    names.retain(|name| parse(series, name).is_some());
    names.sort_by_key(|name| parse(series, name));
    names.truncate(names.len().saturating_sub(keep));
    names
}

/// Of the names in the folder, what a writer that was killed has left of a backup of the series.
pub(super) fn unfinished(series: &str, mut names: Vec<String>) -> Vec<String> {
    names.retain(|name| name.strip_suffix(PART).is_some_and(|name| parse(series, name).is_some()));
    names
}

pub(super) fn names(directory: &Path) -> Result<Vec<String>> {
    let entries = std::fs::read_dir(directory).with_context(|| format!("reading {}", directory.display()))?;
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Removes what is too much, and what is left of writers that were killed. All of it is tried; tells what stays.
fn tidy(config: &Backup, series: &str) -> Result<()> {
    let all = names(&config.directory)?;
    let mut doomed = surplus(series, all.clone(), config.keep);
    // One that was written to a moment ago may be that of a leader who does not know yet that it is none.
    let is_idle = |name: &String| {
        let changed = std::fs::metadata(config.directory.join(name)).and_then(|found| found.modified());
        changed.is_ok_and(|at| at.elapsed().is_ok_and(|idle| idle > WRITING_MAX))
    };
    doomed.extend(unfinished(series, all).into_iter().filter(is_idle));
    let remove = |name: String| {
        let path = config.directory.join(name);
        std::fs::remove_file(&path).err().map(|error| format!("{}: {error}", path.display()))
    };
    let stay: Vec<String> = doomed.into_iter().filter_map(remove).collect();
    if !stay.is_empty() {
        bail!("cannot delete old backups: {}", stay.join("; "));
    }
    Ok(())
}

/// Writes one, under its name only once it is whole and verified, as long as more than `spared` bytes are free.
pub(super) fn write(config: &Backup, spared: u64, series: &str, contents: Contents) -> Result<PathBuf> {
    let taken = Taken { revision: contents.view.revision().0, at: Timestamp(contents.manifest.taken_at_ms) };
    let path = config.directory.join(file_name(series, taken));
    let part = beside(&path);
    let written = (|| -> Result<()> {
        let (file, envelope) = (create_private(&part)?, super::Envelope::new(&config.recipients)?);
        let mut out = envelope.writer(&file)?;
        for piece in contents.pieces() {
            if spared > 0 && free(&config.directory)? < spared {
                let why = format!(
                    "the backup directory is on the same disk as this master's data directory, where {} MiB must \
                     remain free",
                    spared >> 20
                );
                return Err(std::io::Error::new(std::io::ErrorKind::StorageFull, why).into());
            }
            out.write_all(&piece?).with_context(|| format!("writing {}", part.display()))?;
        }
        out.finish().with_context(|| format!("writing {}", part.display()))?;
        file.sync_all().with_context(|| format!("syncing {}", part.display()))?;
        publish(&part, &path, &envelope).map(drop)
    })();
    if written.is_err() {
        // Half a file is of no use, and the disk may be full.
        drop(std::fs::remove_file(&part));
    }
    written.map(|()| path)
}

/// Runs for ever; works while this master leads. What it needs itself lies in `data`.
pub(crate) async fn keep(
    config: Backup,
    data: PathBuf,
    front: Front,
    node: Node,
    identity: Identity,
    images: Arc<Registry>,
) {
    let Ok(interval) = config.period() else { return };
    let series = series_of(&identity);
    let mut leadership = front.store.leadership();
    let mut retry = None;
    loop {
        if leadership.wait_for(|now| now.active.is_some()).await.is_err() {
            return;
        }
        let folder = config.clone();
        // What cannot be read now is told by the try that follows.
        let known = aside(HANGS_AFTER, move || names(&folder.directory)).await.unwrap_or_default();
        let newest = known.iter().filter_map(|name| parse(&series, name)).max();
        let due_in = wait(newest.map(|newest| newest.at), interval, front.now());
        let last_file = told(&front.store.view()).map(|status| status.last_file).unwrap_or_default();
        let unsent = if config.s3.is_some() { not_uploaded(&series, newest, Path::new(&last_file)) } else { None };
        let attempt = next_attempt(due_in, unsent, retry.take());
        tokio::select! {
            () = tokio::time::sleep(attempt.after) => {}
            _ = async { drop(leadership.wait_for(|now| now.active.is_none()).await) } => continue,
        }
        let mut outcome = match attempt.upload_only {
            Some(taken) => Ok(config.directory.join(file_name(&series, taken))),
            None => take(&config, &data, &series, &front, &node, &identity, &images).await,
        };
        let mut tidied = Ok(());
        let may_rotate = !config.images || matches!(images.n_missing().await, Ok(0));
        if !may_rotate {
            tidied = Err(anyhow::anyhow!(
                "the last backup lacks image layers that older ones may have; push or delete the images that `balsa image list` shows without copies"
            ));
        }
        if let (Some(s3), Ok(path)) = (&config.s3, &outcome) {
            match super::s3::upload(s3, path).await {
                Ok(()) if !may_rotate => {}
                Ok(()) => tidied = super::s3::delete(s3, |names| surplus(&series, names, config.keep)).await,
                Err(error) => outcome = Err(error.context(format!("{} was written, but not uploaded", path.display()))),
            }
        }
        match &outcome {
            Ok(path) => tracing::info!(path = %path.display(), "backup written"),
            Err(error) => {
                retry = Some(RETRY.min(interval));
                tracing::error!("scheduled backup failed: {error:#}");
            }
        }
        // While uploads fail, the local files may be the only copies. `write_with_room` still frees a full disk.
        if may_rotate && (outcome.is_ok() || config.s3.is_none()) {
            let (folder, of) = (config.clone(), series.clone());
            tidied = aside(HANGS_AFTER, move || tidy(&folder, &of)).await.and(tidied);
        }
        if let Err(error) = &tidied {
            tracing::warn!("{error:#}");
        }
        if let Err(error) = tell(&front, &identity.name, interval, &outcome, &tidied).await {
            // An unrecorded upload is repeated.
            retry = Some(RETRY.min(interval));
            tracing::warn!("cannot record the result of the scheduled backup: {error:#}");
        }
    }
}

async fn take(
    config: &Backup,
    data: &Path,
    series: &str,
    front: &Front,
    node: &Node,
    identity: &Identity,
    images: &Arc<Registry>,
) -> Result<PathBuf> {
    let view = front.store.read().await?;
    let manifest = manifest(&identity.cluster_id, identity.epoch, node, front.now());
    let contents = Contents { view, manifest, images: config.images.then(|| images.clone()) };
    let (config, data, series) = (config.clone(), data.to_path_buf(), series.to_string());
    aside(TAKES_MAX, move || write_with_room(&config, &data, &series, &contents)).await
}

/// So many bytes stay free where the folder is on the disk of the master's own data, as when a mount is missing: without
/// them it would end, and not start again.
const SPARED: u64 = 256 << 20;

/// A folder without room for one more gives the oldest up before the new one is there.
fn write_with_room(config: &Backup, data: &Path, series: &str, contents: &Contents) -> Result<PathBuf> {
    let folder = &config.directory;
    let disk_of = |path: &Path| {
        let found = std::fs::metadata(path).with_context(|| format!("checking {}", path.display()))?;
        anyhow::Ok(found.dev())
    };
    let spared = if disk_of(folder)? == disk_of(data)? { SPARED } else { 0 };
    let write = || write(config, spared, series, contents.clone());
    let written = write();
    if !written.as_ref().is_err_and(is_full) {
        return written;
    }
    let n_removed = make_room(folder, series, spared)?;
    let again = if n_removed == 0 { written } else { write() };
    again.with_context(|| {
        format!(
            "not enough space for a backup in {}. Only backups of the current cluster and epoch ({series}) are \
             deleted automatically; delete other files that you no longer need",
            config.directory.display()
        )
    })
}

/// How many of the oldest backups go so that a new one fits, by the sizes of all, the oldest first, what is free, and what is
/// to stay so. The newest stays; and all do where no room comes of it, as something else fills the disk.
fn given_up(sizes: &[u64], free: u64, spared: u64) -> usize {
    let Some((newest, older)) = sizes.split_last() else { return 0 };
    // At least one: what is free was not enough, whatever the newest's size says.
    (1..=older.len()).find(|n| free + older[..*n].iter().sum::<u64>() >= *newest + spared).unwrap_or(0)
}

/// How many bytes are free there.
fn free(directory: &Path) -> Result<u64> {
    let found = nix::sys::statvfs::statvfs(directory)?;
    Ok(found.blocks_available() as u64 * found.fragment_size() as u64)
}

/// Tells how many were removed.
fn make_room(directory: &Path, series: &str, spared: u64) -> Result<usize> {
    let paths: Vec<PathBuf> = surplus(series, names(directory)?, 0).iter().map(|name| directory.join(name)).collect();
    let sizes: Vec<u64> =
        paths.iter().map(|path| Ok(std::fs::metadata(path)?.len())).collect::<std::io::Result<_>>()?;
    let n = given_up(&sizes, free(directory)?, spared);
    for path in &paths[..n] {
        std::fs::remove_file(path).with_context(|| format!("removing {}", path.display()))?;
    }
    Ok(n)
}

fn is_full(error: &anyhow::Error) -> bool {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    causes.any(|cause| matches!(cause.kind(), StorageFull | QuotaExceeded))
}

/// Held by who works with the folder: one that is shared may hang, and no more than one thread is to hang with it.
static AT_FOLDER: Semaphore = Semaphore::const_new(1);

/// Works with the folder, on a thread that may wait for it.
async fn aside<T: Send + 'static>(patience: Duration, work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = async {
        let held = AT_FOLDER.acquire().await?;
        let work = move || {
            let _held = held;
            work()
        };
        tokio::task::spawn_blocking(work).await?
    };
    let late = || anyhow::anyhow!("I/O on backup.directory timed out after {} s", patience.as_secs());
    tokio::time::timeout(patience, done).await.unwrap_or_else(|_| Err(late()))
}

/// Stores what became of a try. Of two leaders that tell at once, the later one is right.
async fn tell(
    front: &Front,
    by: &str,
    interval: Duration,
    outcome: &Result<PathBuf>,
    tidied: &Result<()>,
) -> Result<()> {
    let view = front.store.read().await?;
    let stored = view.get(&key());
    let mut data = stored.map_or_else(|| json!({}), |record| record.value().at("data").clone());
    data.set("by", by);
    data.set("intervalMs", interval.as_millis().to_string());
    if let Ok(path) = outcome {
        data.set("lastAt", front.now().rfc3339());
        data.set("lastFile", path.display().to_string());
    }
    let told = |failure: Option<&anyhow::Error>| {
        failure.map_or(String::new(), |error| format!("{}: {error:#}", front.now().rfc3339()))
    };
    data.set("failure", told(outcome.as_ref().err()));
    data.set("untidied", told(tidied.as_ref().err()));
    let txn = match stored {
        Some(record) => {
            let mut object: Value = record.value();
            object.set("data", data);
            Txn { ops: api::change(record, object).into_iter().collect(), ..Txn::default() }
        }
        None => {
            let mut rng = front.rng();
            let mut context = api::Context { now: front.now(), rng: &mut rng };
            let object = json!({"metadata": {"name": NAME, "namespace": NAMESPACE}, "data": data});
            let kind = registry::must(registry::CONFIG_MAP);
            let (op, checks) =
                api::creation(object, kind, &view, &mut context).map_err(|status| anyhow::anyhow!("{status}"))?;
            Txn { ops: vec![op], checks, ..Txn::default() }
        }
    };
    if txn.ops.is_empty() {
        return Ok(());
    }
    drop(view);
    match front.store.propose(txn).await? {
        Outcome::Applied(_) => Ok(()),
        // By somebody's hand, or by another leader's, who told something newer.
        Outcome::Refused(refusal) => bail!("{refusal:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn taken(revision: u64, minutes: i64) -> Taken {
        Taken { revision, at: Timestamp(minutes * 60_000) }
    }

    #[test]
    fn names_tell_whose_and_when() {
        let of = |epoch| Identity { cluster_id: "1a2b-3c4d-5e6f".into(), node_id: 1, name: "m".into(), epoch };
        assert_eq!((series_of(&of(1)), series_of(&of(77))), ("1a2b3c4d".into(), "1a2b3c4d-77".into()));
        let one = Taken { revision: 42, at: Timestamp(1_790_000_123_000) };
        assert_eq!(file_name("1a2b3c4d", one), "balsa-20260921T141523Z-r42-1a2b3c4d.backup");
        for series in ["1a2b3c4d", "1a2b3c4d-77"] {
            assert_eq!(parse(series, &file_name(series, one)), Some(one));
        }
        for other in [
            "x",
            "balsa-20260921T141523Z-r42-1a2b3c4d.backup.part",
            "balsa-20260921T141523Z-r42-1a2b3c4d-77.backup",
            "balsa-20260921T141523Z-r42-other.backup",
            "balsa-20260921T141523Z-r42.backup",
            "balsa-2026-r1-1a2b3c4d.backup",
            "balsa-20260921T141523Z-rx-1a2b3c4d.backup",
        ] {
            assert_eq!(parse("1a2b3c4d", other), None, "{other}");
        }
    }

    #[test]
    fn the_next_one_is_due_an_interval_after_the_newest() {
        let at = |minutes: i64| Timestamp(minutes * 60_000);
        assert_eq!(wait(None, HOUR, at(0)), Duration::ZERO);
        assert_eq!(wait(Some(at(0)), HOUR, at(20)), Duration::from_secs(40 * 60));
        assert_eq!(wait(Some(at(0)), HOUR, at(90)), Duration::ZERO);
        assert_eq!(wait(Some(at(500)), HOUR, at(0)), HOUR, "a clock set back");
    }

    #[test]
    fn the_newest_are_kept_and_others_files_are_left_alone() {
        let name = |revision: u64| file_name("c", taken(revision, 60));
        let mut names: Vec<String> = [30, 10, 40, 20].map(name).to_vec();
        names.extend(["notes.txt".into(), file_name("other", taken(1, 1)), format!("{}{PART}", name(5))]);
        assert_eq!(surplus("c", names.clone(), 2), [name(10), name(20)]);
        assert!(surplus("c", names.clone(), 9).is_empty());
        assert_eq!(unfinished("c", names), [format!("{}{PART}", name(5))]);
    }

    #[test]
    fn a_full_folder_gives_up_what_makes_room_and_never_the_newest() {
        assert_eq!(given_up(&[10, 10, 10], 2, 0), 1);
        assert_eq!(given_up(&[4, 4, 4, 10], 2, 0), 2, "they have grown");
        assert_eq!(given_up(&[10, 10, 10], 90, 0), 1, "and this one more than was thought");
        assert_eq!((given_up(&[10, 10, 10], 5, 10), given_up(&[10, 10], 5, 10)), (2, 0), "what is to stay free does");
        assert_eq!(given_up(&[1, 1, 10], 2, 0), 0, "something else fills the disk");
        assert_eq!((given_up(&[10], 0, 0), given_up(&[], 0, 0)), (0, 0));
    }

    #[test]
    fn a_clock_that_was_ahead_makes_no_backup_old() {
        let (ahead, right) = (file_name("c", taken(10, 900_000)), file_name("c", taken(20, 60)));
        assert_eq!(surplus("c", vec![right, ahead.clone()], 1), [ahead]);
    }

    #[test]
    fn what_cannot_be_removed_is_told_and_the_rest_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let config = Backup {
            directory: folder.path().into(),
            interval: "1h".into(),
            keep: 1,
            recipients: Vec::new(),
            s3: None,
            images: false,
        };
        let name = |revision| file_name("c", taken(revision, 60));
        // A folder is no file, and stays.
        std::fs::create_dir(folder.path().join(name(1))).unwrap();
        for revision in [2, 3] {
            std::fs::write(folder.path().join(name(revision)), "x").unwrap();
        }
        assert!(tidy(&config, "c").unwrap_err().to_string().contains(&name(1)));
        let mut left = names(folder.path()).unwrap();
        left.sort();
        assert_eq!(left, [name(1), name(3)]);
    }

    #[test]
    fn a_failed_upload_is_repeated_with_the_same_file() {
        let (old, new) = (taken(10, 0), taken(20, 60));
        let unsent = |last: Taken| not_uploaded("c", Some(new), &Path::new("/b").join(file_name("c", last)));
        assert_eq!((unsent(old), unsent(new)), (Some(new), None));
        assert_eq!(not_uploaded("c", Some(new), Path::new("")), Some(new));

        let attempt = |after, upload_only| Attempt { after, upload_only };
        assert_eq!(next_attempt(HOUR, Some(new), Some(RETRY)), attempt(RETRY, Some(new)));
        assert_eq!(next_attempt(HOUR, Some(new), None), attempt(Duration::ZERO, Some(new)), "a new leader");
        assert_eq!(next_attempt(RETRY / 2, Some(new), Some(RETRY)), attempt(RETRY, None));
        assert_eq!(next_attempt(Duration::ZERO, None, Some(RETRY)), attempt(RETRY, None), "a failed write");
        assert_eq!(next_attempt(HOUR, None, Some(RETRY)), attempt(HOUR, None));
    }
}
