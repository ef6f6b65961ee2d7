//! An S3 server on loopback: `rclone serve s3`, with one bucket.

use crate::setup;
use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

pub(super) const BUCKET: &str = "bucket";
pub(super) const ACCESS_KEY: &str = "access";
pub(super) const SECRET_KEY: &str = "secret";

/// The server runs until this is dropped.
pub(super) struct Server {
    rclone: Child,
    bucket: PathBuf,
    pub(super) port: u16,
}

impl Server {
    pub(super) fn start(dir: &Path) -> Result<Server> {
        let bucket = dir.join(BUCKET);
        std::fs::create_dir_all(&bucket)?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let mut command = Command::new(setup::conda_programs(&["rclone"], &["rclone"])?.join("rclone"));
        command.args(["serve", "s3", "--config", "", "--log-level", "EMERGENCY"]);
        command.args(["--addr", &format!("127.0.0.1:{port}"), "--auth-key", &format!("{ACCESS_KEY},{SECRET_KEY}")]);
        let rclone = command.arg(dir).stdin(Stdio::null()).spawn().context("starting rclone")?;
        Ok(Server { rclone, bucket, port })
    }

    /// The number of objects in a directory of the bucket.
    pub(super) fn count(&self, directory: &str) -> Result<usize> {
        match std::fs::read_dir(self.bucket.join(directory)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(0),
            entries => Ok(entries?.count()),
        }
    }

    /// Runs `work` while the server does not respond.
    pub(super) fn stalled<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let pid = Pid::from_raw(self.rclone.id().try_into()?);
        kill(pid, Signal::SIGSTOP)?;
        let result = work();
        kill(pid, Signal::SIGCONT)?;
        result
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.rclone.kill());
        drop(self.rclone.wait());
    }
}
