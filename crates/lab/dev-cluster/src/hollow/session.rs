//! The session of one simulated worker. It keeps no pods: each new session begins with all of them.

use crate::hollow::{Fleet, reports};
use anyhow::{Context, Result};
use objects::ValueExt;
use objects::kinds::node::{CAPABILITIES_OF_LEVEL_6, CAPABILITY_DETACHED, CAPABILITY_FEED, CAPABILITY_NETWORK_POLICY};
use objects::views::Pod;
use protos::dispatch::dispatch_client::DispatchClient;
use protos::dispatch::{self as pb, from_worker::Message as Up, to_worker::Message as Down};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

const HEARTBEAT: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(200);

type Outbox = mpsc::UnboundedSender<pb::FromWorker>;

struct Worker {
    fleet: Arc<Fleet>,
    number: u32,
    n_sessions: u64,
    n_reports: u64,
    digests: pb::FeedDigests,
    /// Random bytes. A simulated worker has no private key.
    public_key: [u8; 32],
}

fn send(outbox: &Outbox, message: Up) {
    // The end of the session shows in the other direction too.
    drop(outbox.send(pb::FromWorker { message: Some(message) }));
}

impl Worker {
    async fn open(
        &mut self,
        endpoint: &tonic::transport::Endpoint,
    ) -> Result<(Outbox, tonic::Streaming<pb::ToWorker>)> {
        let (fleet, (outbox, outgoing)) = (&self.fleet, mpsc::unbounded_channel());
        let capabilities = [CAPABILITY_DETACHED, CAPABILITY_NETWORK_POLICY]
            .into_iter()
            // A hollow worker never settles after a restore, so a master must not wait for it.
            .chain(CAPABILITIES_OF_LEVEL_6.into_iter().filter(|name| *name != "settling"))
            .chain((!fleet.args.no_feed).then_some(CAPABILITY_FEED))
            .map(String::from)
            .collect();
        let node = reports::node(&fleet.args, self.number, cli_support::now()).to_string().into();
        self.n_sessions += 1;
        send(
            &outbox,
            Up::Hello(pb::Hello {
                boot_id: fleet.boot_id.clone(),
                node,
                session: self.n_sessions,
                capabilities,
                feature_level: member::feature_level(),
                feed: Some(self.digests.clone()),
                tunnel: Some(pb::Tunnel { public_key: self.public_key.to_vec().into(), phase: String::new() }),
                ..Default::default()
            }),
        );
        let mut client = DispatchClient::new(endpoint.connect().await?).max_decoding_message_size(256 << 20);
        Ok((outbox, client.session(UnboundedReceiverStream::new(outgoing)).await?.into_inner()))
    }

    fn report(&mut self, assignment: &pb::Assignment) -> Option<pb::PodStatus> {
        if self.fleet.args.no_pod_status {
            return None;
        }
        let pod: objects::Value = serde_json::from_slice(&assignment.pod).ok()?;
        let status = reports::pod(
            Pod::of(&pod),
            || reports::address(self.fleet.n_addresses.fetch_add(1, Ordering::Relaxed)),
            cli_support::now(),
        )?;
        let [namespace, name, uid] = ["namespace", "name", "uid"].map(|field| pod["metadata"].text(field).to_string());
        self.n_reports += 1;
        Some(pb::PodStatus {
            namespace,
            name,
            uid,
            sequence: self.n_reports,
            stopped: status["phase"] != "Running",
            status: status.to_string().into(),
        })
    }

    /// Keeps only the digests, with which a real worker would also resume.
    fn accept(&mut self, outbox: &Outbox, feed: pb::Feed) {
        feed.entries.iter().for_each(|entry| self.fleet.trace(entry));
        self.digests.by_shard.extend(feed.digests.into_iter().map(|(shard, digest)| (shard, digest.to_vec().into())));
        if !feed.more {
            send(outbox, Up::Applied(pb::Applied { revision: feed.revision }));
        }
    }

    /// Returns when the session has ended.
    async fn serve(&mut self, outbox: &Outbox, mut incoming: tonic::Streaming<pb::ToWorker>) {
        let mut beats = tokio::time::interval(HEARTBEAT);
        beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let received = tokio::select! {
                received = incoming.message() => received,
                _ = beats.tick() => {
                    send(outbox, Up::Heartbeat(pb::Heartbeat::default()));
                    continue;
                }
            };
            match received.map(|received| received.map(|one| one.message)) {
                Ok(Some(Some(Down::Assignments(all)))) => all
                    .changed
                    .iter()
                    .filter_map(|one| self.report(one))
                    .for_each(|report| send(outbox, Up::PodStatus(report))),
                Ok(Some(Some(Down::Feed(feed)))) => self.accept(outbox, feed),
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => return,
            }
        }
    }
}

/// Keeps a session with one master or the next. Returns only a failure that no other master would cure.
pub(crate) async fn keep(fleet: Arc<Fleet>, number: u32) -> Result<()> {
    let (name, mut turn) = (format!("{}-{number}", fleet.args.prefix), Some(fleet.joining.acquire().await?));
    let pki::Credential { certificate, key } = fleet.authority.issue(authz::Role::Worker, &name, &[])?;
    let access = client::Access { identity: Some(client::Identity { certificate, key }), ..fleet.access.clone() };
    let (mut worker, mut at, n_servers) = (
        Worker {
            fleet: fleet.clone(),
            number,
            n_sessions: 0,
            n_reports: 0,
            digests: Default::default(),
            public_key: rand::random(),
        },
        number as usize,
        access.servers.len(),
    );
    loop {
        match worker.open(&access.endpoint(&access.servers[at % n_servers])?).await {
            Ok((outbox, incoming)) => {
                turn = None;
                fleet.n_connected.fetch_add(1, Ordering::Relaxed);
                worker.serve(&outbox, incoming).await;
                fleet.n_connected.fetch_sub(1, Ordering::Relaxed);
            }
            Err(error) if turn.is_some() && worker.n_sessions > 50 => {
                return Err(error).context(format!("{name} cannot register"));
            }
            Err(_) => tokio::time::sleep(RETRY).await,
        }
        // The workers of one master do not all move to the same other one.
        at += 1 + (number as usize / n_servers + worker.n_sessions as usize) % (n_servers - 1).max(1);
    }
}
