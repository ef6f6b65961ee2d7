//! A worker's session: assignments down, reports up.

use crate::assigned::{Assigned, Due};
use crate::router::{SessionId, Wake};
use crate::tokens::Issuer;
use crate::volumes;
use crate::{DOWN_MAX, Down, Hub, intake, leases, succession, tunnels};
use front::Front;
use front::listen::Caller;
use front::workers::{Frame, WorkerStream, Workers};
use futures::{Stream, StreamExt};
use objects::kinds::node::CAPABILITY_FEED;
use objects::{Key, Revision, registry};
use protos::dispatch as pb;
use protos::dispatch::dispatch_server::{Dispatch, DispatchServer};
use protos::dispatch::{from_worker, to_worker};
use state::View;
use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use stdx::Backoff;
use stdx::contain::{self, Unit};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// A session whose worker is not heard for this long is ended.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Messages of one worker that wait for its session.
const UP_MAX: usize = 1024;

/// How long a master without a leader keeps its sessions. The leader waits 4 s for a heartbeat. The last one can be 1.5 s
/// old when this master is cut off, noticing that takes 0.9 s, and another master forwards the next one within 0.5 s.
const LEADERLESS_MAX: std::time::Duration = std::time::Duration::from_millis(750);
/// Between two tries to store a report, while there is no leader or it is overloaded.
const RETRY: Backoff = Backoff::new(20, 1_000);

/// Barriers of one session that may wait at a time; a further one is not answered.
const BARRIERS_MAX: usize = 64;
/// Events of one session that are being stored. Further ones are dropped.
const EVENTS_MAX: usize = 1_024;

/// Lease renewals of one session that may wait for a quorum at a time; a further one is dropped.
const RENEWALS_MAX: usize = 8;

/// The same for calls about volumes.
const VOLUME_CALLS_MAX: usize = 512;

#[derive(Clone)]
pub struct DispatchService {
    front: Front,
    hub: Arc<Hub>,
    epoch: u64,
    /// Where sessions run, if that is not where their messages arrive.
    work: Option<Handle>,
    /// Of the session that this copy opens. `None` without a network, as in the simulator.
    origin: Option<tunnels::Origin>,
}

type ToWorker = Result<pb::ToWorker, Status>;

impl DispatchService {
    /// `epoch` orders assignments across restores of the cluster from a backup.
    pub fn new(front: Front, hub: Arc<Hub>, epoch: u64) -> DispatchService {
        DispatchService { front, hub, epoch, work: None, origin: None }
    }

    /// Sessions run on the runtime that calls this. Only heartbeats are handled where they arrive.
    pub fn server(front: Front, hub: Arc<Hub>, epoch: u64) -> DispatchServer<DispatchService> {
        DispatchServer::new(DispatchService { front, hub, epoch, work: Handle::try_current().ok(), origin: None })
            .max_decoding_message_size(64 << 20)
    }

    /// Holds the session of a worker, whatever carries it, until one of its ends is dropped. `incoming`
    /// begins with a hello.
    pub async fn open(
        &self,
        node: String,
        mut incoming: impl Stream<Item = Result<pb::FromWorker, Status>> + Send + Unpin + 'static,
    ) -> Result<mpsc::Receiver<ToWorker>, Status> {
        let first = incoming
            .next()
            .await
            .ok_or_else(|| Status::invalid_argument("the session closed before the Hello message"))??;
        let Some(from_worker::Message::Hello(mut hello)) = first.message else {
            return Err(Status::invalid_argument("the first message of a session must be Hello"));
        };
        if hello.epoch > self.epoch {
            tracing::error!(%node, own = self.epoch, newer = hello.epoch, "a worker reports a newer epoch; this cluster has been replaced");
            return Err(Status::failed_precondition(format!(
                "this master is at epoch {}, which was superseded by epoch {}",
                self.epoch, hello.epoch
            )));
        }
        // Before the heartbeat, so that the node of a rejected worker does not stay Ready.
        crate::floor::admit(&node, &hello)?;
        // After a failover thousands of workers wait for this write, and they are alive meanwhile.
        self.hub.liveness.reported([(node.clone(), tokio::time::Instant::now())].into());
        let view = self.front.store.read().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let rejection = |status: objects::Status| match status.code {
            403 => Status::permission_denied(status.message),
            500.. => Status::unavailable(status.message),
            _ => Status::invalid_argument(status.message),
        };
        let reported = intake::own_node(&node, &hello).map_err(rejection)?;
        succession::admit(&self.front, &self.hub, &view, &node, &hello).await?;
        let key_digest = self.origin.map(|origin| origin.key_digest);
        intake::hello(&self.front, view, &node, &hello, reported, key_digest).await.map_err(rejection)?;
        let registered = tunnels::register(&self.front, (&node, &hello), self.origin, hello.tunnel.as_ref()).await;
        registered.map_err(|error| Status::unavailable(error.to_string()))?;
        let subnet = crate::addresses::ensure(&self.front, &self.hub.allocating, &node).await;
        // A hollow worker routes no packets, so it also runs when the pod network is full.
        if let Some(status) = subnet.err().filter(|_| !is_detached(&hello)) {
            return Err(Status::unavailable(status.message));
        }
        let (down, receiver) = mpsc::channel(DOWN_MAX);
        let probes = succession::Probes { boot_id: hello.boot_id.clone(), ..Default::default() };
        let number = self.hub.register(&node, down.clone(), probes);
        self.hub.liveness.beat(&node);
        let id: SessionId = (node.clone(), number);
        let known = hello.feed.take().unwrap_or_default();
        let wake = self.hub.router.lock().add(id.clone(), reads_feed(&hello).then_some(known));
        self.hub.joined.notify_one();
        tracing::info!(%node, "worker session opened");
        let (front, hub, epoch, origin) = (self.front.clone(), self.hub.clone(), self.epoch, self.origin);
        tokio::spawn(async move {
            tokio::select! {
                _ = contain::future(Unit::Task, Box::pin(take_in((&front, epoch), &hub, &id, &hello, origin, incoming, &down))) => {}
                _ = contain::future(Unit::Task, Box::pin(send_assignments(&front, &hub, epoch, (&id, &hello), &wake, &down))) => {}
                () = down.closed() => {}
                () = front.store.leaderless_for(LEADERLESS_MAX) => tracing::info!(%node, "no leader; closing the session so the worker fails over"),
            }
            hub.router.lock().remove(&id);
            hub.unregister(&node, number);
            hub.liveness.session_ended(&node);
            tracing::info!(%node, "worker session closed");
        });
        Ok(receiver)
    }
}

impl DispatchService {
    /// The stream to the worker that sends a volume to `node`. `job` is the encoded job of the receiver.
    async fn open_to_sender(&self, node: &str, job: bytes::Bytes) -> Result<WorkerStream, Status> {
        let job = prost::Message::decode(job).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let call = {
            let view = self.front.store.read().await.map_err(|error| Status::unavailable(error.to_string()))?;
            volumes::call_to_sender(&view, node, job)
        };
        let call = call.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Workers::open(&*self.hub, &call).await.map_err(|status| Status::unavailable(status.message))
    }
}

fn reads_feed(hello: &pb::Hello) -> bool {
    hello.capabilities.iter().any(|capability| capability == CAPABILITY_FEED)
}

fn is_detached(hello: &pb::Hello) -> bool {
    hello.capabilities.iter().any(|capability| capability == objects::kinds::node::CAPABILITY_DETACHED)
}

/// The node a caller speaks for.
fn node_of<T>(request: &Request<T>) -> Result<String, Status> {
    let caller = request.extensions().get::<Caller>().and_then(|caller| caller.0.clone());
    let identity = caller.ok_or_else(|| Status::unauthenticated("a worker certificate is required"))?;
    match identity.node() {
        Some(node) => Ok(node.to_string()),
        None => Err(Status::permission_denied(format!("user {:?} is not a worker", identity.user))),
    }
}

fn origin_of<T>(request: &Request<T>) -> Option<tunnels::Origin> {
    let address = request.extensions().get::<front::listen::Peer>()?.0;
    let presented = request.extensions().get::<Arc<pki::Presented>>()?;
    Some(tunnels::Origin { address, generation: presented.generation, key_digest: presented.key_digest })
}

type Outgoing<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Dispatch for DispatchService {
    type SessionStream = Outgoing<pb::ToWorker>;

    async fn session(
        &self,
        request: Request<Streaming<pb::FromWorker>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let node = node_of(&request)?;
        let service = DispatchService { origin: origin_of(&request), ..self.clone() };
        // The messages are boxed, because an empty channel keeps room for 64 of them.
        let (messages, incoming) = mpsc::channel(UP_MAX);
        tokio::spawn(note_heartbeats(self.hub.clone(), node.clone(), request.into_inner(), messages));
        let work = self.work.clone().unwrap_or_else(Handle::current);
        let opening = async move { service.open(node, ReceiverStream::new(incoming).map(|message| *message)).await };
        let opened = work.spawn(contain::future(Unit::Request, opening)).await;
        let opened = opened.map_err(|_| Status::unavailable("this master is stopping"))?;
        let receiver = opened.map_err(|panic| Status::internal(panic.to_string()))??;
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver).then(separate_parts))))
    }

    type StreamStream = Outgoing<pb::Frame>;

    async fn stream(&self, request: Request<Streaming<pb::Frame>>) -> Result<Response<Self::StreamStream>, Status> {
        let node = node_of(&request)?;
        let mut incoming = request.into_inner();
        let first = incoming
            .next()
            .await
            .ok_or_else(|| Status::invalid_argument("the first frame of a stream must contain the stream id"))??;
        let (from_client, to_client) = if first.channel == volume_protocol::TRANSFER_CHANNEL {
            let sender = self.open_to_sender(&node, first.data).await?;
            (sender.from_worker, sender.to_worker)
        } else {
            let id = String::from_utf8_lossy(&first.data).into_owned();
            self.hub.opened(&node, &id).ok_or_else(|| Status::not_found("no pending stream has this id"))?
        };
        tokio::spawn(async move {
            while let Some(Ok(frame)) = incoming.next().await {
                if to_client.send(Frame { channel: frame.channel, data: frame.data }).await.is_err() {
                    return;
                }
            }
        });
        let outgoing =
            ReceiverStream::new(from_client).map(|frame| Ok(pb::Frame { channel: frame.channel, data: frame.data }));
        Ok(Response::new(Box::pin(outgoing)))
    }
}

/// tonic encodes all messages that are ready into one buffer, and the session keeps that buffer. Yielding makes it send first.
async fn separate_parts(message: ToWorker) -> ToWorker {
    if let Ok(pb::ToWorker { message: Some(to_worker::Message::Feed(part)) }) = &message
        && part.entries.len() > 1
    {
        tokio::task::yield_now().await;
    }
    message
}

/// Passes a worker's messages on, and records that it is alive even while its session is busy.
async fn note_heartbeats(
    hub: Arc<Hub>,
    node: String,
    mut incoming: Streaming<pb::FromWorker>,
    session: mpsc::Sender<Box<Result<pb::FromWorker, Status>>>,
) {
    loop {
        let message = tokio::select! {
            message = incoming.next() => message,
            () = session.closed() => None,
        };
        let Some(message) = message else { return };
        // A hello can be that of a clone.
        if matches!(&message, Ok(sent) if !matches!(sent.message, Some(from_worker::Message::Hello(_)))) {
            hub.liveness.beat_in_session(&node);
        }
        if matches!(&message, Ok(pb::FromWorker { message: Some(from_worker::Message::Heartbeat(_)) })) {
            drop(session.try_send(Box::new(message)));
        } else if session.send(Box::new(message)).await.is_err() {
            return;
        }
    }
}

async fn take_in(
    (front, epoch): (&Front, u64),
    hub: &Arc<Hub>,
    id: &SessionId,
    hello: &pb::Hello,
    origin: Option<tunnels::Origin>,
    mut incoming: impl Stream<Item = Result<pb::FromWorker, Status>> + Unpin,
    down: &Down,
) {
    // They end with the session: each holds an end of it, and the worker would not move. What is not acknowledged it says
    // again to the next master.
    let (node, mut storing, mut barriers) = (id.0.as_str(), JoinSet::new(), JoinSet::new());
    let (mut renewals, mut calls, mut suspicions) = (JoinSet::new(), JoinSet::new(), JoinSet::new());
    let event_slots = Arc::new(tokio::sync::Semaphore::new(EVENTS_MAX));
    loop {
        while calls.try_join_next().is_some() {}
        while renewals.try_join_next().is_some() {}
        while storing.try_join_next().is_some() {}
        let message = match tokio::time::timeout(SILENCE_MAX, incoming.next()).await {
            Ok(Some(Ok(message))) => message,
            Ok(Some(Err(error))) => return tracing::debug!(%node, %error, "session failed"),
            Ok(None) => return,
            Err(_) => return tracing::info!(%node, "worker session timed out"),
        };
        hub.liveness.beat(node);
        match message.message {
            Some(from_worker::Message::Heartbeat(beat)) => {
                hub.usage.receive(node, beat.usage, front.now());
                if !beat.awaited.is_empty() {
                    storing.spawn(crate::usage::wake_autoscalers(front.clone(), beat.awaited));
                }
            }
            Some(from_worker::Message::Hello(_)) => {}
            Some(from_worker::Message::ProbeResponse(probe)) => hub.probe_returned(id, probe.id),
            Some(from_worker::Message::Suspicion(report)) => {
                suspicions.try_join_next();
                if suspicions.is_empty() {
                    suspicions.spawn(crate::suspicion::confirm(front.clone(), hub.clone(), node.into(), report));
                }
            }
            Some(from_worker::Message::PodStatus(report)) => {
                // The worker sends a pod's next report once this one is acknowledged; different pods
                // need not wait for each other.
                let (front, node, down) = (front.clone(), node.to_string(), down.clone());
                let hello =
                    pb::Hello { boot_id: hello.boot_id.clone(), session: hello.session, ..pb::Hello::default() };
                storing.spawn(async move {
                    let (uid, sequence) = (report.uid.clone(), report.sequence);
                    let mut n_failures = 0;
                    let stored = loop {
                        let storing = contain::future(Unit::Pod, intake::pod_status(&front, &node, &hello, &report));
                        match storing.await.unwrap_or_else(|panic| Err(objects::Status::bad_request(panic.to_string()))) {
                            Ok(()) => break true,
                            Err(status) if status.code < 500 => {
                                tracing::warn!(%node, %status, "pod status rejected");
                                break true;
                            }
                            Err(status) => tracing::debug!(%node, %status, "failed to store a pod status; the worker will resend it"),
                        }
                        n_failures += 1;
                        // A worker that is gone says it again to the next master.
                        tokio::select! {
                            () = down.closed() => break false,
                            () = tokio::time::sleep(Duration::from_millis(RETRY.delay_ms(n_failures))) => {}
                        }
                    };
                    if stored {
                        let ack = to_worker::Message::Ack(pb::Ack { uid, sequence });
                        drop(down.send(Ok(pb::ToWorker { message: Some(ack) })).await);
                    }
                });
            }
            Some(from_worker::Message::NodeStatus(report)) => {
                if let Err(status) = intake::node_status(front, node, hello, &report).await {
                    tracing::debug!(%node, %status, "failed to store a node status; the next update supersedes it");
                }
                if let Err(error) = tunnels::register(front, (node, hello), origin, report.tunnel.as_ref()).await {
                    tracing::debug!(%node, %error, "failed to store a tunnel's state; the next update supersedes it");
                }
            }
            Some(from_worker::Message::Event(report)) => {
                let Ok(slot) = event_slots.clone().try_acquire_owned() else { continue };
                let (front, node) = (front.clone(), node.to_string());
                front::spawn(async move {
                    let _slot = slot;
                    if let Err(status) = intake::event(&front, &node, &report).await {
                        tracing::debug!(%status, "failed to store an event");
                    }
                });
            }
            Some(from_worker::Message::Applied(applied)) => {
                hub.router.lock().set_applied(id, Revision(applied.revision))
            }
            Some(from_worker::Message::Barrier(barrier)) => {
                while barriers.try_join_next().is_some() {}
                let (store, hub, down) = (front.store.clone(), hub.clone(), down.clone());
                if barriers.len() < BARRIERS_MAX {
                    barriers.spawn(async move {
                        if hub.barrier(&store, Revision(barrier.revision)).await {
                            let passed = to_worker::Message::BarrierPassed(barrier);
                            drop(down.send(Ok(pb::ToWorker { message: Some(passed) })).await);
                        }
                    });
                }
            }
            Some(from_worker::Message::Renew(_)) if renewals.len() >= RENEWALS_MAX => {}
            Some(from_worker::Message::Renew(request)) => {
                let (store, node, boot_id, down) =
                    (front.store.clone(), node.to_string(), hello.boot_id.clone(), down.clone());
                renewals.spawn(async move {
                    let renewal = store.read().await.map(|view| leases::renew(&view, &node, &boot_id, request));
                    if let Ok(renewal) = renewal {
                        drop(down.send(Ok(pb::ToWorker { message: Some(to_worker::Message::Renewal(renewal)) })).await);
                    }
                });
            }
            Some(from_worker::Message::VolumeCall(_) | from_worker::Message::VolumeJobRequest(_))
                if calls.len() >= VOLUME_CALLS_MAX => {}
            Some(from_worker::Message::VolumeJobRequest(request)) => {
                let (front, node, down) = (front.clone(), node.to_string(), down.clone());
                calls.spawn(async move {
                    let response = volumes::respond_about_job(&front, epoch, &node, request).await;
                    let message = to_worker::Message::VolumeJobResponse(response);
                    drop(down.send(Ok(pb::ToWorker { message: Some(message) })).await);
                });
            }
            Some(from_worker::Message::VolumeCall(call)) => {
                let (front, node, down) = (front.clone(), node.to_string(), down.clone());
                calls.spawn(async move {
                    let response =
                        to_worker::Message::VolumeResponse(volumes::respond(&front, epoch, &node, call).await);
                    drop(down.send(Ok(pb::ToWorker { message: Some(response) })).await);
                });
            }
            None => tracing::warn!(%node, "ignoring a message of unknown type; this master is older than the worker"),
        }
    }
}

/// Sends what is due each time the router wakes the session.
async fn send_assignments(
    front: &Front,
    hub: &Hub,
    epoch: u64,
    (id, hello): (&SessionId, &pb::Hello),
    wake: &Wake,
    down: &Down,
) {
    let (node, boot_id) = (id.0.as_str(), hello.boot_id.as_str());
    // The opening set is the truth as of now: without a quorum none is sent.
    let Ok(mut view) = front.store.read().await else { return };
    let own = Key::new(registry::NODE, "", node);
    let found = |view: &View| view.get(&own).map(|record| (record.header.uid.clone(), record.header.revision));
    let registered = found(&view).map(|(uid, _)| uid);
    let mut looked_at = None;
    let mut assigned = Assigned::in_epoch(node, epoch);
    let mut complete = true;
    let authenticator = &front.services.authenticator;
    let mut volumes = volumes::Sent::default();
    let mut next_feed = tokio::time::Instant::now();
    // A change of the feed wakes every session, and must not cost a lookup of every pod.
    let mut is_only_feed = false;
    loop {
        // The session's hello had stored the Node. Whoever deletes it while its worker lives sees it come
        // back, registered anew, with the worker's next session: it is not in a limbo of its own. One that is there again
        // at the next look is another, without the pod network that a session's beginning gives.
        let (uid, revision) = found(&view).unzip();
        if registered.is_none() || uid != registered {
            return tracing::info!(%node, "the Node was deleted; closing the session so that the worker registers again");
        }
        // Of a process that is over a session may be opened late, by a master that was away meanwhile.
        if revision != looked_at && !intake::is_boot(&view, node, boot_id) {
            return tracing::warn!(
                %node,
                "another worker process registered as this node; closing the session. If this repeats, two machines \
                 have the same name"
            );
        }
        looked_at = revision;
        let issuer = Issuer { authenticator, now: front.now() };
        let due = if is_only_feed { Due::default() } else { assigned.due(&view, issuer) };
        let have_pods_changed = !due.changed.is_empty() || !due.removed.is_empty();
        let (mut feed, pause) = {
            let mut router = hub.router.lock();
            router.advance(&view);
            if router.refer(id, assigned.references()) {
                wake.own.notify_one();
            }
            if have_pods_changed {
                router.pods_changed(id);
            }
            (router.take_feed(id, epoch, &view), router.pause())
        };
        // First, so that a pod finds the Services and policies that were created before it.
        while let Some(part) = feed.take() {
            let has_more = part.more;
            if down.send(Ok(pb::ToWorker { message: Some(to_worker::Message::Feed(part)) })).await.is_err() {
                return;
            }
            // The next part is made when this one has left the queue.
            if has_more && down.reserve_many(DOWN_MAX).await.is_ok() {
                feed = hub.router.lock().take_feed(id, epoch, &view);
            }
            next_feed = tokio::time::Instant::now() + pause;
        }
        if complete || have_pods_changed {
            let revision = view.revision().0;
            let node_labels = labels(&view, node);
            for part in due.into_parts(pb::Assignments { epoch, revision, complete, node_labels, ..Default::default() })
            {
                if down.send(Ok(pb::ToWorker { message: Some(to_worker::Message::Assignments(part)) })).await.is_err() {
                    return;
                }
            }
            complete = false;
        }
        if let Some(jobs) = volumes.due(&view, node)
            && down.send(Ok(pb::ToWorker { message: Some(jobs) })).await.is_err()
        {
            return;
        }
        // Who waits with a view keeps in memory whatever is replaced meanwhile.
        drop(view);
        let feed_changed = async {
            wake.feed.notified().await;
            if tokio::time::Instant::now() < next_feed {
                tokio::time::sleep_until(next_feed).await;
            }
        };
        let woken = async {
            tokio::select! {
                biased;
                () = wake.own.notified() => false,
                () = feed_changed => assigned.renewal().is_none_or(|at| crate::tokens::is_pending(at, front.now())),
            }
        };
        is_only_feed = match assigned.renewal().map(|at| at.since_ms(front.now()).clamp(1, 60_000).unsigned_abs()) {
            Some(ms) => tokio::time::timeout(Duration::from_millis(ms), woken).await.unwrap_or(false),
            None => woken.await,
        };
        view = front.store.view();
    }
}

/// The labels of a node.
fn labels(view: &View, node: &str) -> HashMap<String, String> {
    let record = view.get(&Key::new(registry::NODE, "", node));
    let labels = record.into_iter().flat_map(|record| record.header.labels.iter());
    labels.map(|(key, value)| (key.to_string(), value.to_string())).collect()
}
