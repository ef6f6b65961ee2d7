//! The peer of the benchmarks: three etcd members, an API server, and one further component.

use crate::api::Api;
use crate::process::Server;
use crate::wire::Access;
use anyhow::Result;
use objects::{Value, ValueExt};
use reference::control_plane::ControlPlane;
pub(crate) use reference::control_plane::Programs;
use std::path::Path;

/// Objects that a controller works on at once; the default is 5.
const SYNCS: &str = "50";

pub(crate) struct Kubernetes {
    pub(crate) api: Api,
    pub(crate) version: String,
    pub(crate) plane: ControlPlane,
}

impl Kubernetes {
    /// `component` is `kube-controller-manager`, `kube-scheduler`, or empty for none. Without programs, there is no peer.
    pub(crate) async fn start(programs: &Programs, component: &str, dir: &Path) -> Result<Option<Kubernetes>> {
        if programs.kubernetes.is_none() {
            return Ok(None);
        }
        let flags = [("disable-admission-plugins", "ServiceAccount,TaintNodesByCondition")];
        let mut plane = ControlPlane::start(programs, dir, 3, &flags).await?;
        if component == "kube-controller-manager" {
            plane.add(component, &[("concurrent-deployment-syncs", SYNCS), ("concurrent-replicaset-syncs", SYNCS)])?;
        } else if !component.is_empty() {
            plane.add(component, &[])?;
        }
        let ca = plane.etcd.authority.credential.certificate.clone();
        let access = Access { ca, credential: plane.etcd.credential.clone() };
        let api = Api::connect(&access, &format!("127.0.0.1:{}", plane.port)).await?;
        let version = serde_json::from_slice::<Value>(&api.get("/version").await?)?.text("gitVersion").into();
        Ok(Some(Kubernetes { api, version, plane }))
    }

    /// The components, and the etcd members.
    pub(crate) fn pids(&self) -> [Vec<u32>; 2] {
        [&self.plane.servers, &self.plane.etcd.servers].map(|servers| servers.iter().map(Server::pid).collect())
    }

    /// Fails if a component has exited.
    pub(crate) fn check(&mut self) -> Result<()> {
        self.plane.check()
    }
}
