//! Backs up and restores the contents of one volume with restic.
//!
//! The files, and the repository of a Secret, belong to a user. So restic runs in a `sandbox`, and connects only through the
//! `proxy`, or through the `gateway` to the cluster's bucket.

mod gateway;
mod output;
mod probe;
mod process;
mod proxy;
mod sandbox;
mod snapshots;

pub use gateway::Gateway;
pub use probe::prepare_creation;
pub use process::Damage;
pub use proxy::Destinations;
pub use sandbox::Sandbox;

use crate::{Cancel, Children, off_thread};
use anyhow::{Context, Result, anyhow, bail};
use backup_catalog::Backup;
use objects::volumes::backup;
use objects::volumes::protocol::Texts;
use objects::{Timestamp, Value, ValueExt};
use output::Errors;
use probe::Probe;
use process::{Call, Ran};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use volume_protocol::{Outcome, Owner};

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

    /// This blocks.
    fn check_no_mounts(&self) -> Result<()> {
        let Data::Directory { path, .. } = self else { return Ok(()) };
        crate::mirror::check_no_mounts(path)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("a backup cannot be read ({0}); if it is damaged, delete its file from the repository's directory `snapshots`")]
struct UnreadableSnapshot(String);

/// How restic reaches a repository.
enum Route {
    Storage { probe: Box<Probe>, destinations: Arc<dyn Destinations> },
    Masters(Gateway),
}

pub struct Repository {
    environment: Texts,
    ca_bundle: Option<String>,
    route: Route,
    sandbox: Sandbox,
    owner: Owner,
    /// A command that takes a lock has failed.
    may_have_lock: AtomicBool,
}

fn now() -> Timestamp {
    Timestamp(std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64))
}

impl Repository {
    /// The repository of the job's namespace in the cluster's bucket. `settings` only identify it.
    pub async fn of_cluster(
        mut settings: Texts,
        owner: Owner,
        sandbox: Sandbox,
        mut gateway: Gateway,
    ) -> Result<Repository> {
        let access = gateway.access().await?;
        gateway.generation = access.generation;
        settings.insert("RESTIC_PASSWORD".into(), access.password);
        let route = Route::Masters(gateway);
        Ok(Repository { environment: settings, ca_bundle: None, route, sandbox, owner, may_have_lock: false.into() })
    }

    /// The repository that a Secret names.
    pub async fn open(
        mut settings: Texts,
        owner: Owner,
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
        let route = Route::Storage { probe: Probe::new(&settings, connector)?.into(), destinations };
        let ca_bundle = settings.remove("ca.crt").filter(|bundle| !bundle.is_empty());
        Ok(Repository { environment: settings, ca_bundle, route, sandbox, owner, may_have_lock: false.into() })
    }

    pub fn is_of_cluster(&self) -> bool {
        matches!(self.route, Route::Masters(_))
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
        let has_config = match &self.route {
            Route::Storage { probe, .. } => children.cancel.unless_cancelled(probe.has_config()).await?,
            Route::Masters(gateway) => {
                return Ok(children.cancel.unless_cancelled(gateway.access()).await??.has_repository);
            }
        };
        if let Ok(false) = has_config {
            return Ok(false);
        }
        let opened = self.look(&["cat", "config", "--no-lock"], children).await;
        opened.map(|_| true).map_err(|error| has_config.err().unwrap_or(error))
    }

    /// No other process may create it at the same time.
    pub async fn create(&self, children: &Children) -> Result<()> {
        // For the cluster's bucket, the master does this.
        if let Route::Storage { probe, .. } = &self.route {
            let prepared = children.cancel.unless_cancelled(tokio::time::timeout(LOOK_MAX, probe.prepare_creation()));
            prepared.await?.context("the repository did not respond")??;
        }
        self.look(&["init"], children).await.map(drop)
    }

    /// Removes the locks that earlier runs of this job have left, and those that are older than 30 min.
    pub async fn remove_stale_locks(&self, children: &Children) -> Result<()> {
        // Each start of restic derives its key, which takes half a second.
        if let Route::Masters(gateway) = &self.route
            && !children.cancel.unless_cancelled(gateway.has_locks()).await??
        {
            return Ok(());
        }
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
    /// `may_change` says that the data is no copy, and `record` then decides whether the backup is consistent.
    pub async fn back_up(
        &self,
        claim: &str,
        (data, may_change): (&Data, bool),
        progress: &Progress<'_>,
        children: &Children,
    ) -> Result<Outcome> {
        off_thread(data, Data::check_no_mounts).await?;
        let tags = snapshots::tags(&self.owner, may_change);
        match self.upload(claim, &["--tag", &tags], data, progress, children).await {
            // restic compares the files with the last backup. If that is damaged, it would fail in this way every time.
            Err(error)
                if error.is::<UnreadableSnapshot>()
                    || error.downcast_ref().is_some_and(output::LeftOut::may_concern_repository) =>
            {
                self.upload(claim, &["--tag", &tags, "--force"], data, progress, children).await
            }
            result => result,
        }
    }

    async fn upload(
        &self,
        claim: &str,
        flags: &[&str],
        data: &Data,
        progress: &Progress<'_>,
        children: &Children,
    ) -> Result<Outcome> {
        let started = now();
        let arguments = [&["backup", "--json"], flags, &["--host", claim, "/data"]].concat();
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

    /// The same without a lock, for a backup that is too large to restore.
    pub async fn read_sample(&self, children: &Children) -> Result<()> {
        self.run(Call { arguments: &["check", "--no-lock", SAMPLE], ..Call::default() }, children)
            .await?
            .checked()
            .map(drop)
    }

    /// With `verifies`, restic then reads the files back, and compares them with their digests.
    ///
    /// It takes no lock, so it needs only read access, and a stale lock does not stop it. restic checks each piece of data
    /// against its hash, so a concurrent prune can only make it fail.
    pub async fn restore(
        &self,
        backup: &Backup,
        (data, verifies): (&Data, bool),
        progress: &Progress<'_>,
        children: &Children,
    ) -> Result<()> {
        let verify = if verifies { "--verify" } else { "--verify=false" };
        let arguments =
            ["restore", "--json", "--no-lock", verify, "--target", "/", "--include", "/data", "--", &backup.id];
        let call =
            Call { arguments: &arguments, data: Some(data), is_restore: true, progress: Some(progress), timeout: None };
        self.run(call, children).await?.checked().map(drop)
    }
}
