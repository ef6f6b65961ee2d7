//! Stops the writes to a volume while it is copied: by freezing its file system, or the cgroups that write to it.
//!
//! A watchdog process thaws the volume if the worker exits meanwhile, because pods must run without their worker.
//!
//! Sources: the kernel's admin-guide/cgroup-v2 and cgroup-v1/freezer-subsystem, and fsfreeze(8).

use crate::children::{Children, kill_holders};
use crate::{images, off_thread};
use anyhow::{Context, Result, bail, ensure};
use nix::errno::Errno;
use runtime::cgroup::{self, Layout};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, PipeWriter};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::{Child, Command};

/// The hidden subcommand of `balsa` that calls `run_watchdog`.
pub const WATCHDOG_COMMAND: &str = "thaw-on-exit";
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// For cgroups to freeze, and for the processes of a copy to exit.
const WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Writers {
    /// The file system of this image, if it is mounted.
    FileSystem(PathBuf),
    Cgroups(Vec<String>),
}

/// It must be ended with `thaw`. Dropping it leaves that to the watchdog.
pub struct Freeze {
    writers: Writers,
    /// The watchdog acts when this end of its input is closed.
    watchdog: Option<(Child, Arc<PipeWriter>)>,
    /// Somebody else had frozen the file system, and must thaw it.
    is_foreign: bool,
}

/// The files and values of one version of the freezer.
struct Freezer {
    tree: PathBuf,
    control: &'static str,
    freeze: &'static str,
    thaw: &'static str,
    /// This file has the line `frozen` when every process has stopped.
    state: &'static str,
    frozen: &'static str,
}

impl Freezer {
    fn of_host() -> Freezer {
        let root = cgroup::root();
        if cgroup::layout(root) == Layout::V2 {
            let (control, state) = ("cgroup.freeze", "cgroup.events");
            return Freezer { tree: root.into(), control, freeze: "1", thaw: "0", state, frozen: "frozen 1" };
        }
        let (tree, state) = (root.join("freezer"), "freezer.state");
        Freezer { tree, control: state, freeze: "FROZEN", thaw: "THAWED", state, frozen: "FROZEN" }
    }

    fn directory(&self, group: &str) -> PathBuf {
        self.tree.join(group.trim_start_matches('/'))
    }

    async fn is_frozen(&self, group: &str) -> io::Result<bool> {
        Ok(tokio::fs::read_to_string(self.directory(group).join(self.state))
            .await?
            .lines()
            .any(|line| line == self.frozen))
    }

    /// This write does not wait for the processes. It is not left to another thread, which could outlive the watchdog.
    fn set(&self, group: &str, value: &str) -> io::Result<()> {
        std::fs::write(self.directory(group).join(self.control), value)
    }

    async fn freeze_all(&self, groups: &[String]) -> Result<()> {
        let started = tokio::time::Instant::now();
        for group in groups {
            loop {
                self.set(group, self.freeze)?;
                if self.is_frozen(group).await? {
                    break;
                }
                ensure!(started.elapsed() < WAIT_MAX, "its processes did not stop within {} s", WAIT_MAX.as_secs());
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
        Ok(())
    }
}

#[expect(unsafe_code, reason = "nix has no safe interface to FIFREEZE and FITHAW")]
fn set_frozen(root: &File, is_frozen: bool) -> nix::Result<()> {
    nix::ioctl_readwrite!(freeze, b'X', 119, i32);
    nix::ioctl_readwrite!(thaw, b'X', 120, i32);
    let call = if is_frozen { freeze } else { thaw };
    // SAFETY: the file is open, and both calls ignore their argument.
    unsafe { call(root.as_raw_fd(), &mut 0) }.map(drop)
}

impl Writers {
    /// It is no error if nothing is frozen, or if a pod has ended.
    pub async fn thaw(&self) -> Result<()> {
        match self {
            Writers::FileSystem(image) => {
                let Some(root) = images::live_root(image).await? else { return Ok(()) };
                // The last close can unmount the file system, so it happens on that thread too.
                match tokio::task::spawn_blocking(move || set_frozen(&root, false)).await? {
                    Ok(()) | Err(Errno::EINVAL) => Ok(()),
                    Err(error) => Err(error).context("cannot thaw the volume"),
                }
            }
            Writers::Cgroups(groups) => {
                let freezer = Freezer::of_host();
                let results = Vec::from_iter(groups.iter().map(|group| freezer.set(group, freezer.thaw)));
                let failed =
                    results.into_iter().filter_map(Result::err).find(|error| error.kind() != io::ErrorKind::NotFound);
                failed.map_or(Ok(()), Err).context("cannot resume a pod that uses the volume")
            }
        }
    }
}

impl Freeze {
    /// Nothing is frozen until `start`.
    pub fn new(writers: Writers) -> Freeze {
        Freeze { writers, watchdog: None, is_foreign: false }
    }

    /// `program` is the `balsa` binary. The watchdog holds the job's lock, so the next job can end it.
    pub fn watch(&mut self, program: &Path, children: &Children) -> Result<()> {
        let (input, alive) = io::pipe()?;
        let mut command = Command::new(program);
        command.arg0("balsa").arg(WATCHDOG_COMMAND).arg(serde_json::to_string(&self.writers)?).process_group(0);
        command
            .stdin(input)
            .stdout(children.lock.as_ref().context("the job has no lock")?.share()?)
            .stderr(Stdio::inherit());
        self.watchdog = Some((command.spawn().context("cannot start the watchdog")?, Arc::new(alive)));
        Ok(())
    }

    /// `thaw` must follow, also after an error.
    pub async fn start(&mut self) -> Result<()> {
        let image = match &self.writers {
            Writers::Cgroups(groups) => {
                return Freezer::of_host().freeze_all(groups).await.context("cannot pause a pod that uses the volume");
            }
            Writers::FileSystem(image) => image,
        };
        let Some(root) = images::live_root(image).await? else { return Ok(()) };
        let alive = self.watchdog.as_ref().map(|(_, alive)| alive.clone());
        let freeze = move || {
            // The watchdog must not thaw before this call has returned.
            let _alive = alive;
            set_frozen(&root, true)
        };
        let frozen = tokio::task::spawn_blocking(freeze).await?;
        self.is_foreign = frozen == Err(Errno::EBUSY);
        ensure!(!self.is_foreign, "the volume's file system is already frozen");
        frozen.context("cannot freeze the volume")
    }

    /// Checks that nothing has resumed the writers.
    pub async fn check(&self) -> Result<()> {
        if let Writers::Cgroups(groups) = &self.writers {
            for group in groups {
                ensure!(
                    Freezer::of_host().is_frozen(group).await?,
                    "a pod that uses the volume resumed during the copy"
                );
            }
        }
        Ok(())
    }

    pub async fn thaw(self) -> Result<()> {
        let thawed = if self.is_foreign { Ok(()) } else { self.writers.thaw().await };
        if let Some((mut watchdog, _alive)) = self.watchdog {
            watchdog.kill().await?;
        }
        thawed
    }
}

/// Waits for the worker to close the standard input, ends the copy, and thaws. The standard output is the job's lock.
pub fn run_watchdog(writers: &str) -> Result<()> {
    let writers: Writers = serde_json::from_str(writers)?;
    io::copy(&mut io::stdin(), &mut io::sink())?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        // The copy is never used, so the volume is thawed even if its process does not exit.
        let ended = end_copy().await;
        writers.thaw().await.and(ended)
    })
}

async fn end_copy() -> Result<()> {
    let (lock, started) = (std::fs::read_link("/proc/self/fd/1")?, tokio::time::Instant::now());
    while off_thread(&lock, |lock| Ok(kill_holders(lock)?)).await? {
        if started.elapsed() > WAIT_MAX {
            bail!("the copy does not end");
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A process in a cgroup of its own, which appends a byte to each of 100 files in turn.
    struct Writer {
        group: String,
        process: std::process::Child,
    }

    impl Writer {
        fn start(directory: &Path) -> Writer {
            let group = format!("/balsa-frozen-{}", std::process::id());
            let path = Freezer::of_host().directory(&group);
            std::fs::create_dir(&path).unwrap();
            let script =
                r#"echo $$ > "$1/cgroup.procs"; all=$(seq 100); while :; do for i in $all; do echo >> $i; done; done"#;
            let mut command = std::process::Command::new("sh");
            Writer {
                group,
                process: command.args(["-ec", script, "sh"]).arg(path).current_dir(directory).spawn().unwrap(),
            }
        }
    }

    impl Drop for Writer {
        fn drop(&mut self) {
            let freezer = Freezer::of_host();
            std::fs::write(freezer.directory(&self.group).join(freezer.control), freezer.thaw).unwrap();
            self.process.kill().unwrap();
            self.process.wait().unwrap();
            cgroup::remove(&self.group);
        }
    }

    fn size(directory: &Path, file: u32) -> u64 {
        directory.join(file.to_string()).metadata().map_or(0, |meta| meta.len())
    }

    async fn wait_for_writes(directory: &Path) {
        let before = size(directory, 100);
        while size(directory, 100) < before + 2 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn a_paused_writer_stands_at_one_moment_and_always_continues() {
        if !nix::unistd::geteuid().is_root() {
            return testkit::skip("a_paused_writer_stands_at_one_moment_and_always_continues", "needs root");
        }
        let data = tempfile::tempdir().unwrap();
        let writer = Writer::start(data.path());
        wait_for_writes(data.path()).await;

        let mut freeze = Freeze::new(Writers::Cgroups(vec![writer.group.clone()]));
        freeze.start().await.unwrap();
        let sizes = Vec::from_iter((1..=100).map(|file| size(data.path(), file)));
        assert!(sizes.is_sorted_by(|a, b| a >= b) && sizes[99] > 0 && sizes[0] <= sizes[99] + 1, "{sizes:?}");
        freeze.check().await.unwrap();
        freeze.writers.thaw().await.unwrap();
        freeze.check().await.unwrap_err();
        wait_for_writes(data.path()).await;

        let mut freeze = Freeze::new(Writers::Cgroups(vec![writer.group.clone(), format!("{}/missing", writer.group)]));
        freeze.start().await.unwrap_err();
        freeze.thaw().await.unwrap();
        wait_for_writes(data.path()).await;
    }
}
