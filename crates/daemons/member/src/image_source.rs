//! Lets a worker's containerd pull from the built-in registry.
//!
//! containerd connects to a loopback port, whose bytes go to the master of the worker's session. TLS is between containerd
//! and that master, with the worker's certificate, so the port gives other programs nothing. No name is resolved.

use crate::files::DataDir;
use agent::{ImageAccess, ImageSource};
use anyhow::Result;
use http::StatusCode;
use objects::images::DOMAIN;
use objects::json;
use oci::extension::{Errors, POD_HEADER};
use outbound::streaming;
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

/// The usual `config_path` of an external containerd.
pub const HOST_DIRECTORY: &str = "/etc/containerd/certs.d";
/// A master without a leader responds after 1.8 s.
const REQUEST_MAX: Duration = Duration::from_secs(4);
const CONNECTIONS_MAX: usize = 256;
const BUFFER_BYTES: usize = 64 << 10;

/// The directory in containerd's `certs.d` layout that the worker writes.
pub fn directory(dir: &DataDir) -> Result<PathBuf> {
    Ok(dir.run_dir()?.join("certs.d"))
}

/// Whether `config_path` of an external containerd has a link to this worker's settings.
pub fn is_linked(config_path: &Path, dir: &DataDir) -> bool {
    directory(dir).is_ok_and(|own| config_path.join(DOMAIN).read_link().is_ok_and(|target| target == own.join(DOMAIN)))
}

struct Settings {
    directory: PathBuf,
    hosts: String,
    /// The operator's `registries`. Not all versions of containerd accept two directories, so its entries are linked.
    others: Option<PathBuf>,
}

impl Settings {
    /// This blocks.
    fn write(&self) -> io::Result<()> {
        let own = DataDir(self.directory.join(DOMAIN));
        if std::fs::read_to_string(own.path("hosts.toml")).ok().as_ref() != Some(&self.hosts) {
            std::fs::create_dir_all(&own.0)?;
            own.write("hosts.toml", &self.hosts).map_err(io::Error::other)?;
        }
        for entry in std::fs::read_dir(&self.directory)? {
            let link = entry?.path();
            if link.read_link().is_ok_and(|target| target.parent() != self.others.as_deref()) {
                std::fs::remove_file(link)?;
            }
        }
        let entries = match self.others.as_ref().map(std::fs::read_dir) {
            Some(Err(error)) if error.kind() == io::ErrorKind::NotFound => None,
            entries => entries.transpose()?,
        };
        for entry in entries.into_iter().flatten() {
            let entry = entry?;
            match std::os::unix::fs::symlink(entry.path(), self.directory.join(entry.file_name())) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                linked => linked?,
            }
        }
        Ok(())
    }
}

pub(crate) struct Source {
    master: watch::Receiver<String>,
    client: streaming::Client,
    settings: Arc<Mutex<Settings>>,
}

async fn forward(mut local: TcpStream, mut master: watch::Receiver<String>) -> io::Result<()> {
    let address = master.borrow().clone();
    let mut remote = timeout(REQUEST_MAX, TcpStream::connect(&address)).await??;
    local.set_nodelay(true).and(remote.set_nodelay(true))?;
    tokio::select! {
        copied = tokio::io::copy_bidirectional_with_sizes(&mut local, &mut remote, BUFFER_BYTES, BUFFER_BYTES) => copied.map(drop),
        // A new session may mean that the master has failed in silence. containerd resumes its download.
        _ = master.changed() => Ok(()),
    }
}

async fn accept(listener: TcpListener, mut master: watch::Receiver<String>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let Ok((local, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        master.mark_unchanged();
        let forwarded = forward(local, master.clone());
        tokio::spawn(async move {
            if let Err(error) = forwarded.await {
                tracing::debug!(%error, "a connection to the built-in registry has failed");
            }
            drop(slot);
        });
    }
}

impl Source {
    pub(crate) async fn start(
        dir: &DataDir,
        registries: Option<&Path>,
        master: watch::Receiver<String>,
    ) -> Result<Source> {
        let (listener, files) = (TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?, dir.resolved()?);
        // A JSON string is also one in TOML.
        let [ca, certificate, key] =
            ["ca.crt", "worker.crt", "worker.key"].map(|name| json!(files.join(name).to_string_lossy()));
        // `server` replaces the registry's own name. containerd 1.6 rejects a file without the table `host`.
        let address = listener.local_addr()?;
        let hosts = format!("server = \"https://{address}\"\nca = {ca}\nclient = [[{certificate}, {key}]]\n\n[host]\n");
        let settings =
            Settings { directory: directory(dir)?, hosts, others: registries.map(std::path::absolute).transpose()? };
        tokio::spawn(accept(listener, master.clone()));
        let client = crate::join::streaming_client(dir, authz::Role::Worker);
        Ok(Source { master, client, settings: Arc::new(settings.into()) })
    }

    async fn ask(&self, pod_uid: &str, image: &oci::Image) -> Result<ImageAccess> {
        let request = http::Request::get(image.path()).header(POD_HEADER, pod_uid).body(streaming::full(""))?;
        let master = self.master.borrow().clone();
        let response = streaming::collect(self.client.send(&master, request).await?, oci::manifest::BYTES_MAX).await?;
        Ok(match (response.status(), Errors::message(response.body())) {
            (StatusCode::OK, _) => ImageAccess::Granted,
            (StatusCode::NOT_FOUND, Some(_)) => ImageAccess::NotFound,
            (StatusCode::FORBIDDEN, Some(why)) => ImageAccess::Denied(why),
            (status, why) => ImageAccess::Unknown(why.unwrap_or_else(|| status.to_string())),
        })
    }
}

#[async_trait::async_trait]
impl ImageSource for Source {
    async fn access(&self, pod_uid: &str, image: &oci::Image) -> ImageAccess {
        let asked = crate::join::within(REQUEST_MAX, self.ask(pod_uid, image)).await.flatten();
        asked.unwrap_or_else(|error| ImageAccess::Unknown(format!("{error:#}")))
    }

    async fn configure(&self) -> io::Result<()> {
        let settings = self.settings.clone();
        tokio::task::spawn_blocking(move || settings.lock().unwrap_or_else(PoisonError::into_inner).write()).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_operators_registries_apply_and_are_not_changed() {
        let dir = tempfile::tempdir().unwrap();
        let (directory, others) = (dir.path().join("own"), dir.path().join("others"));
        let mut settings = Settings { directory: directory.clone(), hosts: "own".into(), others: Some(others.clone()) };
        settings.write().unwrap();
        for name in ["docker.io", DOMAIN] {
            DataDir::create(&others.join(name)).unwrap().write("hosts.toml", "theirs").unwrap();
        }
        let read = |dir: &Path| {
            ["docker.io", DOMAIN]
                .map(|name| std::fs::read_to_string(dir.join(name).join("hosts.toml")).unwrap_or_default())
        };
        settings.write().unwrap();
        assert_eq!(read(&directory), ["theirs", "own"]);
        settings.others = None;
        settings.write().unwrap();
        assert_eq!([read(&directory), read(&others)], [["", "own"], ["theirs"; 2]]);
    }
}
