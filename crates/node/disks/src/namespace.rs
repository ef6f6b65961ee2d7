//! Runs work on a thread with namespaces of its own. Its mounts end with the thread and its children, however they end.

use anyhow::{Context, Result, anyhow};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// The thread gets a mount namespace, and the namespaces in `more`. Nothing that it mounts reaches the host.
pub(crate) async fn isolated<T: Send + 'static>(
    more: CloneFlags,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let inside = move || {
        unshare(CloneFlags::CLONE_NEWNS | more).context("creating namespaces")?;
        // Private copies of the host's mounts would keep their volumes busy.
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_SLAVE | MsFlags::MS_REC, None::<&str>)?;
        work()
    };
    let outside =
        move || std::thread::Builder::new().spawn(inside)?.join().map_err(|_| anyhow!("a thread has panicked"))?;
    tokio::task::spawn_blocking(outside).await?
}
