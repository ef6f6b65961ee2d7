//! Datagrams from the proxy to its worker, one for each request that starts to wait for an endpoint. They can be lost.

use netplan::routes::Origin;
use std::collections::BTreeSet;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

const SOCKET: &str = "awaited.sock";
const BATCH_MAX: usize = 256;

static WORKER: OnceLock<(UnixDatagram, PathBuf)> = OnceLock::new();

pub fn send_to(run_dir: &Path) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    WORKER.get_or_init(|| (socket, run_dir.join(SOCKET)));
    Ok(())
}

pub(crate) fn announce(origin: &Origin) {
    if let Some(((socket, path), bytes)) = WORKER.get().zip(serde_json::to_vec(origin).ok()) {
        drop(socket.send_to(&bytes, path));
    }
}

pub struct Listener(tokio::net::UnixDatagram);

impl Listener {
    pub fn bind(run_dir: &Path) -> io::Result<Listener> {
        drop(std::fs::remove_file(run_dir.join(SOCKET)));
        tokio::net::UnixDatagram::bind(run_dir.join(SOCKET)).map(Listener)
    }

    /// Waits for a datagram, and returns the backends of all that have arrived.
    pub async fn next(&self) -> BTreeSet<Origin> {
        let mut buffer = [0; 2_048];
        let first = self.0.recv(&mut buffer).await.unwrap_or(0);
        let mut origins = BTreeSet::from_iter(serde_json::from_slice(&buffer[..first]).ok());
        for _ in 1..BATCH_MAX {
            let Ok(size) = self.0.try_recv(&mut buffer) else { break };
            origins.extend(serde_json::from_slice(&buffer[..size]).ok());
        }
        origins
    }
}
