//! The port to the masters: sessions and streams, and its gRPC implementation.

use super::stall::Socket;
use async_trait::async_trait;
use futures::Stream;
use hyper_util::client::legacy::connect::HttpConnector;
use protos::dispatch as pb;
use protos::dispatch::dispatch_client::DispatchClient;
use std::net::IpAddr;
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};
use tower::ServiceExt;

/// A master that does not take the connection by then is passed over.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// The time for the response to a ping.
const PING_MAX: Duration = Duration::from_secs(2);
const BULK_PING_MAX: Duration = Duration::from_secs(60);

pub type Incoming<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Whoever carries messages to a master. Dropping either end of a call ends it.
#[async_trait]
pub trait Masters: Send + Sync + 'static {
    /// Connects to the master at `address` (host:port), and authenticates it. Without `source`, the kernel chooses one.
    async fn connect(&self, address: &str, source: Option<IpAddr>) -> Result<Box<dyn Connection>, Status>;

    /// Opens a log or exec stream that a master asked for; its first frame is the stream's id.
    async fn stream(&self, address: &str, outgoing: mpsc::Receiver<pb::Frame>) -> Result<Incoming<pb::Frame>, Status>;

    /// The same for a stream that fills its link, so that a ping can wait long behind its data.
    async fn bulk_stream(
        &self,
        address: &str,
        outgoing: mpsc::Receiver<pb::Frame>,
    ) -> Result<Incoming<pb::Frame>, Status> {
        self.stream(address, outgoing).await
    }
}

/// A connection to a master, which does not know of it until a session opens.
#[async_trait]
pub trait Connection: Send {
    /// `None` without a network, as in the simulator.
    fn socket(&self) -> Option<Socket> {
        None
    }

    /// The first message sent is a hello.
    async fn session(
        self: Box<Self>,
        outgoing: mpsc::Receiver<pb::FromWorker>,
    ) -> Result<Incoming<pb::ToWorker>, Status>;
}

/// gRPC with mutual TLS, a connection of its own for each call.
pub struct TonicMasters {
    tls: Box<dyn Fn() -> ClientTlsConfig + Send + Sync>,
}

impl TonicMasters {
    /// `tls`, the worker's certificate and the cluster's CA, is asked at each connection, so that renewed
    /// certificates are used.
    pub fn new(tls: impl Fn() -> ClientTlsConfig + Send + Sync + 'static) -> TonicMasters {
        TonicMasters { tls: Box::new(tls) }
    }

    async fn client(
        &self,
        address: &str,
        source: Option<IpAddr>,
        ping_max: Duration,
    ) -> Result<TonicConnection, Status> {
        let refused = |error: tonic::transport::Error| Status::unavailable(format!("{error:?}"));
        let endpoint = Endpoint::from_shared(format!("https://{address}")).and_then(|e| e.tls_config((self.tls)()));
        let endpoint = endpoint
            .map_err(refused)?
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(ping_max)
            .keep_alive_while_idle(true);
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector.set_local_address(source);
        connector.set_connect_timeout(Some(CONNECT_MAX));
        let socket = Socket::default();
        let recorded = socket.clone();
        let connector = connector.map_response(move |stream: hyper_util::rt::TokioIo<tokio::net::TcpStream>| {
            recorded.set(stream.inner());
            stream
        });
        let channel = endpoint.connect_with_connector(connector).await.map_err(refused)?;
        // A session's first message has all pods of this node, each with the ConfigMaps and Secrets it refers to.
        Ok(TonicConnection { client: DispatchClient::new(channel).max_decoding_message_size(usize::MAX), socket })
    }
}

struct TonicConnection {
    client: DispatchClient<Channel>,
    socket: Socket,
}

#[async_trait]
impl Connection for TonicConnection {
    fn socket(&self) -> Option<Socket> {
        Some(self.socket.clone())
    }

    async fn session(
        mut self: Box<Self>,
        outgoing: mpsc::Receiver<pb::FromWorker>,
    ) -> Result<Incoming<pb::ToWorker>, Status> {
        Ok(Box::pin(self.client.session(ReceiverStream::new(outgoing)).await?.into_inner()))
    }
}

#[async_trait]
impl Masters for TonicMasters {
    async fn connect(&self, address: &str, source: Option<IpAddr>) -> Result<Box<dyn Connection>, Status> {
        Ok(Box::new(self.client(address, source, PING_MAX).await?))
    }

    async fn stream(&self, address: &str, outgoing: mpsc::Receiver<pb::Frame>) -> Result<Incoming<pb::Frame>, Status> {
        let mut client = self.client(address, None, PING_MAX).await?.client;
        Ok(Box::pin(client.stream(ReceiverStream::new(outgoing)).await?.into_inner()))
    }

    async fn bulk_stream(
        &self,
        address: &str,
        outgoing: mpsc::Receiver<pb::Frame>,
    ) -> Result<Incoming<pb::Frame>, Status> {
        let mut client = self.client(address, None, BULK_PING_MAX).await?.client;
        Ok(Box::pin(client.stream(ReceiverStream::new(outgoing)).await?.into_inner()))
    }
}
