//! Backs up and restores the contents of one volume with restic.
//!
//! The repository belongs to a user, so restic runs in a `sandbox`, and connects only through the `proxy`.

mod output;
mod probe;
mod process;
mod proxy;
mod sandbox;

pub use proxy::Destinations;
pub use sandbox::Sandbox;

use crate::{Cancel, Children, off_thread};
use anyhow::{Context, Result, anyhow, bail};
use objects::volumes::backup::{self, Stored};
use objects::volumes::protocol::Texts;
use objects::{Timestamp, Value, ValueExt};
use output::{Errors, Snapshot};
use probe::Probe;
use process::{Call, Ran};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use volume_protocol::Outcome;

/// For a command that only reads the repository's settings or its list of backups.
const LOOK_MAX: Duration = Duration::from_secs(60);
/// For removing the lock of a job that has failed. The next backup tries again.
const UNLOCK_MAX: Duration = Duration::from_secs(15);
const LOCK_WAIT_MAX: Duration = Duration::from_secs(300);
/// How much of the repository's data a check reads.
const SAMPLE: &str = "--read-data-subset=256M";
/// restic has saved a snapshot, but some files vanished or could not be read.
const INCOMPLETE: i32 = 3;

/// Receives the percentage that is complete.
pub type Progress<'a> = dyn Fn(u8) + Sync + 'a;

/// The contents of a volume.
#[derive(Clone)]
pub enum Data {
    Directory {
        path: PathBuf,
        /// The device and inode, by which an unmounted path is noticed.
        identity: (u64, u64),
    },
    /// An image that is not mounted.
    Image(PathBuf),
}

impl Data {
    pub fn directory(path: PathBuf) -> Result<Data> {
        let meta = path.metadata().with_context(|| format!("cannot read the volume at {}", path.display()))?;
        Ok(Data::Directory { path, identity: (meta.dev(), meta.ino()) })
    }

    /// restic sees no mount inside the volume, but its pods do. This blocks.
    fn check_no_mounts(&self) -> Result<()> {
        let Data::Directory { path, .. } = self else { return Ok(()) };
        let root = path.canonicalize()?;
        for point in runtime::mounts::points_below(&root)? {
            if let Ok(inner) = point.strip_prefix(&root)
                && point != root
            {
                bail!(
                    "the backup would be incomplete, because another file system is mounted at {} in the volume; \
                     give that a claim of its own",
                    inner.display()
                );
            }
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("a backup cannot be read ({0}); if it is damaged, delete its file from the repository's directory `snapshots`")]
struct UnreadableSnapshot(String);

/// A snapshot that can be restored.
pub struct Backup {
    id: String,
    /// The size of its files, as the repository states it.
    pub bytes: u64,
}

pub struct Repository {
    environment: Texts,
    ca_bundle: Option<String>,
    probe: Probe,
    sandbox: Sandbox,
    destinations: Arc<dyn Destinations>,
    /// A command that takes a lock has failed.
    may_have_lock: AtomicBool,
}

fn now() -> Timestamp {
    Timestamp(std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64))
}

impl Repository {
    pub async fn open(
        mut settings: Texts,
        sandbox: Sandbox,
        destinations: Arc<dyn Destinations>,
    ) -> Result<Repository> {
        let url = settings.get("RESTIC_REPOSITORY").and_then(|text| text.strip_prefix("s3:")).unwrap_or("");
        let url =
            outbound::parse_url(url).map_err(|_| anyhow!("RESTIC_REPOSITORY is not a URL without credentials"))?;
        // restic would not ask the proxy for a loopback address, and would report only a refused connection.
        let (host, port) = outbound::host_and_port(&url);
        destinations.resolve(host, port).await.context("RESTIC_REPOSITORY")?;
        let checked = destinations.clone();
        let connector: s3_client::Connector = Arc::new(move |url| {
            let destinations = checked.clone();
            Box::pin(async move {
                let (host, port) = outbound::host_and_port(&url);
                proxy::connect(&*destinations, host, port).await.map_err(std::io::Error::other)
            })
        });
        let probe = Probe::new(&settings, connector)?;
        let ca_bundle = settings.remove("ca.crt").filter(|bundle| !bundle.is_empty());
        Ok(Repository { environment: settings, ca_bundle, probe, sandbox, destinations, may_have_lock: false.into() })
    }

    /// Runs a command that takes a lock, and repeats it while another process has one. restic before 0.16 cannot wait.
    async fn run_locked(&self, call: Call<'_>, wait_max: Duration, children: &Children) -> Result<Ran> {
        let started = Instant::now();
        loop {
            let ran = self.run(call, children).await;
            let is_locked = ran.as_ref().is_ok_and(|ran| !ran.status.success() && ran.errors.is_locked);
            if !is_locked || started.elapsed() >= wait_max {
                self.may_have_lock.fetch_or(!ran.as_ref().is_ok_and(|ran| ran.status.success()), Ordering::Relaxed);
                return ran;
            }
            // Two processes that have given way to each other must not try again together.
            let jitter = Duration::from_millis(u64::from(started.elapsed().subsec_nanos() % 4_000));
            children.cancel.unless_cancelled(tokio::time::sleep(Duration::from_secs(1) + jitter)).await?;
        }
    }

    async fn look(&self, arguments: &[&str], children: &Children) -> Result<String> {
        self.run(Call { arguments, timeout: Some(LOOK_MAX), ..Call::default() }, children).await?.checked()
    }

    /// The last line of a command that reads the repository's index, which can take long.
    async fn read(&self, arguments: &[&str], children: &Children) -> Result<Value> {
        let printed = self.run(Call { arguments, ..Call::default() }, children).await?.checked()?;
        serde_json::from_str(&printed).context("restic printed no result")
    }

    /// `false` only if the storage says so. This also checks the credentials.
    pub async fn exists(&self, children: &Children) -> Result<bool> {
        let has_config = children.cancel.unless_cancelled(self.probe.has_config()).await?;
        if let Ok(false) = has_config {
            return Ok(false);
        }
        let opened = self.look(&["cat", "config", "--no-lock"], children).await;
        opened.map(|_| true).map_err(|error| has_config.err().unwrap_or(error))
    }

    /// No other process may create it at the same time.
    pub async fn create(&self, children: &Children) -> Result<()> {
        let prepared = children.cancel.unless_cancelled(tokio::time::timeout(LOOK_MAX, self.probe.prepare_creation()));
        prepared.await?.context("the repository did not respond")??;
        self.look(&["init"], children).await.map(drop)
    }

    /// Removes the locks that earlier runs of this job have left, and those that are older than 30 min.
    pub async fn remove_stale_locks(&self, children: &Children) -> Result<()> {
        self.look(&["unlock"], children).await.map(drop)
    }

    /// Removes the lock of a command that has failed, also in a cancelled job.
    pub async fn remove_own_lock(&self, children: &Children) -> Result<()> {
        if !self.may_have_lock.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let call = Call { arguments: &["unlock"], timeout: Some(UNLOCK_MAX), ..Call::default() };
        self.run(call, &Children { cancel: Cancel::default(), ..children.clone() }).await?.checked().map(drop)
    }

    /// `claim` is `NAMESPACE/NAME`, which restic records as the host. A backup that fails leaves no incomplete snapshot.
    pub async fn back_up(
        &self,
        claim: &str,
        data: &Data,
        progress: &Progress<'_>,
        children: &Children,
    ) -> Result<Outcome> {
        off_thread(data, Data::check_no_mounts).await?;
        match self.upload(claim, "--force=false", data, progress, children).await {
            // restic compares the files with the last backup. If that is damaged, it would fail in this way every time.
            Err(error)
                if error.is::<UnreadableSnapshot>()
                    || error.downcast_ref().is_some_and(output::LeftOut::may_concern_repository) =>
            {
                self.upload(claim, "--force", data, progress, children).await
            }
            result => result,
        }
    }

    async fn upload(
        &self,
        claim: &str,
        force: &str,
        data: &Data,
        progress: &Progress<'_>,
        children: &Children,
    ) -> Result<Outcome> {
        let (started, arguments) = (now(), ["backup", "--json", force, "--host", claim, "/data"]);
        let call = Call { arguments: &arguments, data: Some(data), progress: Some(progress), ..Call::default() };
        let (summary, warning) = match self.run_locked(call, LOCK_WAIT_MAX, children).await {
            Ok(ran) if ran.status.code() == Some(INCOMPLETE) && ran.errors.n_vanished > 0 => {
                (ran.output, format!("{} files were deleted while the volume was read. ", ran.errors.n_vanished))
            }
            Ok(Ran { status, errors: Errors { skipped_snapshot: Some(warning), .. }, .. })
                if status.code() == Some(1) =>
            {
                return Err(UnreadableSnapshot(warning).into());
            }
            Ok(ran) if ran.status.code() != Some(INCOMPLETE) => (ran.checked()?, String::new()),
            Err(error) if !error.is::<output::LeftOut>() => return Err(error),
            incomplete => {
                let error = incomplete.and_then(Ran::checked).err().unwrap_or_else(|| anyhow!("files were left out"));
                return match self.forget_since(claim, started, children).await {
                    Ok(()) => Err(error),
                    Err(kept) => Err(anyhow!("{error:#}; the repository may have that incomplete backup: {kept:#}")),
                };
            }
        };
        let summary: Value = serde_json::from_str(&summary).context("restic printed no summary")?;
        let id = summary.at("snapshot_id").as_str().context("restic saved no snapshot")?;
        let (bytes, repository) =
            (summary.at("total_bytes_processed").as_u64(), backup::repository_id(&self.environment));
        Ok(Outcome { id: format!("{id:.8}"), bytes: bytes.unwrap_or(0), warning, repository, ..Outcome::default() })
    }

    /// Deletes the snapshot that restic may have saved before it was killed.
    async fn forget_since(&self, claim: &str, started: Timestamp, children: &Children) -> Result<()> {
        self.remove_own_lock(children).await?;
        let (listed, ended) = (self.snapshots(claim, children).await?, now());
        for own in listed.iter().filter(|one| one.taken().is_some_and(|at| (started..=ended).contains(&at))) {
            let call = Call { arguments: &["forget", "--", &own.id], ..Call::default() };
            self.run_locked(call, LOCK_WAIT_MAX, children).await?.checked()?;
        }
        Ok(())
    }

    /// The snapshots that can be read, the newest first, and the warning about any other.
    async fn readable_snapshots(&self, claim: &str, children: &Children) -> Result<(Vec<Snapshot>, Option<String>)> {
        let arguments = ["snapshots", "--json", "--no-lock", "--host", claim, "--path", "/data"];
        let call = Call { arguments: &arguments, timeout: Some(LOOK_MAX), ..Call::default() };
        let mut ran = self.run(call, children).await?;
        if ran.errors.skipped_snapshot.is_some() {
            // Another claim may have pruned it while it was listed.
            ran = self.run(call, children).await?;
        }
        let skipped = ran.errors.skipped_snapshot.take();
        Ok((output::snapshots(&ran.checked()?, now()).context("restic printed no list")?, skipped))
    }

    /// The newest is first.
    async fn snapshots(&self, claim: &str, children: &Children) -> Result<Vec<Snapshot>> {
        match self.readable_snapshots(claim, children).await? {
            (listed, None) => Ok(listed),
            (_, Some(warning)) => Err(UnreadableSnapshot(warning).into()),
        }
    }

    /// The newest is first.
    pub async fn list(&self, claim: &str, children: &Children) -> Result<Vec<Stored>> {
        let stored = |one: &Snapshot| Stored { id: one.short_id(), time: one.taken().unwrap_or_default().rfc3339() };
        Ok(self.snapshots(claim, children).await?.iter().take(backup::LISTED_MAX).map(stored).collect())
    }

    pub async fn keep_last(&self, claim: &str, keep: u32, children: &Children) -> Result<()> {
        let (listed, now) = (self.snapshots(claim, children).await?, now());
        // restic would keep a backup from the future in place of the newest one.
        let keep = (keep as usize + listed.iter().filter(|one| one.is_future(now)).count()).to_string();
        let arguments = ["forget", "--host", claim, "--path", "/data", "--keep-last", &keep, "--prune"];
        self.run_locked(Call { arguments: &arguments, ..Call::default() }, LOCK_WAIT_MAX, children)
            .await?
            .checked()
            .map(drop)
    }

    /// Checks the repository's structure, and reads a sample of its data. The outer error means that no check was made.
    pub async fn check(&self, children: &Children) -> Result<Result<(), String>> {
        let ran = self
            .run_locked(Call { arguments: &["check", SAMPLE], ..Call::default() }, Duration::ZERO, children)
            .await?;
        if ran.errors.is_locked && !ran.status.success() {
            bail!("the repository is in use");
        }
        Ok(ran.checked().map(drop).map_err(|error| format!("{error:#}")))
    }

    /// Finds the newest backup of a claim, or the one whose ID starts with `id`.
    pub async fn choose(&self, claim: &str, id: Option<&str>, children: &Children) -> Result<Backup> {
        let (listed, skipped) = match self.readable_snapshots(claim, children).await {
            Ok(found) => found,
            Err(error) => match children.cancel.unless_cancelled(self.probe.has_config()).await? {
                Ok(true) => return Err(error),
                Ok(false) => bail!("there is no repository at RESTIC_REPOSITORY"),
                Err(cause) => bail!("{cause:#}; {error:#}"),
            },
        };
        let chosen = output::choose(&listed, skipped.as_deref(), claim, id)?;
        // restic would restore nothing, and succeed. It prints the snapshot, and then the directory and its entries.
        let last = self.read(&["ls", "--json", "--no-lock", "--", &chosen.id, "/data"], children).await?;
        if !last.at("path").is_string() {
            bail!("the backup {} has no directory /data; make it with `restic backup /data`", chosen.short_id());
        }
        let statistics = self.read(&["stats", "--json", "--no-lock", "--", &chosen.id], children).await?;
        let bytes = statistics.at("total_size").as_u64().context("restic printed no size")?;
        Ok(Backup { id: chosen.id.clone(), bytes })
    }

    /// Returns the short ID of the backup.
    ///
    /// It takes no lock, so it needs only read access, and a stale lock does not stop it. restic checks each piece of data
    /// against its hash, so a concurrent prune can only make it fail.
    pub async fn restore(
        &self,
        backup: &Backup,
        data: &Data,
        progress: &Progress<'_>,
        children: &Children,
    ) -> Result<String> {
        let arguments = ["restore", "--json", "--no-lock", "--target", "/", "--include", "/data", "--", &backup.id];
        let call =
            Call { arguments: &arguments, data: Some(data), is_restore: true, progress: Some(progress), timeout: None };
        self.run(call, children).await?.checked()?;
        Ok(format!("{:.8}", backup.id))
    }
}
