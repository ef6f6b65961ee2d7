//! Confirms a worker's suspicion of a neighbour that announces a pool address.
//!
//! Moving an address breaks its connections, so the neighbour's own session must be silent too. The result is an annotation
//! of its Node, on which the load balancer controller acts. It evicts nothing, and the node's next report removes it.

use crate::{Holder, Hub, intake};
use front::Front;
use futures::future::join_all;
use netplan::suspicion::SUSPECTED_BY;
use objects::kinds::node::Summary;
use objects::views::Node;
use objects::{Key, Record, registry};
use protos::dispatch as pb;
use std::sync::Arc;
use std::time::Duration;

/// A worker stands by for at most this many nodes.
const NODES_MAX: usize = 4;
const PROBE_MAX: Duration = Duration::from_millis(200);

impl Hub {
    async fn responds(&self, node: &str) -> bool {
        let peers = self.peers.lock().clone();
        let here = async { tokio::time::timeout(PROBE_MAX, self.probe_here(node, "")).await == Ok(Holder::Alive) };
        let elsewhere = async {
            match peers {
                Some(peers) => peers.responds(node, PROBE_MAX).await,
                None => false,
            }
        };
        let (here, elsewhere) = tokio::join!(here, elsewhere);
        here || elsewhere
    }
}

/// The session of a node that is not yet known to be silent.
fn trusted_session(node: &Record) -> Option<String> {
    if Summary::of(node).ready != "True" || node.annotation(SUSPECTED_BY).is_some() {
        return None;
    }
    node.annotation(intake::SESSION).map(String::from)
}

async fn confirm_one(front: &Front, hub: &Hub, reporter: &str, name: &str) {
    let key = Key::new(registry::NODE, "", name);
    let Some(session) = front.store.view().get(&key).and_then(|node| trusted_session(node)) else { return };
    if hub.responds(name).await {
        return;
    }
    tracing::info!(node = %name, %reporter, "a node responds neither to its neighbour nor on its session");
    let marked = intake::update(front, &key, |_, record| {
        // The worker may have opened another session meanwhile.
        if trusted_session(record).as_ref() != Some(&session) {
            return Ok(None);
        }
        let mut node = record.value();
        Node::edit(&mut node).metadata().annotations().insert(SUSPECTED_BY, reporter);
        Ok(api::change(record, node))
    });
    if let Err(error) = marked.await {
        tracing::debug!(node = %name, %error, "failed to store a suspicion; the worker will repeat it");
    }
}

/// Takes at least `PROBE_MAX`, which bounds the probes that one worker can cause.
pub(crate) async fn confirm(front: Front, hub: Arc<Hub>, reporter: String, report: pb::Suspicion) {
    let names = report.nodes.iter().take(NODES_MAX).filter(|name| **name != reporter);
    let checks = join_all(names.map(|name| confirm_one(&front, &hub, &reporter, name)));
    tokio::join!(checks, tokio::time::sleep(PROBE_MAX));
}

/// A report from a node shows that it is alive.
pub(crate) fn clear(node: &mut objects::Value) {
    drop(Node::edit(node).metadata().annotations().remove_key(SUSPECTED_BY));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DispatchService;
    use front::workers::NoWorkers;
    use objects::json;
    use pb::from_worker::Message;
    use tokio::sync::mpsc;
    use tokio::time::sleep;
    use tokio_stream::wrappers::ReceiverStream;

    type Up = mpsc::Sender<Result<pb::FromWorker, tonic::Status>>;

    async fn send(up: &Up, message: Message) {
        up.send(Ok(pb::FromWorker { message: Some(message) })).await.unwrap();
    }

    fn ready() -> objects::Value {
        json!({"conditions": [{"type": "Ready", "status": "True"}]})
    }

    async fn worker(service: &DispatchService, name: &str, returns_probes: bool) -> Up {
        let node = json!({"metadata": {"name": name}, "status": ready()}).to_string().into();
        let (capabilities, (up, incoming)) = (vec![objects::kinds::node::CAPABILITY_DETACHED.into()], mpsc::channel(8));
        send(&up, Message::Hello(pb::Hello { boot_id: "b".into(), node, capabilities, ..Default::default() })).await;
        let (mut down, replies) = (service.open(name.into(), ReceiverStream::new(incoming)).await.unwrap(), up.clone());
        tokio::spawn(async move {
            while let Some(Ok(message)) = down.recv().await {
                if let (Some(pb::to_worker::Message::Probe(probe)), true) = (message.message, returns_probes) {
                    send(&replies, Message::ProbeResponse(probe)).await;
                }
            }
        });
        up
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspicion_needs_a_silent_session_and_ends_with_the_next_report() {
        let clock = Arc::new(|| objects::Timestamp(0));
        let front = Front::new(store::MemoryProposer::store(), Arc::new(NoWorkers), clock, 1);
        let service = DispatchService::new(front.clone(), Hub::new(Arc::default()), 1);
        let names = ["reporter", "alive", "silent"];
        let (reporter, _alive) = (worker(&service, names[0], false).await, worker(&service, names[1], true).await);
        let silent = worker(&service, names[2], false).await;
        let suspected_by = |name: &str| {
            let node = front.store.view().get(&Key::new(registry::NODE, "", name)).unwrap().clone();
            node.annotation(SUSPECTED_BY).unwrap_or_default().to_string()
        };
        let nodes = names.into_iter().chain(["no/such node"]).map(String::from).collect();
        send(&reporter, Message::Suspicion(pb::Suspicion { nodes })).await;
        sleep(PROBE_MAX + Duration::from_millis(10)).await;
        assert_eq!(names.map(suspected_by), ["", "", "reporter"]);
        let status = pb::NodeStatus { status: ready().to_string().into(), ..Default::default() };
        send(&silent, Message::NodeStatus(status)).await;
        sleep(PROBE_MAX).await;
        assert_eq!(names.map(suspected_by), [""; 3]);
    }
}
