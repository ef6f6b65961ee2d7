//! A CSI driver that binds directories, records its calls, and fails or hangs on request.

use nix::mount::{MsFlags, mount, umount};
use plugins::api::csi::capabilities::{Capability, Rpc, Type};
use plugins::api::csi::node_server::{Node, NodeServer};
use plugins::api::csi::stats_response::{Unit, Usage};
use plugins::api::csi::*;
use plugins::api::registration::{self, PluginInfo, RegistrationStatus, registration_server};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::runtime::Runtime;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};

pub(super) const NAME: &str = "test.csi";
/// Calls about this volume never return.
pub(super) const HUNG: &str = "hung";

type Reply<T = Empty> = Result<Response<T>, Status>;

#[derive(Clone)]
pub(super) struct Driver {
    pub(super) node: String,
    /// Has a directory for each volume.
    pub(super) data: PathBuf,
    /// `NODE METHOD REQUEST`.
    pub(super) calls: Arc<Mutex<Vec<String>>>,
    /// The methods that fail.
    pub(super) broken: Arc<Mutex<BTreeSet<&'static str>>>,
}

impl Driver {
    /// It runs until the result is dropped.
    pub(super) fn serve(&self, kubelet_dir: &Path) -> Runtime {
        let socket = kubelet_dir.join("plugins_registry/test.sock");
        drop(std::fs::remove_file(&socket));
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(async { tokio::net::UnixListener::bind(socket).unwrap() });
        let server = tonic::transport::Server::builder()
            .add_service(NodeServer::new(self.clone()))
            .add_service(registration_server::RegistrationServer::new(self.clone()));
        runtime.spawn(server.serve_with_incoming(UnixListenerStream::new(listener)));
        runtime
    }

    async fn receive(&self, method: &'static str, handle: &str, request: String) -> Reply {
        self.calls.lock().unwrap().push(format!("{} {method} {request}", self.node));
        if handle == HUNG {
            std::future::pending::<()>().await;
        }
        if self.broken.lock().unwrap().contains(method) {
            return Err(Status::internal(format!("injected {method} error")));
        }
        Ok(Response::new(Empty {}))
    }
}

#[tonic::async_trait]
impl Node for Driver {
    async fn node_stage_volume(&self, request: Request<StageRequest>) -> Reply {
        self.receive("stage", &request.get_ref().volume_id, format!("{:?}", request.get_ref())).await
    }

    async fn node_unstage_volume(&self, request: Request<UnstageRequest>) -> Reply {
        self.receive("unstage", "", format!("{:?}", request.get_ref())).await
    }

    async fn node_publish_volume(&self, request: Request<PublishRequest>) -> Reply {
        let PublishRequest { volume_id, target_path, .. } = request.get_ref();
        let reply = self.receive("publish", volume_id, format!("{:?}", request.get_ref())).await?;
        if !std::fs::read_to_string("/proc/self/mounts")?.contains(target_path.as_str()) {
            let source = self.data.join(volume_id);
            std::fs::create_dir_all(&source).and_then(|()| std::fs::create_dir_all(target_path))?;
            mount(Some(&source), target_path.as_str(), None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
        }
        Ok(reply)
    }

    async fn node_unpublish_volume(&self, request: Request<UnpublishRequest>) -> Reply {
        let reply = self.receive("unpublish", "", format!("{:?}", request.get_ref())).await?;
        #[expect(clippy::disallowed_methods, reason = "this driver stands for somebody else's program")]
        umount(request.get_ref().target_path.as_str()).ok();
        Ok(reply)
    }

    async fn node_get_volume_stats(&self, _: Request<StatsRequest>) -> Reply<StatsResponse> {
        Ok(Response::new(StatsResponse {
            usage: vec![Usage { available: 1, total: 4_321, used: 2, unit: Unit::Bytes.into() }],
        }))
    }

    async fn node_expand_volume(&self, request: Request<ExpandRequest>) -> Reply {
        self.receive("expand", "", format!("{:?}", request.get_ref())).await
    }

    async fn node_get_capabilities(&self, _: Request<Empty>) -> Reply<Capabilities> {
        let listed = [Type::StageUnstageVolume, Type::ExpandVolume, Type::GetVolumeStats];
        Ok(Response::new(Capabilities {
            capabilities: listed.map(|ty| Capability { rpc: Some(Rpc { r#type: ty.into() }) }).into(),
        }))
    }

    async fn node_get_info(&self, _: Request<Empty>) -> Reply<Info> {
        let topology = info::Topology { segments: [("test.csi/zone".into(), "z".into())].into() };
        Ok(Response::new(Info {
            node_id: format!("id-{}", self.node),
            max_volumes_per_node: 5,
            accessible_topology: Some(topology),
        }))
    }
}

#[tonic::async_trait]
impl registration_server::Registration for Driver {
    async fn get_info(&self, _: Request<registration::Empty>) -> Reply<PluginInfo> {
        let (name, supported_versions) = (NAME.into(), vec!["1.0.0".into()]);
        Ok(Response::new(PluginInfo { r#type: "CSIPlugin".into(), name, endpoint: String::new(), supported_versions }))
    }

    async fn notify_registration_status(&self, status: Request<RegistrationStatus>) -> Reply<registration::Empty> {
        self.calls.lock().unwrap().push(format!("{} registered {:?}", self.node, status.get_ref()));
        Ok(Response::new(registration::Empty {}))
    }
}
