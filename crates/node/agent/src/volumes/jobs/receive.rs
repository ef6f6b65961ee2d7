//! The steps of a move on its target. The copy stays after a failure, so that the next attempt resumes it.

use super::journal::{Entry, Journal};
use super::transfer::{self, Shared, earlier};
use crate::tasks::blocking;
use crate::volumes::peers;
use anyhow::{Context, Result, bail};
use disks::transfer::{Description, Pass, Place, Target};
use disks::{Children, Reservation, Store, Volume};
use objects::volumes::SIZED_DRIVER;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use volume_moves::Need;
use volume_moves::steps::{Flow, Guard, Host, Step};
use volume_protocol::Request;

const MEASURE_EVERY: Duration = Duration::from_millis(500);
const NO_ROOM: &str = "the volume does not fit";

enum Scratch {
    Local(PathBuf),
    Sized(Volume),
}

pub(super) struct Receiving {
    shared: Shared,
    journal: Journal,
    progress: watch::Sender<u8>,
    /// What earlier steps have made. The copy has to be created if there is a description.
    description: Option<Description>,
    scratch: Option<Scratch>,
    target: Option<Target>,
    last_pass: Option<Pass>,
    reservation: Option<Reservation>,
}

impl Host for Receiving {
    async fn perform(&mut self, step: Step) -> Result<Flow, String> {
        transfer::perform(step, &self.shared.cancel.clone(), self.step(step)).await
    }

    async fn record(&mut self, guards: &[Guard]) -> Result<(), String> {
        let job = &self.shared.job;
        let entry = Entry {
            guards: guards.to_vec(),
            scratch: job.handle.clone(),
            source: (job.driver.clone(), job.handle.clone()),
        };
        self.journal.write(&entry).await.map_err(|error| format!("{error:#}"))
    }
}

/// Reserves the part of `needed` that is still to come, and returns when the disk lacks it. A `local` volume has no
/// limit, and can grow while it is copied.
async fn until_full(
    store: &Store,
    needed: u64,
    percent: &watch::Sender<u8>,
    held: &mut Option<Reservation>,
) -> anyhow::Error {
    loop {
        *held = None;
        let left = needed / 100 * u64::from(100_u8.saturating_sub(*percent.borrow()));
        match store.reserve(left.max(1)).await {
            Ok(reservation) => *held = Some(reservation),
            Err(error) => return error.context(NO_ROOM),
        }
        tokio::time::sleep(MEASURE_EVERY).await;
    }
}

impl Receiving {
    pub(super) fn new(shared: Shared, journal: Journal, progress: watch::Sender<u8>) -> Receiving {
        Receiving {
            shared,
            journal,
            progress,
            description: None,
            scratch: None,
            target: None,
            last_pass: None,
            reservation: None,
        }
    }

    pub(super) async fn end(mut self) -> Shared {
        if let Err(error) = self.close().await {
            tracing::warn!("cannot end the process of a transfer: {error:#}");
        }
        self.shared
    }

    fn children(&self) -> Children {
        Children { lock: self.journal.lock.clone(), cancel: self.shared.cancel.clone() }
    }

    fn place(&self) -> Place<'_> {
        Place { store: &self.shared.store, handle: &self.shared.job.handle, is_block: self.shared.details.is_block }
    }

    fn is_sized(&self) -> bool {
        self.shared.job.driver == SIZED_DRIVER
    }

    async fn close(&mut self) -> Result<()> {
        match self.target.take() {
            Some(target) => target.close(self.place()).await,
            None => self.shared.store.release_image(&self.shared.job.handle).await,
        }
    }

    async fn step(&mut self, step: Step) -> Result<()> {
        let shared = &mut self.shared;
        match step {
            Step::Confirm => drop(shared.request(Request::Progress(0)).await?),
            Step::Connect => shared.set_link(peers::connect_to_source(&shared.state, &shared.job).await?),
            Step::Reserve => self.reserve().await?,
            Step::CreateScratch => self.create_scratch().await?,
            Step::Commit => match &self.scratch {
                Some(Scratch::Local(path)) => {
                    shared.store.commit(path, &shared.store.path(&shared.job.handle, "")?).await?
                }
                Some(Scratch::Sized(volume)) => shared.store.finish(&shared.job.handle, volume).await?,
                None => {}
            },
            Step::RemoveScratch => shared.store.remove_scratch(&shared.job.handle).await?,
            Step::OpenTarget => {
                let (sandbox, rate) = (shared.sandbox()?, shared.details.bytes_per_second);
                let opened =
                    Target::open(self.place(), (&sandbox, &self.children()), rate, self.scratch.is_some()).await;
                self.target = Some(opened?);
            }
            Step::CopyInUse => self.copy_in_use().await?,
            Step::CopyRest => {
                let pass = *earlier(&mut self.last_pass)?;
                self.receive_pass(pass).await?;
            }
            Step::Verify => earlier(&mut self.target)?.verify(earlier(&mut shared.link)?).await?,
            Step::Sync => earlier(&mut self.target)?.sync().await?,
            Step::CloseVolume => self.close().await?,
            _ => bail!("{step:?} is not a step of this job"),
        }
        Ok(())
    }

    async fn reserve(&mut self) -> Result<()> {
        let description = Description::receive(earlier(&mut self.shared.link)?).await?;
        let Shared { store, job, details, .. } = &self.shared;
        if let Some(path) = blocking(|| store.locate(&details.volume))? {
            bail!(
                "{} is an earlier copy of this volume; move it out of the way, or choose another node",
                path.display()
            );
        }
        if blocking(|| store.locate(&job.handle))?.is_some() {
            return Ok(());
        }
        // A `sized` volume takes all its space when it is created.
        if !self.is_sized() {
            self.reservation = Some(store.reserve(description.used_bytes).await.context(NO_ROOM)?);
        }
        self.description = Some(description);
        Ok(())
    }

    async fn create_scratch(&mut self) -> Result<()> {
        let (Some(description), Shared { store, job, details, .. }) = (&self.description, &self.shared) else {
            return Ok(());
        };
        let path = store.scratch(&job.handle).await?;
        self.scratch = Some(if self.is_sized() {
            let fs_type = if details.is_block { None } else { Some(description.fs_type.as_str()) };
            Scratch::Sized(store.create(&path, details.bytes, fs_type, &self.children()).await?)
        } else {
            tokio::fs::create_dir(&path).await?;
            tokio::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o777)).await?;
            Scratch::Local(path)
        });
        Ok(())
    }

    async fn copy_in_use(&mut self) -> Result<()> {
        earlier(&mut self.target)?.report_ready(earlier(&mut self.shared.link)?).await?;
        loop {
            let pass = earlier(&mut self.target)?.next_pass(earlier(&mut self.shared.link)?).await?;
            if pass.is_last {
                self.last_pass = Some(pass);
                return Ok(());
            }
            self.receive_pass(pass).await?;
        }
    }

    async fn receive_pass(&mut self, pass: Pass) -> Result<()> {
        let (is_sized, of_pass) = (self.is_sized(), watch::Sender::new(0));
        let (target, link) = (earlier(&mut self.target)?, earlier(&mut self.shared.link)?);
        let report = |percent: u8| {
            of_pass.send_replace(percent);
            // 100 says that the copy is complete.
            self.progress.send_modify(|known| *known = percent.min(99).max(*known));
        };
        if is_sized {
            if !pass.is_last && !self.shared.details.is_block {
                let need = Need { bytes: pass.used_bytes, room_bytes: Some(target.capacity_bytes().await?) };
                if let Some(why) = need.shortage() {
                    bail!("{NO_ROOM}: {why}");
                }
            }
            return target.receive_pass(link, pass, &report).await;
        }
        let needed = pass.used_bytes.saturating_sub(target.used_bytes().await?);
        let received = tokio::select! {
            biased;
            error = until_full(&self.shared.store, needed, &of_pass, &mut self.reservation) => Err(error),
            received = target.receive_pass(link, pass, &report) => received,
        };
        self.reservation = None;
        received
    }
}
