//! The steps of a job that concern its repository: a backup, a restore or a verification.

use super::destinations::Checked;
use super::moment::{self, Moment};
use super::work::{Attempt, Scratch, cgroup, earlier, restic_root};
use super::{hooks, turns};
use crate::tasks::{blocking, off_thread};
use anyhow::{Context, Result, bail};
use disks::mirror::{Fingerprint, NoMoment};
use disks::restic::{Damage, Data, Gateway, Repository, Sandbox};
use disks::{Children, Reservation};
use objects::ValueExt;
use objects::volumes::backup::{BEFORE, IN_CLUSTER};
use objects::volumes::digest;
use objects::volumes::protocol::Source;
use std::sync::Arc;
use std::time::{Duration, Instant};
use volume_moves::steps::Step;
use volume_protocol::{Request, Response, Work};

/// While another claim creates the repository.
const CREATE_AGAIN: Duration = Duration::from_secs(2);
/// The most that a verification restores. Of a larger backup, it reads a sample.
const VERIFIED_BYTES_MAX: u64 = 10 << 30;
/// For the backups of a pod's other claims, which were requested together with this one.
const COMPANIONS_WAIT: Duration = Duration::from_secs(2);

impl Attempt {
    /// The name under which a claim's backups are filed.
    fn claim(&self) -> String {
        format!("{}/{}", self.job.subject.namespace, self.job.subject.name)
    }

    pub(super) async fn take_turn(&mut self) -> Result<()> {
        let namespace = match &self.job.work {
            Work::Backup { .. } | Work::Verify { .. } => self.job.subject.namespace.clone(),
            // The subject of a restore is a PersistentVolume, so only a master knows the namespace.
            _ => match self.request(Request::Repository).await? {
                Response::Repository { namespace, .. } => namespace,
                _ => bail!("the master's response is invalid"),
            },
        };
        let job_bytes = turns::memory_bytes(self.state.options.node.memory_for_pods());
        // A backup keeps its turn when it continues without a copy.
        if self.turn.is_none() {
            self.turn = Some(self.cancel.unless_cancelled(turns::take(&namespace, job_bytes)).await?);
        }
        self.slot.iter().for_each(|slot| self.state.jobs.waiting.remove(slot));
        Ok(())
    }

    pub(super) async fn open_repository(&mut self) -> Result<()> {
        let Response::Repository { credentials, is_check_due, owner, .. } = self.request(Request::Repository).await?
        else {
            bail!("the master's response is invalid");
        };
        let options = &self.state.options;
        let uid = &self.job.subject.uid;
        let sandbox = Sandbox {
            root: restic_root(&options.dir),
            hostname: format!("balsa-{:.32}", digest(&format!("{}/{uid}", options.node.name))),
            cgroup: cgroup(&self.state, uid).context("backups need a worker with containerd")?,
            memory_bytes: turns::memory_bytes(options.node.memory_for_pods()),
        };
        let opened = async {
            if credentials.get("RESTIC_REPOSITORY").is_some_and(|url| url.starts_with(IN_CLUSTER)) {
                let client = options.host.api_client.clone().context("this worker cannot use the cluster's bucket")?;
                let gateway = Gateway::new(client, self.state.peers.master.subscribe(), &self.job);
                return Repository::of_cluster(credentials, owner, sandbox, gateway).await;
            }
            Repository::open(credentials, owner, sandbox, Arc::new(Checked::new(self.state.clone(), self.job.clone())))
                .await
        };
        self.repository = Some(self.cancel.unless_cancelled(opened).await??);
        self.is_check_due = is_check_due;
        Ok(())
    }

    pub(super) async fn prepare_repository(&mut self, children: &Children) -> Result<()> {
        while !earlier(self.repository.as_ref())?.exists(children).await? {
            if self.request(Request::CreateRepository).await? != Response::Turn(true) {
                self.cancel.unless_cancelled(tokio::time::sleep(CREATE_AGAIN)).await?;
                continue;
            }
            let repository = earlier(self.repository.as_ref())?;
            if !repository.exists(children).await? {
                return repository.create(children).await;
            }
        }
        earlier(self.repository.as_ref())?.remove_stale_locks(children).await
    }

    pub(super) async fn maintain_repository(&mut self, step: Step, children: &Children) -> Result<()> {
        let repository = earlier(self.repository.as_ref())?;
        let claim = self.claim();
        match (step, &self.job.work) {
            (Step::Prune, Work::Backup { keep, .. }) => repository.keep_last(&claim, *keep, children).await?,
            (Step::Check, _) if self.is_check_due => self.outcome.check = Some(repository.check(children).await?),
            (Step::List, _) if let Some(listed) = repository.list(&claim, children).await? => {
                self.outcome.backups = listed
            }
            (Step::Unlock, _) => {
                // The lock also expires.
                if let Err(error) = repository.remove_own_lock(children).await {
                    tracing::warn!(claim, "cannot remove the lock of a failed backup: {error:#}");
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether the backup of another claim has made this one's copy.
    pub(super) fn has_copy(&self) -> bool {
        self.moment.is_none() && self.slot.as_ref().is_some_and(|slot| slot.copy().is_some())
    }

    pub(super) async fn run_before_hooks(&mut self) -> Result<()> {
        let state = self.state.clone();
        if self.slot.is_some() {
            let users = hooks::users(&state, &self.job.subject);
            let n_claims =
                users.iter().map(|(pod, _)| objects::storage::claims_of(objects::views::Pod::of(pod)).len()).max();
            if n_claims > Some(moment::companions(&state, &self.job).len() + 1) {
                tokio::time::sleep(COMPANIONS_WAIT).await;
            }
            self.companions = moment::companions(&state, &self.job);
        }
        let others = Vec::from_iter(self.companions.iter().map(|slot| &slot.job.subject));
        self.cancel.unless_cancelled(hooks::run_before(&state, &self.job.subject, &others)).await?
    }

    /// Returns `false` if the volume's image is to be copied as a whole.
    pub(super) async fn prepare_moment(&mut self) -> Result<bool> {
        let Some(own) = self.slot.clone() else { return Ok(false) };
        if self.companions.is_empty() && moment::is_image_quick(&self.state, &self.job)? {
            return Ok(false);
        }
        let slots = std::mem::take(&mut self.companions).into_iter().chain([own]).collect();
        self.moment = Some(Moment::prepare(&self.state, slots, &self.cancel).await?);
        Ok(true)
    }

    /// What restic reads or writes.
    fn data(&self) -> Result<Data> {
        let copy = self.slot.as_ref().and_then(|slot| slot.copy());
        blocking(|| match (&self.mounted, &self.scratch, &copy) {
            (Some(mounted), ..) => Ok(mounted.data.clone()),
            (_, Some(Scratch::Sized(volume)), _) => volume.data(),
            (_, Some(Scratch::Local(path)), _) | (_, _, Some((path, _))) => Data::directory(path.clone()),
            (None, None, None) => Data::directory(self.store.path(&self.job.handle, "")?),
        })
    }

    /// The path of a built-in volume that is read without a copy, unless a hook has prepared it for that.
    fn unguarded(&self, data: &Data) -> Option<(std::path::PathBuf, NoMoment)> {
        let has_hook =
            hooks::users(&self.state, &self.job.subject).iter().any(|(pod, _)| pod.annotation(BEFORE).is_some());
        match data {
            Data::Directory { path, .. } if !has_hook => Some((path.clone(), self.no_moment.clone()?)),
            _ => None,
        }
    }

    pub(super) async fn upload(&mut self, children: &Children) -> Result<()> {
        let claim = self.claim();
        let data = self.data()?;
        let copied_at = self.slot.as_ref().and_then(|slot| slot.copy()).map(|(_, at)| at).or(self.frozen_at);
        let unguarded = self.unguarded(&data);
        let before = match unguarded.clone() {
            Some((path, _)) => off_thread(move || Fingerprint::before_reading(&path)).await.context("a panic")??,
            None => None,
        };
        let repository = earlier(self.repository.as_ref())?;
        let report = |percent| self.progress.send_modify(|known| *known = percent);
        let uploading = repository.back_up(&claim, (&data, unguarded.is_some()), &report, children);
        let mut outcome = match &self.mounted {
            Some(mounted) => mounted.while_held(&self.state, &self.cancel, uploading).await?,
            None => uploading.await?,
        };
        if let Some((path, why)) = unguarded.clone() {
            let after = off_thread(move || Fingerprint::of(&path)).await.context("a panic")??;
            if before.is_none() || before != after {
                outcome.inconsistency = format!(
                    "the backup was read while its files changed, because {why}, or add a hook that writes a dump"
                );
            }
        }
        repository
            .record(&claim, &mut outcome, copied_at.unwrap_or_else(Instant::now), unguarded.is_some(), children)
            .await?;
        self.outcome = outcome;
        Ok(())
    }

    /// A `sized` volume already has its space, and a `local` one takes it from the node's disk.
    async fn make_room(&self, needed: u64) -> Result<Option<Reservation>> {
        let Scratch::Sized(volume) = earlier(self.scratch.as_ref())? else {
            return self.store.reserve(needed).await.context("the backup does not fit").map(Some);
        };
        let bytes = blocking(|| volume.bytes())?;
        if needed > bytes {
            bail!(
                "the backup has {} MiB, and the claim {} MiB; create a larger claim",
                needed.div_ceil(1 << 20),
                bytes >> 20
            );
        }
        Ok(None)
    }

    /// Damage is the result of a verification, and no failure to make one.
    pub(super) async fn download(&mut self, children: &Children) -> Result<()> {
        match self.read_backup(children).await {
            Err(error) if error.is::<Damage>() && matches!(self.job.work, Work::Verify { .. }) => {
                self.outcome.check = Some(Err(format!("{error:#}")));
                Ok(())
            }
            result => result,
        }
    }

    async fn read_backup(&mut self, children: &Children) -> Result<()> {
        let (claim, id, verifies) = match &self.job.work {
            Work::Create { source: Source::Backup { claim, id }, .. } => (claim.clone(), id.as_deref(), false),
            Work::Verify { .. } => (self.claim(), None, true),
            _ => bail!("this job restores nothing"),
        };
        let repository = earlier(self.repository.as_ref())?;
        let backup = repository.choose(&claim, id, children).await?;
        self.outcome.id = backup.short_id();
        self.outcome.lineage = backup.lineage.clone();
        if verifies && let Some(volume) = blocking(|| self.store.find(&self.job.handle))? {
            let bytes = blocking(|| volume.bytes())?;
            if backup.bytes > bytes {
                bail!(
                    "the backup has {} MiB with its sparse files, and cannot be restored into this claim of {} MiB; \
                     enlarge the claim",
                    backup.bytes.div_ceil(1 << 20),
                    bytes >> 20
                );
            }
        }
        let _reservation = match self.make_room(backup.bytes).await {
            room if verifies && (room.is_err() || backup.bytes > VERIFIED_BYTES_MAX) => {
                let why = room.err().map_or("the backup has over 10 GiB".into(), |error| format!("{error:#}"));
                self.outcome.warning = format!("only a sample of the repository was read, because {why}. ");
                return repository.read_sample(children).await;
            }
            room => room?,
        };
        let report = |percent| self.progress.send_modify(|known| *known = percent);
        repository.restore(&backup, (&self.data()?, verifies), &report, children).await
    }
}
