//! What runs on a master next to consensus. The binary and the simulator share this wiring, so it must not link
//! RocksDB.

use crate::FactSource;
pub use crate::{Meter, Options as ManagerOptions};
use controllers::Facts;
use dispatch::{Hub, Liveness};
use front::Front;
use futures::FutureExt;
use futures::future::BoxFuture;
use objects::{Served, Value, json, network, registry};
use raft_node::Node;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// How often each master sends its own and its workers' heartbeats to the leader.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub struct ControlPlane {
    pub node: Node,
    pub front: Front,
    pub hub: Arc<Hub>,
    /// The cluster's CA certificate, PEM.
    pub ca: String,
    /// This master's endpoint of the Service `default/kubernetes`.
    pub api_address: Option<SocketAddr>,
    /// Where other sites reach this master, as `HOST:PORT`.
    pub public_address: Option<String>,
    pub autoscalers: controllers::autoscaler::Memories,
    /// From `silence_of`.
    pub silence: controllers::Silence,
    pub manager: crate::Options,
}

pub fn silence_of(hub: &Hub) -> controllers::Silence {
    let liveness = hub.liveness.clone();
    controllers::Silence::new(move |node| liveness.silent_ms(node))
}

type Task = BoxFuture<'static, ()>;

/// The loops that must run as long as the master does.
pub struct Tasks {
    /// The controllers and the scheduler.
    pub control: [Task; 2],
    /// Wakes the worker sessions that a change concerns.
    pub routing: Task,
    /// They must not share a thread with slow work.
    pub heartbeats: [Task; 2],
}

impl ControlPlane {
    /// The caller decides where each task runs.
    pub fn tasks_by_role(self) -> Tasks {
        let ControlPlane { node, front, hub, manager: options, .. } = self.clone();
        let own_keys = self.own_keys();
        let (liveness, meter) = (hub.liveness.clone(), options.meter);
        Tasks {
            control: [
                crate::run(front.clone(), Arc::new(self), options).boxed(),
                crate::schedule(front.clone(), meter).boxed(),
            ],
            routing: hub.route_changes(front.store).boxed(),
            heartbeats: [
                send_heartbeats(node.clone(), liveness.clone(), own_keys).boxed(),
                futures::future::join(receive_heartbeats(node, liveness.clone()), pulse(liveness)).map(drop).boxed(),
            ],
        }
    }

    /// What this master reports about itself with its heartbeats.
    fn own_keys(&self) -> Vec<String> {
        let Some(own) = self.api_address else { return Vec::new() };
        let public = self.public_address.iter().map(|public| Liveness::public_key(own, public));
        public.chain([Liveness::master_key(own)]).collect()
    }

    /// All tasks, for a caller with one thread.
    pub fn tasks(self) -> [Task; 5] {
        let Tasks { control: [controllers, scheduler], routing, heartbeats: [send, receive] } = self.tasks_by_role();
        [controllers, scheduler, routing, send, receive]
    }
}

impl FactSource for ControlPlane {
    fn facts(&self) -> Facts {
        let liveness = &self.hub.liveness;
        let (id, elapsed_ms) = liveness.window();
        let masters = liveness.masters(self.api_address);
        let public_of = |master: &SocketAddr| {
            if Some(*master) == self.api_address {
                self.public_address.clone()
            } else {
                liveness.public_address(*master)
            }
        };
        Facts {
            silence: self.silence.clone(),
            ca: self.ca.clone(),
            public_addresses: masters.iter().flatten().filter_map(public_of).collect(),
            masters,
            tenure: controllers::Tenure { id, elapsed_ms },
            usage: self.hub.usage.history.clone(),
            autoscalers: self.autoscalers.clone(),
        }
    }

    fn took_office(&self) {
        self.hub.liveness.start_window();
        self.autoscalers.lock().clear();
        self.hub.liveness.name_window(self.front.rng().next_u64());
    }
}

async fn send_heartbeats(node: Node, liveness: Arc<Liveness>, own_keys: Vec<String>) {
    let mut ticks = tokio::time::interval(HEARTBEAT_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        liveness.forget_old();
        let mut heartbeats = liveness.own_silent_ms();
        if node.status().members.iter().any(|member| member.id == node.id()) {
            heartbeats.extend(own_keys.iter().map(|key| (key.clone(), 0)));
        }
        if let Err(error) = node.send_beats(heartbeats).await {
            tracing::debug!(%error, "the leader did not accept the heartbeats; the next batch supersedes them");
        }
    }
}

/// Runs beside the task that receives heartbeats, and waits for nothing else.
async fn pulse(liveness: Arc<Liveness>) {
    loop {
        liveness.pulse();
        tokio::time::sleep(dispatch::PULSE_EVERY).await;
    }
}

async fn receive_heartbeats(node: Node, liveness: Arc<Liveness>) {
    loop {
        let mut beats = node.beats().await;
        let members = Vec::from_iter(node.status().members.into_iter().map(|one| one.member.api_addr));
        beats.retain(|key, _| Liveness::master_of(key).is_none_or(|address| may_be_member(address, &members)));
        liveness.reported(beats);
    }
}

/// A removed master still sends heartbeats, but rejects requests. A member with a host name can have any address.
fn may_be_member(address: SocketAddr, members: &[String]) -> bool {
    members.iter().any(|member| member.parse::<SocketAddr>().ok().is_none_or(|own| own == address))
}

/// The request that stores the network settings of a new cluster.
pub fn network_request(data: Value) -> api::Request {
    let served = Served::stored(registry::must(registry::CONFIG_MAP));
    let mut request = api::Request::new(authz::Identity::system(), api::Verb::Create, served);
    request.namespace = network::NAMESPACE.into();
    request.body.value = json!({"metadata": {"name": network::NAME}, "data": data});
    request
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_removed_master_is_no_endpoint() {
        let among = |member: &str| super::may_be_member("192.0.2.1:6443".parse().unwrap(), &[member.into()]);
        assert_eq!(["192.0.2.1:6443", "192.0.2.2:6443", "master-2:6443"].map(among), [true, false, true]);
    }
}
