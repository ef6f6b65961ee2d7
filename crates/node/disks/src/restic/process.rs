//! Runs one restic command, serves its proxy, and ends it if it must not continue.

use super::output::{self, Errors, Lines};
use super::sandbox::{Launch, Source, Started};
use super::{Data, Progress, Repository, Route, proxy};
use crate::images::{self, FileSystem};
use crate::{Children, off_thread};
use anyhow::{Result, anyhow};
use std::fs::File;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::ChildStderr;

#[derive(Clone, Copy, Default)]
pub(super) struct Call<'a> {
    pub(super) arguments: &'a [&'a str],
    pub(super) data: Option<&'a Data>,
    pub(super) is_restore: bool,
    pub(super) progress: Option<&'a Progress<'a>>,
    pub(super) timeout: Option<Duration>,
}

/// A command that has exited by itself.
pub(super) struct Ran {
    pub(super) status: ExitStatus,
    /// The last line that was not a progress report.
    pub(super) output: String,
    pub(super) errors: Errors,
    /// Why the proxy last failed to connect.
    unreachable: Option<String>,
    memory_bytes: i64,
}

/// The storage has responded, but a file of the repository is missing or wrong.
#[derive(Debug, thiserror::Error)]
#[error("restic failed: {0}")]
pub struct Damage(String);

impl Ran {
    pub(super) fn checked(self) -> Result<String> {
        match (self.status.code(), self.unreachable) {
            (Some(0), _) => Ok(self.output),
            (Some(_), None) if self.errors.shows_damage => Err(Damage(self.errors.text()).into()),
            (Some(_), None) => Err(anyhow!("restic failed: {}", self.errors.text())),
            (Some(_), Some(why)) => Err(anyhow!("{why}; restic failed: {}", self.errors.text())),
            (None, _) => {
                Err(anyhow!("restic was killed ({}); its memory limit is {} MiB", self.status, self.memory_bytes >> 20))
            }
        }
    }
}

async fn expired(timeout: Option<Duration>) -> anyhow::Error {
    let Some(timeout) = timeout else { return std::future::pending().await };
    tokio::time::sleep(timeout).await;
    anyhow!("the repository did not respond within {} s", timeout.as_secs())
}

/// Fails at the first file that a backup has left out, and that still exists in `data`.
async fn read_errors(mut lines: Lines<ChildStderr>, data: Option<&Arc<File>>, errors: &mut Errors) -> Result<()> {
    while let Some(line) = lines.next().await? {
        let Err(left_out) = errors.read(&line) else { continue };
        let subject = (left_out.clone(), data.cloned());
        if !off_thread(&subject, |(file, data)| Ok(data.as_ref().is_some_and(|data| file.has_vanished_from(data))))
            .await?
        {
            return Err(left_out.into());
        }
        errors.n_vanished += 1;
    }
    Ok(())
}

impl Repository {
    /// Returns only after restic has exited, and has released the volume.
    pub(super) async fn run(&self, call: Call<'_>, children: &Children) -> Result<Ran> {
        let source = match call.data {
            None => None,
            Some(Data::Directory { path, identity }) => {
                Some(Source::Directory { path: path.clone(), identity: *identity })
            }
            Some(Data::Image(image)) => {
                let file_system = FileSystem::of(image)?;
                Some(Source::Device { device: images::attach(image).await?, file_system })
            }
        };
        let mut ran = self.run_on(source, call, children).await;
        if let (Route::Masters(gateway), Ok(ran)) = (&self.route, &mut ran)
            && !ran.status.success()
        {
            let why = children.cancel.unless_cancelled(gateway.last_error()).await.unwrap_or_default();
            ran.unreachable = why.or(ran.unreachable.take());
        }
        off_thread(&self.sandbox.cgroup, |group| {
            runtime::cgroup::remove(group);
            Ok(())
        })
        .await?;
        match call.data {
            Some(Data::Image(image)) => {
                let released = images::release(image).await;
                ran.and_then(|ran| released.map(|()| ran))
            }
            _ => ran,
        }
    }

    async fn run_on(&self, source: Option<Source>, call: Call<'_>, children: &Children) -> Result<Ran> {
        let launch = Launch {
            source,
            is_restore: call.is_restore,
            arguments: call.arguments.iter().map(ToString::to_string).collect(),
            environment: self.environment.clone().into_iter().collect(),
            ca_bundle: self.ca_bundle.clone(),
            rest_path: match &self.route {
                Route::Masters(gateway) => Some(gateway.repository_path()),
                Route::Storage { .. } => None,
            },
            stdin: children.stdin()?,
        };
        let Started { mut child, proxy: listener, data } = self.sandbox.start(launch).await?;
        let (mut last_line, mut errors, mut unreachable) = (String::new(), Errors::default(), None);
        let (mut stdout, stderr) = (Lines::of(child.stdout.take()), Lines::of(child.stderr.take()));
        let data = data.map(Arc::new);
        let printing = async {
            while let Some(line) = stdout.next().await? {
                match (output::percent(&line), call.progress) {
                    (Some(percent), Some(progress)) => progress(percent),
                    (Some(_), None) => {}
                    (None, _) => last_line = line,
                }
            }
            Ok(())
        };
        let complaining = read_errors(stderr, data.as_ref(), &mut errors);
        let serving = async {
            match &self.route {
                Route::Storage { destinations, .. } => proxy::serve(listener, &**destinations, &mut unreachable).await,
                Route::Masters(gateway) => gateway.serve(listener, &mut unreachable).await,
            }
        };
        // The errors come before the proxy, so a backup that has left a file out rarely uploads its snapshot.
        let ended = tokio::select! {
            biased;
            read = futures::future::try_join(complaining, printing) => read.map(drop),
            cancelled = children.cancel.cancelled() => Err(cancelled),
            late = expired(call.timeout) => Err(late),
            forbidden = serving => Err(forbidden.into()),
        };
        if ended.is_err() {
            drop(child.start_kill());
        }
        let status = child.wait().await;
        // An unmount does not report a failed write.
        let must_sync = call.is_restore && ended.is_ok();
        let closing = move || data.map_or(Ok(()), |root| if must_sync { nix::unistd::syncfs(&*root) } else { Ok(()) });
        let closed = tokio::task::spawn_blocking(closing).await;
        ended?;
        closed??;
        Ok(Ran { status: status?, output: last_line, errors, unreachable, memory_bytes: self.sandbox.memory_bytes })
    }
}
