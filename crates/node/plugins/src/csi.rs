//! The drivers that mount volumes on this node.

use crate::api::csi::capabilities::Type;
use crate::api::csi::node_client::NodeClient;
use crate::api::csi::{
    Empty, ExpandRequest, Info, PublishRequest, StageRequest, StatsRequest, StatsResponse, UnpublishRequest,
    UnstageRequest,
};
use crate::{Error, KUBELET_DIR, call, channel};
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// The kubelet's limit for each call about a volume.
const VOLUME_CALL_MAX: Duration = Duration::from_secs(120);

/// The Node service of CSI. Every call is idempotent.
#[tonic::async_trait]
pub trait Node: Send + Sync {
    async fn stage(&self, request: StageRequest) -> Result<(), Status>;
    async fn unstage(&self, request: UnstageRequest) -> Result<(), Status>;
    async fn publish(&self, request: PublishRequest) -> Result<(), Status>;
    async fn unpublish(&self, request: UnpublishRequest) -> Result<(), Status>;
    async fn expand(&self, request: ExpandRequest) -> Result<(), Status>;
    async fn stats(&self, request: StatsRequest) -> Result<StatsResponse, Status>;
}

pub struct Driver {
    pub node: Box<dyn Node>,
    pub capabilities: Vec<Type>,
    /// `None` for a built-in driver.
    pub info: Option<Info>,
    /// The kubelet's directory as the driver sees it, if that is not the worker's.
    pub sees_root_at: Option<PathBuf>,
    /// The socket through which it has registered.
    pub registration: Option<PathBuf>,
}

impl Driver {
    pub fn has(&self, capability: Type) -> bool {
        self.capabilities.contains(&capability)
    }
}

/// By name.
#[derive(Clone, Default)]
pub struct Drivers(pub watch::Sender<BTreeMap<String, Arc<Driver>>>);

impl fmt::Debug for Drivers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.borrow().keys()).finish()
    }
}

impl Drivers {
    pub fn get(&self, name: &str) -> Option<Arc<Driver>> {
        self.0.borrow().get(name).cloned()
    }

    pub fn add(&self, name: &str, driver: Driver) {
        self.0.send_modify(|drivers| drop(drivers.insert(name.into(), Arc::new(driver))));
    }

    /// Removes the driver that has registered through this socket.
    pub(crate) fn withdraw(&self, registration: &Path) {
        self.0.send_modify(|drivers| drivers.retain(|_, driver| driver.registration.as_deref() != Some(registration)));
    }

    /// A driver whose manifest has the default paths sees `kubelet_dir` there, because its `hostPath` volumes lead to it.
    pub(crate) async fn connect(
        &self,
        name: &str,
        endpoint: &Path,
        registration: &Path,
        kubelet_dir: &Path,
    ) -> Result<(), Error> {
        let is_name = name.len() <= 63
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.chars().all(|one| one.is_ascii_alphanumeric() || "-_.".contains(one));
        if !is_name || self.get(name).is_some_and(|known| known.info.is_none()) {
            return Err(Error::Invalid(format!("{name:?} cannot be the name of a CSI driver")));
        }
        let below = if endpoint.starts_with(kubelet_dir) { None } else { endpoint.strip_prefix(KUBELET_DIR).ok() };
        let mut client =
            NodeClient::new(channel(&below.map_or_else(|| endpoint.into(), |below| kubelet_dir.join(below))));
        let info = call("NodeGetInfo", client.node_get_info(Empty {})).await?;
        let listed = call("NodeGetCapabilities", client.node_get_capabilities(Empty {})).await?;
        if info.node_id.is_empty() {
            return Err(Error::Invalid("NodeGetInfo returned no node_id".into()));
        }
        let driver = Driver {
            node: Box::new(Remote(client)),
            capabilities: listed.capabilities.iter().filter_map(|one| Some(one.rpc?.r#type())).collect(),
            info: Some(info),
            sees_root_at: below.map(|_| KUBELET_DIR.into()),
            registration: Some(registration.into()),
        };
        self.add(name, driver);
        Ok(())
    }
}

struct Remote(NodeClient<Channel>);

fn timed<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(VOLUME_CALL_MAX);
    request
}

async fn in_time<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    let late = |_| Status::deadline_exceeded(format!("no response within {} s", VOLUME_CALL_MAX.as_secs()));
    tokio::time::timeout(VOLUME_CALL_MAX, call).await.map_err(late)?.map(Response::into_inner)
}

#[tonic::async_trait]
impl Node for Remote {
    async fn stage(&self, request: StageRequest) -> Result<(), Status> {
        in_time(self.0.clone().node_stage_volume(timed(request))).await.map(drop)
    }

    async fn unstage(&self, request: UnstageRequest) -> Result<(), Status> {
        in_time(self.0.clone().node_unstage_volume(timed(request))).await.map(drop)
    }

    async fn publish(&self, request: PublishRequest) -> Result<(), Status> {
        in_time(self.0.clone().node_publish_volume(timed(request))).await.map(drop)
    }

    async fn unpublish(&self, request: UnpublishRequest) -> Result<(), Status> {
        in_time(self.0.clone().node_unpublish_volume(timed(request))).await.map(drop)
    }

    async fn expand(&self, request: ExpandRequest) -> Result<(), Status> {
        in_time(self.0.clone().node_expand_volume(timed(request))).await.map(drop)
    }

    async fn stats(&self, request: StatsRequest) -> Result<StatsResponse, Status> {
        in_time(self.0.clone().node_get_volume_stats(timed(request))).await
    }
}
