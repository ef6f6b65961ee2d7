//! The two ways in which a plugin registers: it calls `kubelet.sock`, or it puts a socket into `plugins_registry`.

use crate::api::devices::registration_server::{Registration, RegistrationServer};
use crate::api::devices::{Empty, RegisterRequest};
use crate::api::registration::registration_client::RegistrationClient;
use crate::api::registration::{self, PluginInfo, RegistrationStatus};
use crate::csi::Drivers;
use crate::{DEVICE_PLUGINS, Devices, Error, REGISTRY, call, channel, headers};
use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};

const VERSION: &str = "v1beta1";
const SCAN_EVERY: Duration = Duration::from_secs(1);
const BUFFER_BYTES: usize = 1 << 16;

struct Server {
    devices: Arc<Devices>,
    directory: PathBuf,
}

#[tonic::async_trait]
impl Registration for Server {
    async fn register(&self, request: Request<RegisterRequest>) -> Result<Response<Empty>, Status> {
        let RegisterRequest { version, endpoint, resource_name } = request.into_inner();
        if version != VERSION {
            return Err(Status::invalid_argument(format!("version {version:?} is not supported; use {VERSION}")));
        }
        if endpoint.split('/').any(|part| part == "..") {
            return Err(Status::invalid_argument("endpoint must name a socket in the directory of kubelet.sock"));
        }
        let connected =
            self.devices.connect(&resource_name, &self.directory.join(endpoint.trim_start_matches('/'))).await;
        connected.map(|()| Response::new(Empty {})).map_err(|error| Status::failed_precondition(error.to_string()))
    }
}

/// The sockets in a directory, each with an identity that changes when it is created again.
fn sockets(directory: &Path) -> BTreeSet<(PathBuf, u64, i64)> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let socket = |entry: std::fs::DirEntry| {
        let meta = entry.metadata().ok().filter(|meta| meta.file_type().is_socket())?;
        Some((entry.path(), meta.ino(), meta.ctime_nsec()))
    };
    entries.filter_map(socket).collect()
}

/// Removes the sockets of the plugins, which then register again, and listens on `kubelet.sock`.
async fn listen(directory: &Path, socket: &Path) -> io::Result<UnixListener> {
    match UnixStream::connect(socket).await {
        Ok(_) => return Err(io::Error::other("a kubelet or another worker listens there; stop it, or set kubeletDir")),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {}
        // A busy kubelet also rejects a connection.
        Err(error) => return Err(error),
    }
    std::fs::DirBuilder::new().recursive(true).mode(0o750).create(directory)?;
    sockets(directory).iter().try_for_each(|(path, ..)| std::fs::remove_file(path))?;
    UnixListener::bind(socket)
}

fn with_valid_headers(mut client: UnixStream) -> DuplexStream {
    let (inner, outer) = tokio::io::duplex(BUFFER_BYTES);
    tokio::spawn(async move {
        let ((requests, mut to_client), (mut responses, to_server)) = (client.split(), tokio::io::split(outer));
        tokio::select! {
            _ = headers::replace(requests, to_server) => {}
            _ = tokio::io::copy(&mut responses, &mut to_client) => {}
        }
    });
    inner
}

/// What plugins register with.
#[derive(Clone)]
struct Registry {
    devices: Arc<Devices>,
    drivers: Drivers,
    kubelet_dir: PathBuf,
}

async fn accept(registry: &Registry, socket: &Path, info: &PluginInfo) -> Result<(), Error> {
    let endpoint = if info.endpoint.is_empty() { socket } else { Path::new(&info.endpoint) };
    if info.r#type == "CSIPlugin" {
        if !info.supported_versions.iter().any(|version| version.trim_start_matches('v').starts_with("1.")) {
            return Err(Error::Invalid("the driver must support version 1 of CSI".into()));
        }
        return registry.drivers.connect(&info.name, endpoint, socket, &registry.kubelet_dir).await;
    }
    if info.r#type != "DevicePlugin" {
        return Err(Error::Invalid(format!("plugins of the type {:?} are not supported", info.r#type)));
    }
    if !info.supported_versions.iter().any(|version| version == VERSION) {
        return Err(Error::Invalid(format!("the plugin must support version {VERSION}")));
    }
    registry.devices.connect(&info.name, endpoint).await
}

/// Registers the plugin behind a socket. An error means that the plugin did not respond.
async fn greet(registry: &Registry, socket: &Path) -> Result<(), Error> {
    let mut client = RegistrationClient::new(channel(socket));
    let info = call("GetInfo", client.get_info(registration::Empty {})).await?;
    let status = match accept(registry, socket, &info).await {
        Ok(()) => RegistrationStatus { plugin_registered: true, error: String::new() },
        Err(error) => {
            tracing::warn!(%error, plugin = info.name, "rejected a plugin");
            RegistrationStatus { plugin_registered: false, error: error.to_string() }
        }
    };
    call("NotifyRegistrationStatus", client.notify_registration_status(status)).await.map(drop)
}

async fn watch_registry(registry: Registry, directory: PathBuf) {
    let (mut known, mut greetings) = (BTreeSet::new(), JoinSet::new());
    loop {
        while let Some(finished) = greetings.try_join_next() {
            if let Ok(Some(silent)) = finished {
                known.remove(&silent);
            }
        }
        let present = sockets(&directory);
        known.difference(&present).for_each(|(gone, ..)| registry.drivers.withdraw(gone));
        for socket in present.difference(&known).cloned() {
            let registry = registry.clone();
            greetings.spawn(async move { greet(&registry, &socket.0).await.is_err().then_some(socket) });
        }
        known = present;
        tokio::time::sleep(SCAN_EVERY).await;
    }
}

/// Accepts plugins below `kubelet_dir`. It returns only if that is not possible.
pub async fn serve(devices: Arc<Devices>, drivers: Drivers, kubelet_dir: &Path) -> Error {
    let (directory, registry) = (kubelet_dir.join(DEVICE_PLUGINS), kubelet_dir.join(REGISTRY));
    let socket = directory.join("kubelet.sock");
    let failed = |source| Error::Listen { path: socket.display().to_string(), source };
    let listener = match listen(&directory, &socket).await {
        Ok(listener) => listener,
        Err(error) => return failed(error),
    };
    if let Err(error) = std::fs::DirBuilder::new().recursive(true).mode(0o750).create(&registry) {
        return failed(error);
    }
    let connections = UnixListenerStream::new(listener).map(|client| client.map(with_valid_headers));
    let service = RegistrationServer::new(Server { devices: devices.clone(), directory });
    let serving = tonic::transport::Server::builder().add_service(service).serve_with_incoming(connections);
    let ended = tokio::select! {
        result = serving => result.err(),
        () = watch_registry(Registry { devices, drivers, kubelet_dir: kubelet_dir.into() }, registry) => None,
    };
    failed(ended.map_or(io::ErrorKind::BrokenPipe.into(), io::Error::other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_sockets_of_a_busy_kubelet_stay() {
        let directory = tempfile::tempdir().unwrap();
        let (path, socket) = (directory.path().join("kubelet.sock"), tokio::net::UnixSocket::new_stream().unwrap());
        socket.bind(&path).unwrap();
        let kubelet = socket.listen(0).unwrap();
        // This connection fills the backlog.
        let waiting = UnixStream::connect(&path).await.unwrap();
        assert_eq!(listen(directory.path(), &path).await.unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert!(path.exists());
        drop((kubelet, waiting));
        listen(directory.path(), &path).await.unwrap();
    }
}
