//! The steps of a move on its source.

use super::rename::{is_in_use, until_unused};
use super::transfer::{self, Shared, earlier};
use anyhow::{Result, bail, ensure};
use disks::transfer::{Place, Source};
use std::time::Duration;
use tokio::time::Instant;
use volume_moves::steps::{Flow, Host, Step};
use volume_protocol::{FirstPass, Request, Response, VolumeUse};

/// The passes while the pods run end with one that is this short, or not much shorter than the previous one.
const SHORT_PASS: Duration = Duration::from_secs(2);
const PASSES_MAX: usize = 5;
/// While the move waits, for example for a disruption budget.
const PASS_EVERY: Duration = Duration::from_secs(60);
const ASK_EVERY: Duration = Duration::from_millis(250);
/// This adds to the application's pause.
const ASK_WHILE_STOPPING_EVERY: Duration = Duration::from_millis(50);

pub(super) struct Sending {
    shared: Shared,
    source: Option<Source>,
    first_pass: FirstPass,
}

impl Host for Sending {
    async fn perform(&mut self, step: Step) -> Result<Flow, String> {
        transfer::perform(step, &self.shared.cancel.clone(), self.step(step)).await
    }
}

impl Sending {
    pub(super) fn new(shared: Shared) -> Sending {
        Sending { shared, source: None, first_pass: FirstPass::default() }
    }

    pub(super) async fn end(mut self) -> Shared {
        if let Err(error) = self.close().await {
            tracing::warn!("cannot end the process of a transfer: {error:#}");
        }
        self.shared
    }

    async fn close(&mut self) -> Result<()> {
        match self.source.take() {
            Some(source) => source.close().await,
            None => Ok(()),
        }
    }

    async fn step(&mut self, step: Step) -> Result<()> {
        let shared = &mut self.shared;
        match step {
            Step::Confirm => drop(shared.request(Request::Progress(0)).await?),
            Step::Connect => {
                shared.set_link(shared.state.peers.await_target(&shared.job, shared.details.attempt).await?)
            }
            Step::OpenSource => {
                let volume = (shared.job.driver.clone(), shared.job.handle.clone());
                let _locked = shared.cancel.unless_cancelled(shared.state.mounts.lock(&volume)).await?;
                let place =
                    Place { store: &shared.store, handle: &shared.job.handle, is_block: shared.details.is_block };
                self.source = Some(Source::open(place, &shared.sandbox()?).await?);
            }
            Step::CopyInUse => self.copy_in_use().await?,
            Step::AwaitStop => self.await_stop().await?,
            Step::CopyRest => drop(earlier(&mut self.source)?.send_pass(earlier(&mut shared.link)?, true).await?),
            Step::Verify => {
                earlier(&mut self.source)?.verify(earlier(&mut shared.link)?).await?;
                ensure!(!is_in_use(&shared.state, &shared.job)?, "a pod has started during the last pass");
            }
            Step::CloseVolume => self.close().await?,
            _ => bail!("{step:?} is not a step of this job"),
        }
        Ok(())
    }

    async fn copy_in_use(&mut self) -> Result<()> {
        let (source, link) = (earlier(&mut self.source)?, earlier(&mut self.shared.link)?);
        source.describe(link).await?;
        let first = source.send_pass(link, false).await?;
        self.first_pass = FirstPass { bytes: first.used_bytes, milliseconds: first.copying.as_millis() as u64 };
        let (mut previous, mut latest) = (Duration::MAX, first.copying);
        for _ in 1..PASSES_MAX {
            if latest < SHORT_PASS || latest > previous / 4 * 3 {
                break;
            }
            (previous, latest) = (latest, source.send_pass(link, false).await?.copying);
        }
        Ok(())
    }

    async fn await_stop(&mut self) -> Result<()> {
        let (shared, mut passed) = (&mut self.shared, Instant::now());
        loop {
            match shared.request(Request::Copied(self.first_pass)).await? {
                Response::Use(VolumeUse::Stopped) => break,
                Response::Use(VolumeUse::Stopping) => tokio::time::sleep(ASK_WHILE_STOPPING_EVERY).await,
                Response::Use(VolumeUse::Running) if passed.elapsed() < PASS_EVERY => {
                    tokio::time::sleep(ASK_EVERY).await
                }
                Response::Use(VolumeUse::Running) => {
                    earlier(&mut self.source)?.send_pass(earlier(&mut shared.link)?, false).await?;
                    passed = Instant::now();
                }
                _ => bail!("the master's response is invalid"),
            }
        }
        until_unused(&shared.state, &shared.job).await?;
        // The device's own cache is written when its last user closes it.
        if shared.details.is_block {
            shared.store.release_image(&shared.job.handle).await?;
        }
        Ok(())
    }
}
