//! Decides whether a new worker process may take over a node: a restart may, and a clone may not.
//!
//! A clone has everything that is on the disk, so only the liveness of the first process distinguishes them.

use crate::{Hub, intake};
use front::Front;
use objects::kinds::node::Summary;
use objects::{Key, json, registry};
use protos::dispatch as pb;
use protos::dispatch::to_worker;
pub use protos::relay::probe_response::Holder;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

/// Also the interval of heartbeats.
const PROBE_MAX: Duration = Duration::from_secs(1);

/// The probes of one session.
#[derive(Clone, Default)]
pub(crate) struct Probes {
    pub(crate) boot_id: String,
    /// The highest ID that the worker has returned.
    pub(crate) returned: watch::Sender<u64>,
}

impl Hub {
    /// Probes the session that this master holds for a node, unless it is of the process `boot_id`.
    pub async fn probe_here(&self, node: &str, boot_id: &str) -> Holder {
        let session = self.sessions.lock().get(node).filter(|session| session.probes.boot_id != boot_id).cloned();
        let Some((down, mut returned)) = session.map(|session| (session.down, session.probes.returned.subscribe()))
        else {
            return Holder::Gone;
        };
        let (id, started) = (self.next_number(), Instant::now());
        let probe = pb::ToWorker { message: Some(to_worker::Message::Probe(pb::Probe { id })) };
        // The channel of the responses closes with the session.
        let round_trip =
            async { down.send(Ok(probe)).await.is_ok() && returned.wait_for(|last| *last >= id).await.is_ok() };
        match tokio::time::timeout(PROBE_MAX, round_trip).await {
            Ok(true) => Holder::Alive,
            // A heartbeat may have been sent before the worker ended, so it proves nothing.
            Err(_) if self.liveness.is_heard_here_since(node, started - PROBE_MAX / 4) => Holder::Unsure,
            Ok(false) | Err(_) => Holder::Gone,
        }
    }

    async fn probe(&self, node: &str, boot_id: &str) -> Holder {
        let peers = self.peers.lock().clone();
        let elsewhere = async {
            match peers {
                Some(peers) => peers.probe(node, boot_id).await,
                None => Holder::Gone,
            }
        };
        let (here, elsewhere) = tokio::join!(self.probe_here(node, boot_id), elsewhere);
        here.max(elsewhere)
    }
}

/// Returns once the process that sent `hello` may be the node's worker. The worker stops its pods after
/// `ALREADY_EXISTS`, and after no other error. `view` must come from a linearizable read.
pub(crate) async fn admit(
    front: &Front,
    hub: &Hub,
    view: &state::View,
    node: &str,
    hello: &pb::Hello,
) -> Result<(), Status> {
    let holder = view.get(&Key::new(registry::NODE, "", node)).map(|record| Summary::of(record).boot_id.clone());
    if holder.is_none_or(|holder| holder == hello.boot_id) {
        return Ok(());
    }
    match hub.probe(node, &hello.boot_id).await {
        Holder::Gone => Ok(()),
        Holder::Unsure => Err(Status::unavailable(format!("another worker still has a session as node {node}"))),
        Holder::Alive => {
            let message = format!("another host is running as node {node}");
            tracing::warn!(%node, links = ?hello.links, "rejected a second worker with the name of a running one");
            report(front, node).await;
            Err(Status::already_exists(message))
        }
    }
}

async fn report(front: &Front, node: &str) {
    let now = front.now();
    let event = json!({
        "metadata": {"name": format!("{node:.200}.{:012x}", now.0), "namespace": "default"},
        "involvedObject": {"apiVersion": "v1", "kind": "Node", "name": node, "uid": node},
        "type": "Warning", "reason": "DuplicateWorker", "count": 1, "source": {"component": "balsa-master"},
        "message": "A second host, such as a clone, asked to run as this node, and was rejected",
        "firstTimestamp": now.rfc3339(), "lastTimestamp": now.rfc3339(),
    });
    if let Err(status) = intake::event(front, node, &pb::Event { event: event.to_string().into() }).await {
        tracing::debug!(%status, "failed to store an event");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DispatchService;
    use front::workers::NoWorkers;
    use protos::dispatch::from_worker::Message;
    use std::sync::Arc;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;
    use tonic::Code;

    /// What the first worker does after its hello.
    #[derive(Clone, Copy, PartialEq)]
    enum First {
        Responds,
        OnlyBeats,
        IsSilent,
        Exits,
    }

    /// The error that a second hello gets, and the time that the decision takes.
    async fn second(first: First, boot_id: &str) -> (Option<Code>, Duration) {
        let front =
            Front::new(store::MemoryProposer::store(), Arc::new(NoWorkers), Arc::new(|| objects::Timestamp(0)), 1);
        let service = DispatchService::new(front, Hub::new(Arc::default()), 1);
        let from = |message| Ok(pb::FromWorker { message: Some(message) });
        let open = async |boot_id: &str| {
            let (node, capability) = (json!({"metadata": {"name": "w"}}), objects::kinds::node::CAPABILITY_DETACHED);
            let (boot_id, node, capabilities) = (boot_id.into(), node.to_string().into(), vec![capability.into()]);
            let (up, incoming) = mpsc::channel(8);
            up.send(from(Message::Hello(pb::Hello { boot_id, node, capabilities, ..Default::default() })))
                .await
                .unwrap();
            service.open("w".into(), ReceiverStream::new(incoming)).await.map(|down| (up, down))
        };
        let (up, mut down) = open("first").await.unwrap();
        tokio::spawn(async move {
            let mut beats = tokio::time::interval(PROBE_MAX);
            if first == First::Exits {
                return;
            }
            loop {
                let message = tokio::select! {
                    Some(Ok(pb::ToWorker { message: Some(to_worker::Message::Probe(probe)) })) = down.recv(),
                        if first == First::Responds => Message::ProbeResponse(probe),
                    _ = beats.tick() => Message::Heartbeat(pb::Heartbeat::default()),
                };
                if first != First::IsSilent && up.send(from(message)).await.is_err() {
                    return;
                }
            }
        });
        tokio::time::sleep(PROBE_MAX * 5 / 2).await;
        let started = Instant::now();
        (open(boot_id).await.err().map(|status| status.code()), started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_live_worker_keeps_another_process_out() {
        assert_eq!(second(First::Responds, "clone").await, (Some(Code::AlreadyExists), Duration::ZERO));
        assert_eq!(second(First::Responds, "first").await, (None, Duration::ZERO), "it reconnects");
        assert_eq!(second(First::Exits, "restart").await, (None, Duration::ZERO));
        assert_eq!(second(First::IsSilent, "reboot").await, (None, PROBE_MAX));
        assert_eq!(second(First::OnlyBeats, "clone").await, (Some(Code::Unavailable), PROBE_MAX));
    }
}
