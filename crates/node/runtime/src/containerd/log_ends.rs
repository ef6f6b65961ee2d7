//! Recovers the last output of a container, which containerd 1 can lose.
//!
//! When a container exits, containerd 1.6.20 closes and unlinks its pipes before it has read them to their end
//! (containerd's pull request 8643). The shim continues to write for two seconds. So the worker holds a second read
//! end of each pipe, and reads from it only after the unlink.

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use rustix::fs::inotify;
use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const STREAMS: [&str; 2] = ["stdout", "stderr"];
/// Only the buffers between the container and containerd can be left, unless another process has inherited the pipe.
const BYTES_MAX: u64 = 4 << 20;
const READ_MAX: Duration = Duration::from_secs(3);
const READ_PAUSE: Duration = Duration::from_millis(2);
/// containerd has written what it had read when the log has not grown for this long.
const LOG_SETTLES: Duration = Duration::from_millis(100);
/// containerd splits longer lines too.
const LINE_BYTES_MAX: usize = 16 << 10;

struct Held {
    stdout: Arc<File>,
    /// Starts when it is first polled.
    recovery: Shared<BoxFuture<'static, ()>>,
}

type Containers = Mutex<HashMap<String, Held>>;

pub(super) struct LogEnds {
    /// containerd's directory of containers.
    dir: PathBuf,
    unlinks: OwnedFd,
    containers: Arc<Containers>,
}

/// Appends `bytes` in the format of CRI logs.
fn format(out: &mut Vec<u8>, time: &str, stream: &str, bytes: &[u8]) {
    for part in bytes.split_inclusive(|byte| *byte == b'\n').flat_map(|line| line.chunks(LINE_BYTES_MAX)) {
        let (tag, text) = part.strip_suffix(b"\n").map_or(("P", part), |line| ("F", line));
        out.extend([format!("{time} {stream} {tag} ").as_bytes(), text, b"\n"].concat());
    }
}

/// Reads the pipes until their writers have closed them.
fn drain(pipes: &[Arc<File>; 2]) -> [Vec<u8>; 2] {
    let (mut rests, deadline) = ([Vec::new(), Vec::new()], Instant::now() + READ_MAX);
    loop {
        let read =
            |(pipe, rest): (&Arc<File>, &mut Vec<u8>)| (&**pipe).take(BYTES_MAX - rest.len() as u64).read_to_end(rest);
        let n_open = pipes.iter().zip(&mut rests).map(read).filter(Result::is_err).count();
        if n_open == 0 || Instant::now() > deadline {
            return rests;
        }
        std::thread::sleep(READ_PAUSE);
    }
}

fn recover(pipes: &[Arc<File>; 2], log: &Path) -> io::Result<()> {
    let rests = drain(pipes);
    if rests.iter().all(Vec::is_empty) {
        return Ok(());
    }
    let (mut size, deadline) = (None, Instant::now() + READ_MAX);
    while size.replace(log.metadata()?.len()) != size && Instant::now() < deadline {
        std::thread::sleep(LOG_SETTLES);
    }
    let (mut lines, time) = (Vec::new(), crate::shim::now().rfc3339_micro());
    STREAMS.iter().zip(&rests).for_each(|(stream, rest)| format(&mut lines, &time, stream, rest));
    OpenOptions::new().append(true).open(log)?.write_all(&lines)
}

/// Starts the recovery of each container whose pipes were unlinked. Returns after the last event of a dropped `LogEnds`.
fn follow(mut unlinks: File, containers: &Weak<Containers>, threads: &tokio::runtime::Handle) {
    while unlinks.read(&mut [0; 4096]).is_ok()
        && let Some(containers) = containers.upgrade()
    {
        for held in containers.lock().values() {
            if held.stdout.metadata().is_ok_and(|meta| meta.nlink() == 0) {
                threads.spawn(held.recovery.clone());
            }
        }
    }
}

impl LogEnds {
    /// `state` is the `stateDir` of containerd's CRI plugin.
    pub(super) fn start(state: &Path) -> io::Result<LogEnds> {
        let (unlinks, containers) = (inotify::init(inotify::CreateFlags::CLOEXEC)?, Arc::<Containers>::default());
        let (events, weak) = (File::from(unlinks.try_clone()?), Arc::downgrade(&containers));
        let threads = tokio::runtime::Handle::current();
        std::thread::Builder::new().name("log-ends".into()).spawn(move || follow(events, &weak, &threads))?;
        Ok(LogEnds { dir: state.join("containers"), unlinks, containers })
    }

    /// Opens the pipes of a container that has been created, unless they are open.
    pub(super) fn hold(&self, id: &str, log: &Path) -> io::Result<()> {
        let mut containers = self.containers.lock();
        if containers.contains_key(id) {
            return Ok(());
        }
        // A restart of containerd before the container's start leaves an earlier directory.
        let dirs = std::fs::read_dir(self.dir.join(id).join("io"))?.flatten();
        let newest = dirs.max_by_key(|dir| dir.metadata().and_then(|meta| meta.modified()).ok());
        let dir = newest.ok_or(io::ErrorKind::NotFound)?.path();
        let paths = STREAMS.map(|stream| dir.join(format!("{id}-{stream}")));
        let open = |path| OpenOptions::new().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path).map(Arc::new);
        let pipes = [open(&paths[0])?, open(&paths[1])?];
        // An unlink changes the number of links, which is an attribute.
        inotify::add_watch(&self.unlinks, &paths[0], inotify::WatchFlags::ATTRIB)?;
        let (stdout, all, own_id, log) =
            (pipes[0].clone(), Arc::downgrade(&self.containers), id.to_string(), log.to_owned());
        let recovery = async move {
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || recover(&pipes, &log)).await {
                tracing::warn!(container = own_id, %error, "failed to append the last output of a container to its log");
            }
            drop(all.upgrade().map(|all| all.lock().remove(&own_id)));
        };
        containers.insert(id.into(), Held { stdout, recovery: recovery.boxed().shared() });
        Ok(())
    }

    /// Returns when the log of a container that has exited is complete.
    pub(super) async fn complete(&self, id: &str) {
        let recovery = self.containers.lock().get(id).map(|held| held.recovery.clone());
        if let Some(recovery) = recovery {
            recovery.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn output_that_is_left_in_an_unlinked_pipe_reaches_the_log() {
        let state = tempfile::tempdir().unwrap();
        let (dir, log) = (state.path().join("containers/c/io/1"), state.path().join("0.log"));
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(&log, "").unwrap();
        for name in ["c-stdout", "c-stderr"] {
            nix::unistd::mkfifo(&dir.join(name), nix::sys::stat::Mode::S_IRWXU).unwrap();
        }
        let ends = LogEnds::start(state.path()).unwrap();
        ends.hold("c", &log).unwrap();
        let mut shim = OpenOptions::new().write(true).open(dir.join("c-stdout")).unwrap();
        crate::tree::remove(&dir).unwrap();
        // More than a pipe holds, so this returns only if the unlink has started the reading.
        let text = "line\n".repeat(30_000) + "last";
        tokio::task::spawn_blocking(move || shim.write_all(text.as_bytes())).await.unwrap().unwrap();
        ends.complete("c").await;
        let written = std::fs::read_to_string(&log).unwrap();
        assert_eq!(written.matches(" stdout F line\n").count(), 30_000);
        assert!(written.ends_with(" stdout P last\n") && ends.containers.lock().is_empty());
    }
}
