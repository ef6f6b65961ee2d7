//! The one session with a master: any of them; the next one when it ends.

use crate::connection::candidates::{Candidates, learned, public};
use crate::connection::dial::{self, Dialed, OPEN_MAX};
use crate::connection::inbox::Inbox;
use crate::connection::source;
use crate::connection::stall::Socket;
use crate::pod::assignments::accept;
use crate::volumes::calls::Reply;
use crate::{Ended, Shared, connection::streams, node, pod::fence};
use futures::StreamExt;
use protos::dispatch as pb;
use protos::dispatch::{from_worker, to_worker};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// A heartbeat every second: the leader calls a node silent after four.
const BEAT: Duration = Duration::from_secs(1);
/// Of a worker that stands by for a pool address. The dead host can be that of its own master.
const STANDBY_BEAT: Duration = Duration::from_millis(100);
/// A worker that has handled no message for this long stops its heartbeats, so that its pods are replaced.
const STUCK_AFTER: Duration = Duration::from_secs(120);
/// The node's status is reported this often even when nothing changed.
const NODE_STATUS_EVERY: Duration = Duration::from_secs(10);
/// The first one of a session comes sooner: the leader may have called the node silent until just now.
const NODE_STATUS_FIRST: Duration = Duration::from_millis(1500);
/// A master ignores a suspicion while it checks the previous one.
const SUSPICION_EVERY: Duration = Duration::from_millis(100);
/// Between two sessions.
const PAUSE: Duration = Duration::from_millis(200);
/// An election takes less.
const WARN_AFTER: Duration = Duration::from_secs(4);

/// Which side has ended a session without an error.
#[derive(PartialEq)]
enum ClosedBy {
    Worker,
    Master,
}

async fn connect(shared: &Shared, candidates: &mut Candidates<'_>) -> Result<Dialed, tonic::Status> {
    let mut others = Vec::new();
    if shared.options.session_master.is_some() {
        let reached = shared.network.reached.lock().addresses.clone();
        let cluster = &shared.network.feed.lock().cluster;
        others = [public(cluster, &shared.options.addresses, &reached), learned(cluster)].concat();
    }
    let (masters, addresses) = (shared.options.masters.clone(), candidates.list(&others));
    let dialing = async move { dial::first(&*masters, addresses).await };
    let dialed = dial::on_session_thread(&shared.options, dialing).await?;
    candidates.record_connection(&dialed.address);
    Ok(dialed)
}

/// Keeps a session open. Returns only if a master finds that this host must not run as the node.
pub(crate) async fn keep(shared: &Arc<Shared>, mut up: mpsc::Receiver<from_worker::Message>) -> Ended {
    // Start at a different master on each worker, so that sessions spread.
    let n_masters = shared.options.addresses.len().max(1);
    let first_turn = shared.options.boot_id.bytes().map(usize::from).sum::<usize>() % n_masters;
    let mut candidates = Candidates::new(&shared.options.addresses, first_turn);
    if let Some(last) = &shared.network.reached.lock().master {
        candidates.prefer(last);
    }
    let (mut n_failures, mut warn_at) = (0, Some(Instant::now() + WARN_AFTER));
    let mut next = None;
    for session in 1.. {
        let mut master = String::new();
        let attempt = async {
            let dialed = match next.take() {
                Some(dialed) => dialed,
                None => connect(shared, &mut candidates).await?,
            };
            master = dialed.address.clone();
            let opened = Instant::now();
            let result = hold(shared, dialed, session, &mut up, (&mut candidates, &mut next)).await;
            if result.is_ok() || opened.elapsed() > OPEN_MAX * 2 {
                (n_failures, warn_at) = (0, Some(Instant::now() + WARN_AFTER));
            }
            result
        };
        match attempt.await {
            Ok(closed_by) => {
                tracing::info!(%master, "session closed");
                // A master without a leader holds a hello until it times out, and by then the node would be lost.
                if closed_by == ClosedBy::Master {
                    candidates.record_failure(&master, true);
                }
            }
            Err(error) if error.code() == tonic::Code::AlreadyExists => return Ended::Duplicate,
            Err(error) if error.metadata().contains_key(trust::RETIRED_METADATA) => return Ended::Retired,
            Err(error) => {
                n_failures += 1;
                report_unreached(shared, candidates.known());
                candidates.record_failure(&master, n_failures > 1);
                tracing::debug!(%master, %error, "failed to open a session");
                if warn_at.take_if(|at| Instant::now() >= *at).is_some() {
                    if error.code() == tonic::Code::FailedPrecondition {
                        tracing::warn!(reason = error.message(), "a master rejects this worker");
                    } else {
                        tracing::warn!(%error, "cannot open a session with any master; check `masters` in the worker configuration and the clock, or see docs/operations/credentials.md if this worker was revoked");
                    }
                }
            }
        }
        if next.is_none() {
            tokio::time::sleep(PAUSE).await;
        }
    }
    Ended::Stopped
}

fn report_unreached(shared: &Shared, masters: Vec<String>) {
    if let Some(rotation) = &shared.options.rotation {
        rotation.unreached.send_if_modified(|known| std::mem::replace(known, masters).is_empty() != known.is_empty());
    }
}

fn from(message: from_worker::Message) -> pb::FromWorker {
    pb::FromWorker { message: Some(message) }
}

/// Sends heartbeats for as long as the session's loop has made `progress` recently, and reports whether they arrive.
async fn send_heartbeats(
    shared: Arc<Shared>,
    sender: mpsc::Sender<pb::FromWorker>,
    progress: watch::Receiver<Instant>,
    (socket, stalled): (Option<Socket>, watch::Sender<bool>),
) {
    let (mut due, mut beat) = (Instant::now(), BEAT);
    loop {
        tokio::time::sleep_until(due).await;
        let is_stalled = socket.as_ref().is_some_and(|socket| socket.is_stalled(beat));
        stalled.send_if_modified(|known| std::mem::replace(known, is_stalled) != is_stalled);
        beat = if shared.network.findings.borrow().is_standing_by { STANDBY_BEAT } else { BEAT };
        due = Instant::now() + beat;
        if progress.borrow().elapsed() > STUCK_AFTER {
            continue;
        }
        let usage = std::mem::take(&mut *shared.monitor.usage.lock()).into();
        if sender
            .send(from(from_worker::Message::Heartbeat(pb::Heartbeat { usage, awaited: Vec::new() })))
            .await
            .is_err()
        {
            return;
        }
    }
}

/// Returns a new connection, if one opens while the session's own has stalled. A stall that passes changes nothing.
async fn replace_when_stalled(
    shared: &Shared,
    master: &str,
    candidates: &mut Candidates<'_>,
    mut stalled: watch::Receiver<bool>,
) -> Dialed {
    loop {
        if stalled.wait_for(|is_stalled| *is_stalled).await.is_err() {
            return std::future::pending().await;
        }
        candidates.record_failure(master, false);
        match connect(shared, candidates).await {
            Ok(dialed) if *stalled.borrow() => {
                tracing::info!(%master, "the session's connection has stalled; opening another");
                return dialed;
            }
            Ok(_) | Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Reports the announcing neighbours that are silent, at once and then repeatedly.
async fn report_suspicions(shared: &Shared, sender: &mpsc::Sender<pb::FromWorker>) {
    let mut findings = shared.network.findings.subscribe();
    loop {
        let nodes = match findings.wait_for(|found| !found.silent_announcers.is_empty()).await {
            Ok(found) => found.silent_announcers.iter().map(ToString::to_string).collect(),
            Err(_) => return,
        };
        // Waiting for room would take a place that the session's loop needs while it does not poll this future.
        drop(sender.try_send(from(from_worker::Message::Suspicion(pb::Suspicion { nodes }))));
        tokio::time::sleep(SUSPICION_EVERY).await;
    }
}

/// Returns when the session has ended. It can leave the connection for the following one in `next`.
async fn hold(
    shared: &Arc<Shared>,
    Dialed { address, connection, is_bound }: Dialed,
    session: u64,
    up: &mut mpsc::Receiver<from_worker::Message>,
    (candidates, next): (&mut Candidates<'_>, &mut Option<Dialed>),
) -> Result<ClosedBy, tonic::Status> {
    let (master, (sender, receiver)) = (address.as_str(), mpsc::channel(64));
    let mut held = shared.options.rotation.as_ref().map(|rotation| rotation.held.clone());
    let mut features = shared.node.features.subscribe();
    let mut tunnel = shared.network.tunnel.as_ref().map(watch::Sender::subscribe);
    let digests = shared.network.feed.lock().digests();
    let (mut inspected, links) = (shared.network.links.subscribe(), node::addresses::links(&shared.options));
    let hello = pb::Hello {
        feed: Some(digests),
        trust_step: held.as_mut().map_or(0, |held| *held.borrow_and_update()),
        boot_id: shared.options.boot_id.clone(),
        node: node::node(&shared.node).to_string().into(),
        epoch: shared.connection.newest.lock().0,
        session,
        capabilities: node::capabilities(&shared.options, &features.borrow_and_update()),
        links: links.clone(),
        proxy_ports: node::proxy_ports(&shared.node),
        tunnel: shared.network.tunnel_report(),
        feature_level: state::FEATURE_LEVEL,
    };
    let closed = |_| tonic::Status::unavailable("the session closed");
    sender.send(from(from_worker::Message::Hello(hello))).await.map_err(closed)?;
    let socket = connection.socket();
    let opening =
        async { tokio::time::timeout(OPEN_MAX, connection.session(receiver)).await.map_err(|_| dial::timed_out())? };
    let mut incoming = dial::on_session_thread(&shared.options, opening).await?;
    let thread = shared.options.session_thread.clone().unwrap_or_else(Handle::current);
    tracing::info!(%master, "session opened");
    report_unreached(shared, Vec::new());
    shared.network.session.send_replace(Some(master.into()));
    if let Some(current) = &shared.options.session_master {
        current.send_replace(master.into());
    }
    let mut beats = tokio::time::interval(BEAT);
    let progress = watch::Sender::new(Instant::now());
    let stalled = watch::Sender::new(false);
    let mut replacement = Box::pin(replace_when_stalled(shared, master, candidates, stalled.subscribe()));
    let heartbeats = send_heartbeats(shared.clone(), sender.clone(), progress.subscribe(), (socket, stalled));
    let _heartbeats = AbortOnDropHandle::new(thread.spawn(heartbeats));
    let mut statuses = tokio::time::interval_at(tokio::time::Instant::now() + NODE_STATUS_FIRST, NODE_STATUS_EVERY);
    let mut unacked = shared.connection.unacked_changed.subscribe();
    let mut health = shared.node.health.subscribe();
    let mut fitness = shared.node.fitness.subscribe();
    let mut pressure = shared.node.pressure.subscribe();
    let mut proxy_ports = shared.network.proxy_ports.subscribe();
    let mut host_ports = shared.network.host_ports.subscribe();
    let mut network_faults = shared.network.faults.subscribe();
    let mut settled = shared.connection.settled_epoch.subscribe();
    // An earlier session can have ended before its report was stored.
    if *settled.borrow() > 0 {
        settled.mark_changed();
    }
    let (mut devices, mut shutdown) =
        (shared.node.devices.plugins.inventories.subscribe(), shared.node.shutdown.subscribe());
    shared.volumes.start_session(master);
    let mut resumed = shared.connection.resumed.subscribe();
    let (mut applied, mut has_feed) = (shared.network.network_applied.subscribe(), false);
    let (mut reported, mut inbox) = (0, None);
    // What earlier sessions did not get acknowledged goes first.
    unacked.mark_changed();
    // One report of a pod at a time, the next once that one is stored: reports never overtake each other.
    let mut in_flight: std::collections::BTreeMap<String, u64> = Default::default();
    let mut suspicions = Box::pin(report_suspicions(shared, &sender));
    let mut binding = Box::pin(source::connect_when_needed(shared, master));
    loop {
        let is_ready = *resumed.borrow_and_update();
        tokio::select! {
            _ = resumed.changed() => {}
            // The next session uses the new certificate, and reports its step.
            Some(()) = async { held.as_mut()?.changed().await.ok() } => return Ok(ClosedBy::Worker),
            bound = &mut binding, if !is_bound => {
                *next = Some(bound);
                return Ok(ClosedBy::Worker);
            }
            dialed = &mut replacement => {
                *next = Some(dialed);
                return Ok(ClosedBy::Worker);
            }
            () = &mut suspicions => return Ok(ClosedBy::Worker),
            // The next hello has the new capabilities.
            _ = features.changed() => return Ok(ClosedBy::Worker),
            // It also has the links, by which the masters choose the node that announces an address.
            _ = inspected.changed() => if inspected.borrow().as_ref().is_some_and(|now| *now != links) {
                return Ok(ClosedBy::Worker);
            },
            message = incoming.next(), if is_ready => match message {
                None => return Ok(ClosedBy::Master),
                Some(message) => {
                    let message = message?;
                    if let Some(to_worker::Message::Ack(ack)) = &message.message {
                        in_flight.remove(&ack.uid);
                        unacked.mark_changed();
                    }
                    if let Some(to_worker::Message::Probe(probe)) = message.message {
                        sender.send(from(from_worker::Message::ProbeResponse(probe))).await.map_err(closed)?;
                        continue;
                    }
                    has_feed |= matches!(&message.message, Some(to_worker::Message::Feed(feed)) if !feed.more);
                    let inbox = inbox.get_or_insert_with(|| Inbox::new(shared.pods.shared_objects()));
                    handle(shared, master, message, inbox).await?;
                }
            },
            _ = applied.changed(), if has_feed => {
                let revision = applied.borrow_and_update().revision;
                if std::mem::replace(&mut reported, revision) != revision {
                    sender.send(from(from_worker::Message::Applied(pb::Applied { revision }))).await.map_err(closed)?;
                }
            }
            _ = beats.tick() => {
                progress.send_replace(Instant::now());
                if let Some(renew) = fence::request(&shared.fence) {
                    sender.send(from(from_worker::Message::Renew(renew))).await.map_err(closed)?;
                }
            }
            _ = statuses.tick() => {
                sender.send(from(node_status(shared))).await.map_err(closed)?;
            }
            _ = health.changed() => {
                sender.send(from(node_status(shared))).await.map_err(closed)?;
            }
            _ = fitness.changed() => {
                sender.send(from(node_status(shared))).await.map_err(closed)?;
            }
            _ = network_faults.changed() => {
                sender.send(from(node_status(shared))).await.map_err(closed)?;
            }
            _ = host_ports.changed() => {
                sender.send(from(node_status(shared))).await.map_err(closed)?;
            }
            _ = proxy_ports.changed() => {
                sender.send(from(node_status(shared))).await.map_err(closed)?;
            }
            Some(()) = async { tunnel.as_mut()?.changed().await.ok() } => {
                sender.send(from(node_status(shared))).await.map_err(closed)?;
            }
            _ = settled.changed() => {
                sender.send(from(node_status(shared))).await.map_err(closed)?;
            }
            _ = pressure.changed() => {
                sender.send(from(node_status(shared))).await.map_err(closed)?;
            }
            _ = devices.changed() => {
                sender.send(from(node_status(shared))).await.map_err(closed)?;
            }
            _ = shutdown.changed() => {
                sender.send(from(node_status(shared))).await.map_err(closed)?;
            }
            _ = unacked.changed() => {
                unacked.borrow_and_update();
                let fresh: Vec<pb::PodStatus> = {
                    let unacked = shared.connection.unacked.lock();
                    unacked.values().filter(|s| !in_flight.contains_key(&s.uid)).cloned().collect()
                };
                for status in fresh {
                    in_flight.insert(status.uid.clone(), status.sequence);
                    sender.send(from(from_worker::Message::PodStatus(status))).await.map_err(closed)?;
                }
            }
            message = up.recv() => {
                let Some(message) = message else { return Ok(ClosedBy::Worker) };
                sender.send(from(message)).await.map_err(closed)?;
            }
        }
    }
}

fn node_status(shared: &Shared) -> from_worker::Message {
    let settled_epoch = *shared.connection.settled_epoch.borrow();
    from_worker::Message::NodeStatus(pb::NodeStatus {
        status: node::status(&shared.node).to_string().into(),
        settled_epoch,
        proxy_ports: node::proxy_ports(&shared.node),
        tunnel: shared.network.tunnel_report(),
        host_ports: shared.network.host_ports.borrow().clone(),
    })
}

/// An error ends the session.
async fn handle(
    shared: &Arc<Shared>,
    master: &str,
    message: pb::ToWorker,
    inbox: &mut Inbox,
) -> Result<(), tonic::Status> {
    match message.message {
        Some(to_worker::Message::Assignments(assignments)) => {
            let (told, newest) = (assignments.epoch, shared.connection.newest.lock().0);
            if told < newest {
                let why = format!("{master} is at epoch {told}, which was superseded by epoch {newest}");
                tracing::warn!("{why}; trying another master");
                return Err(tonic::Status::failed_precondition(why));
            }
            let Some(assignments) = inbox.join(assignments) else { return Ok(()) };
            accept(shared, assignments, inbox).await;
            // The labels of a pod decide which policies apply to it.
            shared.network.update_network();
        }
        // The assignments that follow end a session with a replaced master.
        Some(to_worker::Message::Feed(feed)) if feed.epoch < shared.connection.newest.lock().0 => {}
        Some(to_worker::Message::Feed(part)) => {
            let Some(feed) = shared.network.feed.lock().join(part) else { return Ok(()) };
            if feed.complete {
                // Revisions start again after a restore.
                shared.network.barrier_passed.send_replace(0);
            }
            let step = feed.entries.iter().rfind(|entry| entry.key == trust::FEED_KEY);
            let step = step.and_then(|entry| serde_json::from_slice(&entry.value).ok());
            if let Some((rotation, step)) = shared.options.rotation.as_ref().zip(step) {
                rotation.announced.send_replace(step);
            }
            shared.network.feed.lock().accept(feed);
            shared.network.update_network();
        }
        Some(to_worker::Message::BarrierPassed(barrier)) => {
            shared.network.barrier_passed.send_modify(|passed| *passed = barrier.revision.max(*passed));
        }
        Some(to_worker::Message::Ack(ack)) => {
            let mut unacked = shared.connection.unacked.lock();
            if unacked.get(&ack.uid).is_some_and(|status| status.sequence <= ack.sequence) {
                unacked.remove(&ack.uid);
            }
        }
        // `hold` returns it.
        Some(to_worker::Message::Probe(_)) => {}
        Some(to_worker::Message::Renewal(renewal)) => fence::renew(&shared.fence, &renewal),
        Some(to_worker::Message::VolumeJobs(list)) => shared.volumes.jobs.receive(list),
        Some(to_worker::Message::VolumeResponse(response)) => {
            shared.volumes.volume_calls.receive(Reply::Json(response))
        }
        Some(to_worker::Message::VolumeJobResponse(response)) => {
            shared.volumes.volume_calls.receive(Reply::AboutJob(response))
        }
        Some(to_worker::Message::OpenStream(open)) => {
            let (shared, master) = (shared.clone(), master.to_string());
            tokio::spawn(crate::tasks::of_pod(async move {
                if let Err(error) = streams::serve(&shared, &master, open).await {
                    tracing::debug!(%error, "stream closed");
                }
            }));
        }
        None => tracing::warn!("ignoring a message of unknown type; this worker is older than its master"),
    }
    Ok(())
}
