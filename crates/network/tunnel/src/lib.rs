//! The tunnel process: a node's end of the encrypted network.
//!
//! It outlives its worker, which configures it through `control`. `transport` finds a path to each peer and carries
//! WireGuard messages. Those come from one of two back ends, `kernel` and `userspace`. One thread does all of it.

mod backlog;
pub mod control;
mod kernel;
pub mod keys;
mod process;
mod relays;
mod sessions;
mod socket;
mod sources;
mod transport;
mod userspace;

pub use process::run;

use std::io;
use std::path::Path;
use tokio_rustls::rustls::{ClientConfig, ServerConfig};

/// The TLS identity of a worker. Its files are read for each connection, because they are renewed.
pub trait Credentials: Send + Sync + 'static {
    /// Accepts only members of the cluster.
    fn client(&self, data_dir: &Path) -> io::Result<ClientConfig>;
    /// Requires a certificate of the cluster.
    fn server(&self, data_dir: &Path) -> io::Result<ServerConfig>;
    /// Reads a verified certificate.
    fn member(&self, certificate: &[u8]) -> Option<Member>;
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Member {
    Master { name: String },
    Worker { name: String, generation: u64 },
}

/// WireGuard messages of `stride` bytes each. The last one can be shorter.
#[derive(Clone, Copy, Debug)]
struct Batch<'a> {
    bytes: &'a [u8],
    stride: usize,
}

impl<'a> Batch<'a> {
    fn single(bytes: &'a [u8]) -> Batch<'a> {
        Batch { bytes, stride: bytes.len() }
    }

    fn messages(self) -> std::slice::Chunks<'a, u8> {
        self.bytes.chunks(self.stride.max(1))
    }
}
