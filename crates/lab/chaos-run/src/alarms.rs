//! The run's receiver of notifications. It listens only on this host's address toward a development cluster.

use crate::world::World;
use crate::{Stage, api};
use anyhow::{Context, Result};
use axum::body::Bytes;
use chaos::alarms::{RESOLUTION_MAX_US, is_any_open};
use chaos::application::Event;
use objects::json;
use objects::problem::{CLUSTER_NAMESPACE, Problem};
use parking_lot::Mutex;
use problems::notifications::{PREFIX, keys};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;

const WHAT: &str = "the receiver `chaos`";
const CHECK_EVERY: Duration = Duration::from_millis(200);

#[derive(Default, serde::Deserialize)]
struct Message {
    opened: Vec<Problem>,
    ended: Vec<Problem>,
}

pub(crate) struct Receiver {
    received: Arc<Mutex<Vec<Event>>>,
    _server: JoinSet<()>,
}

fn secret_key() -> Option<protos::objects::Key> {
    api::key("", "secrets", CLUSTER_NAMESPACE, &format!("{PREFIX}chaos"))
}

fn event(problem: Problem, at_us: u64) -> Event {
    let affected = problem.affected.iter().map(|one| &one.object);
    Event::Problem {
        at_us,
        name: problem.id(),
        objects: [&problem.object].into_iter().chain(affected).map(|object| object.name.clone()).collect(),
        is_open: problem.ended.is_none(),
        uid: problem.metadata.uid,
        reason: problem.reason,
    }
}

/// Connecting a UDP socket sends nothing, and selects the address of the route.
async fn listen_toward(master: &str) -> std::io::Result<TcpListener> {
    let socket = UdpSocket::bind(if master.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" }).await?;
    socket.connect(master).await?;
    TcpListener::bind((socket.local_addr()?.ip(), 0)).await
}

impl Receiver {
    /// `None` if the invariants are not judged. A hostile tenant has problems of its own all the time.
    pub(crate) async fn add(world: &Arc<World>, stage: &Stage) -> Result<Option<Receiver>> {
        let is_judged = chaos::scenario::ALARMS.iter().any(|name| world.scenario.judges(name));
        if !is_judged || !stage.target.sees_for_itself() || world.scenario.tenant.is_some() {
            return Ok(None);
        }
        let master = stage.reach.addresses.first().context("the cluster has no master")?;
        let listener = listen_toward(master).await.context("cannot listen for notifications")?;
        let url = format!("http://{}/", listener.local_addr()?);
        let received = Arc::<Mutex<Vec<Event>>>::default();
        let shared = (world.clone(), received.clone());
        let accept = async move |body: Bytes| {
            let (world, received) = shared;
            let Message { opened, ended } = serde_json::from_slice(&body).unwrap_or_default();
            for event in opened.into_iter().chain(ended).map(|problem| event(problem, world.recorder.now_us())) {
                world.recorder.event(&event);
                received.lock().push(event);
            }
        };
        let mut server = JoinSet::new();
        server.spawn(async { drop(axum::serve(listener, axum::Router::new().fallback(accept)).await) });
        let name = format!("{PREFIX}chaos");
        let remedy = format!("{} delete secret {name} -n {CLUSTER_NAMESPACE}", world.kubectl);
        world.recorder.stands(WHAT.into(), vec![remedy]).map_err(anyhow::Error::msg)?;
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": {keys::URL: url}});
        // A run that was killed has left its receiver.
        api::delete(world, secret_key(), None).await.map_err(api::failed(&format!("replace {WHAT}")))?;
        api::create(world, secret_key(), "", &secret).await.map_err(api::failed(&format!("create {WHAT}")))?;
        Ok(Some(Receiver { received, _server: server }))
    }

    /// Waits for the open problems to end, for as long as they may take. Returns when it has stopped listening.
    pub(crate) async fn remove(self, world: &World, begun_us: u64, stop: watch::Receiver<bool>) -> u64 {
        let end_us = world.recorder.now_us() + RESOLUTION_MAX_US + 2_000_000;
        while is_any_open(begun_us, &self.received.lock()) && world.recorder.now_us() < end_us && !*stop.borrow() {
            tokio::time::sleep(CHECK_EVERY).await;
        }
        let listened_us = world.recorder.now_us();
        // Of a cluster that has not recovered, the verdict matters more than this Secret.
        match api::delete(world, secret_key(), None).await {
            Ok(()) => world.recorder.is_gone(WHAT),
            Err(status) => eprintln!("warning: cannot delete {WHAT}: {}", status.message()),
        }
        listened_us
    }
}
