//! The worker's side of the kubelet's plugin protocols: registration, CSI drivers and device plugins.
//!
//! Rules: kubernetes.io/docs/concepts/extend-kubernetes/compute-storage-net/device-plugins.

pub mod csi;
mod devices;
mod headers;
mod registration;

pub use devices::{Devices, Grant, Inventory, Notice, Wish};
pub use registration::serve;

use std::path::Path;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};

/// Generated from `proto/`. The server side of a plugin is for tests.
pub mod api {
    #![allow(clippy::all, missing_docs)]
    pub mod csi {
        tonic::include_proto!("csi.v1");
    }
    pub mod devices {
        tonic::include_proto!("v1beta1");
    }
    pub mod registration {
        tonic::include_proto!("pluginregistration");
    }
}

/// Where the manifests of plugins expect the kubelet.
pub const KUBELET_DIR: &str = "/var/lib/kubelet";
/// The directories, below the kubelet's, in which drivers stage and publish volumes.
pub const STAGES: &str = "plugins";
pub const PODS: &str = "pods";
/// The directory, below the kubelet's, of `kubelet.sock` and of the sockets of device plugins.
pub const DEVICE_PLUGINS: &str = "device-plugins";
/// The directory, below the kubelet's, in which a plugin of any type can put a socket.
pub const REGISTRY: &str = "plugins_registry";

/// The kubelet's limit for `PreStartContainer`, which is the slowest call.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the device plugin for {0} is not running")]
    Absent(String),
    #[error("{wanted} of {resource} requested, but only {available} healthy devices are free")]
    Insufficient { resource: String, wanted: usize, available: usize },
    #[error("the plugin failed in {method}: {why}")]
    Call { method: &'static str, why: String },
    #[error("{0}")]
    Invalid(String),
    #[error("cannot listen on {path}: {source}")]
    Listen { path: String, source: std::io::Error },
}

/// A channel to a Unix socket, which connects on first use.
pub fn channel(socket: &Path) -> Channel {
    let socket = socket.to_path_buf();
    let connector = tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { tokio::net::UnixStream::connect(socket).await.map(hyper_util::rt::TokioIo::new) }
    });
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(connector)
}

async fn call<T>(
    method: &'static str,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, Error> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(Error::Call { method, why: status.message().into() }),
        Err(_) => Err(Error::Call { method, why: format!("no response within {} s", CALL_TIMEOUT.as_secs()) }),
    }
}
