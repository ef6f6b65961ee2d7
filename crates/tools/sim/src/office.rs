//! What runs on a master beside consensus, wired as `balsa::master` wires it: the front, the worker
//! sessions and the manager.

use crate::cluster::Cluster;
use crate::desk::Desk;
use crate::network::Host;
use dispatch::{DispatchService, Holder, Hub};
use front::Front;
use front::workers::NoWorkers;
use manager::control_plane::{self, ControlPlane, ManagerOptions, Meter};
use objects::{Key, Timestamp, json, network, registry};
use raft_node::Node;
use std::sync::Arc;
use tokio::runtime::Handle;

/// The cluster was not restored from a backup.
const EPOCH: u64 = 1;

#[derive(Clone)]
pub(crate) struct Office {
    pub(crate) front: Front,
    pub(crate) dispatch: Arc<DispatchService>,
    hub: Arc<Hub>,
}

/// Carries the probes of workers. The simulator has no streams and no barriers.
struct OtherMasters {
    cluster: std::sync::Weak<Cluster>,
    master: usize,
}

#[async_trait::async_trait]
impl dispatch::Peers for OtherMasters {
    async fn relay(
        &self,
        _: &api::WorkerCall,
        _: protos::dispatch::OpenStream,
    ) -> Option<Result<front::workers::WorkerStream, objects::Status>> {
        None
    }

    async fn responds(&self, node: &str, within: std::time::Duration) -> bool {
        tokio::time::timeout(within, self.probe(node, "")).await == Ok(Holder::Alive)
    }

    async fn settled(&self, _: objects::Revision) -> Vec<String> {
        Vec::new()
    }

    async fn probe(&self, node: &str, boot_id: &str) -> Holder {
        let Some(cluster) = self.cluster.upgrade() else { return Holder::Gone };
        let reached = cluster
            .network
            .up()
            .into_iter()
            .filter(|(i, _)| *i != self.master && !cluster.network.is_cut(self.master, *i));
        let hubs: Vec<Arc<Hub>> = reached.filter_map(|(_, host)| Some(host.office?.hub)).collect();
        let holders = futures::future::join_all(hubs.iter().map(|hub| hub.probe_here(node, boot_id))).await;
        holders.into_iter().max().unwrap_or(Holder::Gone)
    }
}

impl Office {
    pub(crate) fn open(
        cluster: &Arc<Cluster>,
        master: usize,
        node: &Node,
        clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    ) -> Office {
        let store = node.store();
        let desk = Desk { cluster: Arc::downgrade(cluster), master, store: store.clone(), twin: cluster.twin };
        let store = store.through(Arc::new(desk));
        let front = Front::new(store, Arc::new(NoWorkers), clock, cluster.fork_rng().next_u64());
        let hub = Hub::new(Arc::default());
        hub.set_peers(Arc::new(OtherMasters { cluster: Arc::downgrade(cluster), master }));
        let dispatch = Arc::new(DispatchService::new(front.clone(), hub.clone(), EPOCH));
        Office { front, dispatch, hub }
    }

    /// Runs the manager, and tells the leader of the workers' beats, until the boot ends.
    pub(crate) async fn keep(self, host: Host) {
        let (node, front) = (host.node.clone(), self.front.clone());
        let tasks = ControlPlane {
            autoscalers: Default::default(),
            node,
            front,
            silence: control_plane::silence_of(&self.hub),
            manager: ManagerOptions { meter: Meter::Modelled(crate::neighbours::cost_of), reserved: Handle::current() },
            hub: self.hub,
            ca: "CA".into(),
            api_address: None,
            public_address: None,
        }
        .tasks();
        tokio::select! {
            biased;
            () = host.ended() => {}
            _ = futures::future::select_all(tasks) => {}
            () = found(&self.front) => {}
        }
    }
}

/// Writes down what the pods' network is, as `balsa init` does, once there is a place for it.
async fn found(front: &Front) {
    let key = Key::new(registry::CONFIG_MAP, dispatch::addresses::NAMESPACE, dispatch::addresses::NAME);
    let home = Key::new(registry::NAMESPACE, "", dispatch::addresses::NAMESPACE);
    let mut changes = front.store.revisions();
    loop {
        let view = front.store.view();
        if view.get(&key).is_some() {
            return std::future::pending().await;
        }
        if view.get(&home).is_some() {
            // Small ranges, so that concurrent Services often draw the same value.
            let request = control_plane::network_request(json!({
                           network::POD_CIDRS: "10.244.0.0/16", network::SERVICE_CIDRS: "10.96.0.0/28", network::NODE_PORT_RANGE: "30000-30005",
            network::LOAD_BALANCER_POOL: "192.0.2.1-192.0.2.2",
                       }));
            // Another master may be faster, and a failure is tried again at the next change.
            drop(front.call(&request).await);
        }
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
