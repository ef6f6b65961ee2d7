//! Copies a volume to another worker, in passes of rsync. docs/internals/moves.md describes the protocol.
//!
//! Each end has a confined `helper` process, which scans the volume and runs rsync. The worker only passes their bytes on.

mod changes;
mod digests;
mod helper;
mod link;
mod patch;
mod process;
mod renames;
mod rsync;
pub(crate) mod tree;

pub use helper::{HELPER_COMMAND, run_helper};
pub use link::{Frame, Link, Wire};
pub use process::Sandbox;

use crate::restic::Progress;
use crate::{Children, Store};
use anyhow::{Result, bail, ensure};
use helper::{Command, Holes, Pull};
use process::Process;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// What the target needs to create the copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Description {
    pub used_bytes: u64,
    /// Of an image. Empty for a directory.
    pub fs_type: String,
    #[serde(default)]
    has_patches: bool,
}

/// The source announces a pass.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Pass {
    /// The pods have stopped.
    pub is_last: bool,
    pub used_bytes: u64,
    holes: Holes,
}

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    Describe(Description),
    /// The target has opened the copy.
    Ready,
    /// The same, if both workers have patches.
    ReadyForPatches,
    Start(Pass),
    Received,
    Synced,
    Verified,
}

/// A volume in a store.
#[derive(Clone, Copy)]
pub struct Place<'a> {
    pub store: &'a Store,
    pub handle: &'a str,
    pub is_block: bool,
}

/// What a pass has found and taken. `copying` does not include the target's sync.
#[derive(Clone, Copy, Debug)]
pub struct Passed {
    pub used_bytes: u64,
    pub copying: Duration,
}

pub struct Source(Process);

pub struct Target {
    process: Process,
    bytes_per_second: u64,
    /// Nothing has been received yet, so there is nothing to compare with.
    is_empty: bool,
    has_failed_sync: bool,
}

fn unexpected(message: &Message) -> anyhow::Error {
    anyhow::anyhow!("the other worker has sent the unexpected message {message:?}")
}

async fn expect(link: &mut Link, wanted: &Message) -> Result<()> {
    let received: Message = link.receive().await?;
    if std::mem::discriminant(&received) == std::mem::discriminant(wanted) {
        Ok(())
    } else {
        Err(unexpected(&received))
    }
}

impl Source {
    /// The caller keeps the volume from being mounted or unmounted meanwhile.
    pub async fn open(place: Place<'_>, sandbox: &Sandbox) -> Result<Source> {
        Process::start(place, sandbox, None).await.map(Source)
    }

    /// Returns when the target is ready.
    pub async fn describe(&mut self, link: &mut Link) -> Result<()> {
        let used_bytes = self.0.run(Command::Measure).await?.used_bytes;
        let description = Description { used_bytes, fs_type: self.0.fs_type().into(), has_patches: true };
        link.send(&Message::Describe(description)).await?;
        link.has_patches = match link.receive().await? {
            Message::Ready => false,
            Message::ReadyForPatches => true,
            other => return Err(unexpected(&other)),
        };
        Ok(())
    }

    pub async fn send_pass(&mut self, link: &mut Link, is_last: bool) -> Result<Passed> {
        let started = Instant::now();
        let size = self.0.run(Command::Scan { is_last }).await?;
        let (used_bytes, holes) = (size.used_bytes, size.holes());
        link.send(&Message::Start(Pass { is_last, used_bytes, holes })).await?;
        if link.has_patches {
            self.0.exchange(Command::SendRenames, link, &|_| ()).await?;
        }
        self.0.exchange(Command::SendUnproven, link, &|_| ()).await?;
        if link.has_patches {
            self.0.exchange(Command::SendPatches, link, &|_| ()).await?;
        }
        self.0.exchange(Command::Serve, link, &|_| ()).await?;
        expect(link, &Message::Received).await?;
        let copying = started.elapsed();
        if !is_last {
            self.0.run(Command::Prove).await?;
            expect(link, &Message::Synced).await?;
        }
        Ok(Passed { used_bytes, copying })
    }

    /// After the last pass.
    pub async fn verify(&mut self, link: &mut Link) -> Result<()> {
        self.0.exchange(Command::SendListing, link, &|_| ()).await?;
        expect(link, &Message::Verified).await
    }

    /// Returns after all its processes have exited.
    pub async fn close(self) -> Result<()> {
        self.0.end().await
    }
}

impl Description {
    pub async fn receive(link: &mut Link) -> Result<Description> {
        let described = match link.receive().await? {
            Message::Describe(described) => described,
            other => return Err(unexpected(&other)),
        };
        ensure!(["", "ext4", "xfs"].contains(&described.fs_type.as_str()), "the volume's file system is not known");
        link.has_patches = described.has_patches;
        Ok(described)
    }
}

impl Target {
    /// `is_empty`: the copy has just been created.
    pub async fn open(
        place: Place<'_>,
        (sandbox, children): (&Sandbox, &Children),
        bytes_per_second: u64,
        is_empty: bool,
    ) -> Result<Target> {
        let process = Process::start(place, sandbox, Some(children)).await?;
        Ok(Target { process, bytes_per_second, is_empty, has_failed_sync: false })
    }

    pub async fn report_ready(&self, link: &mut Link) -> Result<()> {
        link.send(if link.has_patches { &Message::ReadyForPatches } else { &Message::Ready }).await
    }

    /// The space that the copy has already.
    pub async fn used_bytes(&mut self) -> Result<u64> {
        Ok(self.process.run(Command::Measure).await?.used_bytes)
    }

    /// The size of the file system that has the copy.
    pub async fn capacity_bytes(&mut self) -> Result<u64> {
        Ok(self.process.run(Command::MeasureCapacity).await?.used_bytes)
    }

    pub async fn next_pass(&self, link: &mut Link) -> Result<Pass> {
        match link.receive().await? {
            Message::Start(pass) => Ok(pass),
            other => Err(unexpected(&other)),
        }
    }

    /// Each pass but the last is synced here, so that the last sync is short.
    pub async fn receive_pass(&mut self, link: &mut Link, pass: Pass, progress: &Progress<'_>) -> Result<()> {
        if link.has_patches {
            self.process.exchange(Command::ReceiveRenames, link, progress).await?;
        }
        self.process.exchange(Command::ReceiveUnproven, link, progress).await?;
        if link.has_patches {
            let patches =
                Command::ReceivePatches { used_bytes: pass.used_bytes, bytes_per_second: self.bytes_per_second };
            self.process.exchange(patches, link, progress).await?;
        }
        let pull = Pull {
            is_last: pass.is_last,
            is_empty: std::mem::take(&mut self.is_empty),
            holes: pass.holes,
            bytes_per_second: self.bytes_per_second,
        };
        self.process.exchange(Command::Pull(pull), link, progress).await?;
        link.send(&Message::Received).await?;
        if pass.is_last {
            return Ok(());
        }
        self.sync().await?;
        self.process.run(Command::Hash).await?;
        link.send(&Message::Synced).await
    }

    pub async fn verify(&mut self, link: &mut Link) -> Result<()> {
        self.process.exchange(Command::CompareListing, link, &|_| ()).await?;
        link.send(&Message::Verified).await
    }

    pub async fn sync(&mut self) -> Result<()> {
        if let Err(error) = self.process.run(Command::Sync).await {
            self.has_failed_sync = true;
            bail!("cannot write the copy to the disk: {error:#}");
        }
        Ok(())
    }

    /// Returns after all its processes have exited, and the copy is unmounted.
    pub async fn close(self, place: Place<'_>) -> Result<()> {
        self.process.end().await?;
        place.store.release_image(place.handle).await?;
        // The kernel reports a lost write once, and the next attempt would find the data in its cache.
        if self.has_failed_sync {
            place.store.delete(place.handle).await?;
        }
        Ok(())
    }
}
