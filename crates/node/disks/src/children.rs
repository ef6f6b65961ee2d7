//! Runs the programs of a job, so that none of them continues unnoticed after the job.
//!
//! Each has the job's lock file as its standard input. The `flock` is therefore held until the last of them has exited,
//! also if the worker is killed, and the open file proves that a process belongs to the job.

use anyhow::{Context, Result, anyhow, bail};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::watch;

const LOOK_EVERY: Duration = Duration::from_millis(50);
const OUTPUT_BYTES_MAX: usize = 4 << 10;

/// Ends the waits and the processes of a job. It keeps the first reason.
#[derive(Clone, Default)]
pub struct Cancel(watch::Sender<Option<String>>);

/// An exclusive `flock`.
#[derive(Clone)]
pub struct Lock(Arc<File>);

#[derive(Clone, Default)]
pub struct Children {
    pub lock: Option<Lock>,
    pub cancel: Cancel,
}

impl Cancel {
    pub fn cancel(&self, why: impl Into<String>) {
        self.0.send_modify(|reason| {
            reason.get_or_insert(why.into());
        });
    }

    pub fn check(&self) -> Result<()> {
        self.0.borrow().clone().map_or(Ok(()), |why| Err(anyhow!(why)))
    }

    pub async fn cancelled(&self) -> anyhow::Error {
        drop(self.0.subscribe().wait_for(Option::is_some).await);
        anyhow!(self.0.borrow().clone().unwrap_or_default())
    }

    /// Only for a wait that has started no work, because it is dropped.
    pub async fn unless_cancelled<T>(&self, wait: impl Future<Output = T>) -> Result<T> {
        tokio::select! {
            biased;
            error = self.cancelled() => Err(error),
            value = wait => Ok(value),
        }
    }
}

/// The other processes that have this file as their standard input or output. This blocks.
fn holders(path: &Path) -> io::Result<Vec<Pid>> {
    let identity = |path: &Path| path.metadata().map(|meta| (meta.dev(), meta.ino()));
    let own = identity(path)?;
    // The name comes first, because examining a file on a dead NFS server would hang.
    let is_it = |link: PathBuf| {
        link.read_link().is_ok_and(|target| target.file_name() == path.file_name()) && identity(&link).ok() == Some(own)
    };
    let mut found = crate::leftovers::processes()?;
    found.retain(|pid| ["0", "1"].iter().any(|fd| is_it(format!("/proc/{pid}/fd/{fd}").into())));
    Ok(found)
}

/// Kills the processes that hold a job's lock, and returns whether there were any. This blocks.
pub fn kill_holders(path: &Path) -> io::Result<bool> {
    let holders = holders(path)?;
    for pid in &holders {
        // It may have exited.
        kill(*pid, Signal::SIGKILL).ok();
    }
    Ok(!holders.is_empty())
}

impl Lock {
    fn try_take(file: &Arc<File>) -> io::Result<Option<Lock>> {
        match file.try_lock() {
            Ok(()) => Ok(Some(Lock(file.clone()))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Creates a job's lock file, or takes it from the processes that hold it, once they have exited.
    pub async fn seize(path: &Path, wait_max: Duration) -> Result<Lock> {
        let file = tokio::fs::File::options().read(true).append(true).create(true).open(path).await;
        let file = Arc::new(file.with_context(|| format!("opening {}", path.display()))?.into_std().await);
        let started = tokio::time::Instant::now();
        loop {
            if let Some(lock) = Lock::try_take(&file)? {
                return Ok(lock);
            }
            if started.elapsed() > wait_max {
                bail!("a process of an earlier job still holds {}, although it was killed", path.display());
            }
            crate::off_thread(&path.to_path_buf(), |path| Ok(kill_holders(path)?)).await?;
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Locks an existing file, and lets its holders finish: a file system would not survive an interrupted resize.
    pub(crate) async fn wait_for(path: &Path) -> Result<Lock> {
        let file = tokio::fs::File::open(path).await.with_context(|| format!("opening {}", path.display()))?;
        let file = Arc::new(file.into_std().await);
        loop {
            if let Some(lock) = Lock::try_take(&file)? {
                return Ok(lock);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    pub(crate) fn share(&self) -> io::Result<Stdio> {
        self.0.try_clone().map(Stdio::from)
    }
}

/// With a pipe, the exit of the worker would kill a program as soon as it prints.
fn output_file() -> io::Result<File> {
    Ok(memfd_create("output", MFdFlags::MFD_CLOEXEC)?.into())
}

fn start_of(file: &File) -> io::Result<String> {
    let mut bytes = vec![0; OUTPUT_BYTES_MAX];
    let size = file.read_at(&mut bytes, 0)?;
    bytes.truncate(size);
    Ok(String::from_utf8_lossy(&bytes).trim().into())
}

impl Children {
    pub(crate) fn holding(lock: Lock) -> Children {
        Children { lock: Some(lock), cancel: Cancel::default() }
    }

    pub(crate) fn stdin(&self) -> io::Result<Stdio> {
        self.lock.as_ref().map_or_else(|| output_file().map(Stdio::from), Lock::share)
    }

    /// Runs a program, and returns its output. This returns only after the program has exited.
    pub(crate) async fn run(&self, program: &str, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Result<String> {
        let (output, errors) = (output_file()?, output_file()?);
        let mut command = Command::new(program);
        command.args(arguments).env("LC_ALL", "C");
        command.stdin(self.stdin()?).stdout(output.try_clone()?).stderr(errors.try_clone()?);
        let mut child = command.spawn().with_context(|| format!("cannot run {program}; install it on this node"))?;
        let status = match self.cancel.unless_cancelled(child.wait()).await {
            Ok(status) => status?,
            Err(cancelled) => {
                child.kill().await?;
                return Err(cancelled);
            }
        };
        if !status.success() {
            bail!("{program} failed ({status}): {}", start_of(&errors)?);
        }
        Ok(start_of(&output)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn the_next_job_ends_only_the_processes_that_hold_the_lock() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let sleeper = async |directory: &Path| {
            let lock = Lock::seize(&directory.join("job.lock"), LONG).await.unwrap();
            Command::new("sleep").arg("600").stdin(lock.share().unwrap()).kill_on_drop(true).spawn().unwrap()
        };
        let (mut orphan, mut bystander) = (sleeper(own.path()).await, sleeper(other.path()).await);
        Lock::seize(&own.path().join("job.lock"), LONG).await.unwrap();
        assert!(!orphan.wait().await.unwrap().success());
        assert!(bystander.try_wait().unwrap().is_none());
    }

    #[tokio::test]
    async fn a_cancelled_program_has_exited() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("job.lock");
        let children = Children::holding(Lock::seize(&path, LONG).await.unwrap());
        assert_eq!(children.run("echo", ["printed"]).await.unwrap(), "printed");
        children.cancel.cancel("the reason");
        assert_eq!(children.run("sleep", ["600"]).await.unwrap_err().to_string(), "the reason");
        assert_eq!(holders(&path).unwrap(), []);
    }
}
