//! Connects a job to its repository in the cluster's bucket, through the master of the worker's session.
//!
//! restic speaks its REST protocol to a loopback port, whose bytes go to that master with the worker's certificate.

use anyhow::{Context, Result, bail};
use backup_catalog::api::{JobAccess, ROOT, Recorded, Snapshot};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::Method;
use outbound::streaming;
use serde::de::DeserializeOwned;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use volume_protocol::{Error, Job};

const CONNECTIONS_MAX: usize = 32;
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// The master may have to read a namespace's catalog first.
const REQUEST_MAX: Duration = Duration::from_secs(120);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const BUFFER_BYTES: usize = 64 << 10;

pub struct Gateway {
    client: Arc<streaming::Client>,
    master: watch::Receiver<Option<String>>,
    path: String,
    /// A job stays with the repository that it has opened.
    pub(super) generation: u32,
}

impl Gateway {
    pub fn new(client: Arc<streaming::Client>, master: watch::Receiver<Option<String>>, job: &Job) -> Gateway {
        Gateway { client, master, path: format!("{ROOT}/jobs/{}", job.token()), generation: 0 }
    }

    pub(super) fn repository_path(&self) -> String {
        format!("{}/restic/{}/", self.path, self.generation)
    }

    async fn call<T: DeserializeOwned>(&self, method: Method, name: &str, body: Vec<u8>) -> Result<T> {
        let master = self.master.borrow().clone().context("the worker has no master")?;
        let request = http::Request::builder().method(method).uri(format!("{}/{name}", self.path));
        let request = request.body(streaming::full(body))?;
        let exchange =
            async { streaming::collect(self.client.send(&master, request).await?, RESPONSE_BYTES_MAX).await };
        let response = tokio::time::timeout(REQUEST_MAX, exchange).await.unwrap_or_else(|late| Err(late.into()));
        let response = response.with_context(|| format!("the master at {master} did not respond"))?;
        if !response.status().is_success() {
            let status: objects::Value = serde_json::from_slice(response.body()).unwrap_or_default();
            bail!("{} ({})", objects::views::Status::of(&status).message(), response.status());
        }
        Ok(serde_json::from_slice(response.body())?)
    }

    pub(super) async fn access(&self) -> Result<JobAccess> {
        self.call(Method::GET, "access", Vec::new()).await
    }

    pub(super) async fn record(&self, snapshot: &Snapshot) -> Result<Recorded> {
        self.call(Method::POST, "record", serde_json::to_vec(snapshot)?).await
    }

    pub(super) async fn has_locks(&self) -> Result<bool> {
        let locks = format!("restic/{}/locks/", self.generation);
        Ok(!self.call::<Vec<objects::Value>>(Method::GET, &locks, Vec::new()).await?.is_empty())
    }

    /// A broken connection is restic's to report.
    async fn forward(&self, mut local: TcpStream) -> io::Result<()> {
        let mut master = self.master.clone();
        let address = master.borrow_and_update().clone().ok_or(io::ErrorKind::NotConnected)?;
        let mut remote = tokio::time::timeout(CONNECT_MAX, self.client.open(&address)).await??;
        local.set_nodelay(true)?;
        tokio::select! {
            _ = tokio::io::copy_bidirectional_with_sizes(&mut local, &mut remote, BUFFER_BYTES, BUFFER_BYTES) => {}
            // A new session may mean that the master has failed in silence. restic repeats its request.
            _ = master.changed() => {}
        }
        Ok(())
    }

    /// Returns only if the listener fails. `last_failure` gets the cause of each failure to connect.
    pub(super) async fn serve(&self, listener: TcpListener, last_failure: &mut Option<String>) -> Error {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                    Ok((local, _)) => connections.push(self.forward(local)),
                    Err(error) => return Error::Unavailable(format!("cannot accept restic's connection: {error}")),
                },
                Some(ended) = connections.next() => if let Err(error) = ended {
                    *last_failure = Some(format!("cannot connect to a master: {error}"));
                },
            }
        }
    }

    /// Why the master last failed to serve restic, which prints only the status.
    pub(super) async fn last_error(&self) -> Option<String> {
        self.call(Method::GET, "error", Vec::new()).await.ok().flatten()
    }
}
