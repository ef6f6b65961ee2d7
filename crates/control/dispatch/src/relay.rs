//! Log and exec streams for workers whose session another master holds.

use crate::{Holder, Hub};
use front::workers::{FRAMES_MAX, Frame, WorkerStream};
use futures::{Stream, StreamExt};
use objects::{Revision, Status};
use prost::Message;
use protos::dispatch as pb;
use protos::relay::relay_client::RelayClient;
use protos::relay::relay_server::{Relay, RelayServer};
use protos::relay::{Call, ProbeRequest, ProbeResponse, SettledRequest, SettledResponse, UsageRequest, UsageResponse};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Response, Streaming};

/// How long the input of a client that has left may take to reach its command.
const INPUT_DELIVERY_MAX: Duration = Duration::from_secs(600);

pub struct RelayService {
    hub: Arc<Hub>,
    store: store::Store,
}

impl RelayService {
    pub fn server(hub: Arc<Hub>, store: store::Store) -> RelayServer<RelayService> {
        RelayServer::new(RelayService { hub, store })
    }
}

#[tonic::async_trait]
impl Relay for RelayService {
    type OpenStream = Pin<Box<dyn Stream<Item = Result<pb::Frame, tonic::Status>> + Send>>;

    async fn settled(&self, request: Request<SettledRequest>) -> Result<Response<SettledResponse>, tonic::Status> {
        let nodes = self.hub.settled_here(&self.store.view(), Revision(request.into_inner().revision));
        Ok(Response::new(SettledResponse { nodes }))
    }

    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, tonic::Status> {
        let ProbeRequest { node, boot_id } = request.into_inner();
        Ok(Response::new(ProbeResponse { holder: self.hub.probe_here(&node, &boot_id).await.into() }))
    }

    async fn usage(&self, request: Request<UsageRequest>) -> Result<Response<UsageResponse>, tonic::Status> {
        Ok(Response::new(UsageResponse {
            reports: self.hub.usage.recent(Duration::from_millis(request.into_inner().max_age_ms)),
        }))
    }

    async fn open(&self, request: Request<Streaming<pb::Frame>>) -> Result<Response<Self::OpenStream>, tonic::Status> {
        let mut incoming = request.into_inner();
        let first = incoming
            .next()
            .await
            .ok_or_else(|| tonic::Status::invalid_argument("the first frame of a relay stream must be a Call"))??;
        let call = Call::decode(first.data).map_err(|error| tonic::Status::invalid_argument(error.to_string()))?;
        let stream = self.hub.open_here(&call.node, call.open.unwrap_or_default()).await;
        let stream = stream.ok_or_else(|| tonic::Status::not_found("this master does not hold the session"))?;
        let WorkerStream { to_worker, from_worker } =
            stream.map_err(|status| tonic::Status::unavailable(status.message))?;
        tokio::spawn(async move {
            while let Some(Ok(frame)) = incoming.next().await {
                if to_worker.send(Frame { channel: frame.channel, data: frame.data }).await.is_err() {
                    return;
                }
            }
        });
        let outgoing =
            ReceiverStream::new(from_worker).map(|frame| Ok(pb::Frame { channel: frame.channel, data: frame.data }));
        Ok(Response::new(Box::pin(outgoing)))
    }
}

/// Asks one peer which of its workers have applied the feed up to `revision`; `None` when it does not respond.
pub async fn ask_settled(channel: Channel, revision: Revision) -> Option<Vec<String>> {
    let response = RelayClient::new(channel).settled(SettledRequest { revision: revision.0 }).await;
    Some(response.ok()?.into_inner().nodes)
}

/// Asks one peer to probe the worker of a node; `None` when it does not respond.
pub async fn ask_probe(channel: Channel, node: &str, boot_id: &str) -> Option<Holder> {
    let request = ProbeRequest { node: node.into(), boot_id: boot_id.into() };
    Some(RelayClient::new(channel).probe(request).await.ok()?.into_inner().holder())
}

/// Asks one peer for the recent usage reports of its workers; `None` when it does not respond.
pub async fn ask_usage(channel: Channel, age_max: Duration) -> Option<UsageResponse> {
    let mut client = RelayClient::new(channel).max_decoding_message_size(256 << 20);
    Some(client.usage(UsageRequest { max_age_ms: age_max.as_millis() as u64 }).await.ok()?.into_inner())
}

/// Asks one peer for a stream; `None` when it does not hold the session or does not answer.
pub async fn ask(channel: Channel, node: &str, open: pb::OpenStream) -> Option<Result<WorkerStream, Status>> {
    let (to_peer, outgoing) = mpsc::channel::<pb::Frame>(FRAMES_MAX);
    let call = Call { node: node.into(), open: Some(open) };
    to_peer.send(pb::Frame { channel: 0, data: call.encode_to_vec().into() }).await.ok()?;
    let mut client = RelayClient::new(channel);
    let opened = client.open(ReceiverStream::new(outgoing));
    let mut incoming = match tokio::time::timeout(Duration::from_secs(6), opened).await {
        Ok(Ok(response)) => response.into_inner(),
        Ok(Err(_)) | Err(_) => return None,
    };
    let (to_worker, mut from_client) = mpsc::channel::<Frame>(FRAMES_MAX);
    let (to_client, from_worker) = mpsc::channel(FRAMES_MAX);
    // A task for each direction: neither waits for the other to be taken.
    tokio::spawn(async move {
        while let Some(frame) = from_client.recv().await {
            if to_peer.send(pb::Frame { channel: frame.channel, data: frame.data }).await.is_err() {
                return;
            }
        }
    });
    tokio::spawn(async move {
        loop {
            let frame = tokio::select! {
                frame = incoming.next() => frame,
                () = to_client.closed() => break,
            };
            let Some(Ok(frame)) = frame else { return };
            if to_client.send(Frame { channel: frame.channel, data: frame.data }).await.is_err() {
                break;
            }
        }
        // Dropping the response would cancel the call, and with it the input that is still on its way.
        let discard = async { while let Some(Ok(_)) = incoming.next().await {} };
        drop(tokio::time::timeout(INPUT_DELIVERY_MAX, discard).await);
    });
    Some(Ok(WorkerStream { to_worker, from_worker }))
}
