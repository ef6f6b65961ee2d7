//! Keeps the proven addresses of other nodes across a restart of the worker, so that their traffic stays in the tunnel.
//!
//! The file is in the run directory, because the host can be at another site after a boot.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::Path;

const FILE: &str = "proven-addresses.json";

pub(super) type Proven = BTreeSet<(String, IpAddr)>;

/// Without a readable file, the addresses are proven again.
pub(super) fn load(run_dir: &Path) -> Proven {
    std::fs::read(run_dir.join(FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

pub(super) async fn store(run_dir: &Path, proven: &Proven) -> io::Result<()> {
    let (path, bytes) = (run_dir.join(FILE), serde_json::to_vec(proven)?);
    tokio::task::spawn_blocking(move || host_os::files::replace(&path, bytes)).await?
}
