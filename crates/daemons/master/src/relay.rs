//! A master's relay for the encrypted network. It uses the number of the API port, in TCP and in UDP.

use front::listen::{CertifiedStream, Protocol};
use futures::future::BoxFuture;
use mesh::config::Relaying;
use netplan::registration::Registration;
use objects::encryption::Settings;
use objects::{Key, registry};
use packet_relay::{Access, Relay};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Notify;

const BIND_RETRY: Duration = Duration::from_secs(30);

pub(crate) struct MasterRelay {
    relay: Relay,
    store: Store,
    name: String,
    is_used: Notify,
}

impl MasterRelay {
    pub(crate) fn new(store: Store, name: String) -> Arc<MasterRelay> {
        Arc::new(MasterRelay { relay: Relay::default(), store, name, is_used: Notify::new() })
    }

    /// This reads the local state, so it needs no quorum.
    fn access(&self, node: &str) -> Access {
        let view = self.store.view();
        if view.get(&Key::new(registry::NODE, "", node)).and_then(|node| Registration::of(node)).is_none() {
            return Access::Denied;
        }
        let settings = Settings::of(&view);
        if settings.relays.as_ref().is_some_and(|names| !names.contains(&self.name)) {
            return Access::Probes;
        }
        Access::Data(Relaying { bytes_per_second: settings.relay_bytes_per_second })
    }

    /// Reports their public endpoints to workers. The port stays closed until the first worker connects to the relay.
    pub(crate) async fn reflect(self: Arc<Self>, address: String) {
        self.is_used.notified().await;
        let socket = loop {
            match UdpSocket::bind(&address).await {
                Ok(socket) => break socket,
                Err(error) => {
                    tracing::warn!(address, %error, "cannot listen on UDP; fewer workers will find direct paths")
                }
            }
            tokio::time::sleep(BIND_RETRY).await;
        };
        let mut request = [0; mesh::datagram::BYTES_MAX];
        loop {
            if let Ok((size, source)) = socket.recv_from(&mut request).await
                && let Some(response) = self.relay.reflect(&request[..size], source)
                && let Err(error) = socket.send_to(&response, source).await
            {
                tracing::debug!(%source, %error, "cannot report a public endpoint");
            }
        }
    }

    pub(crate) fn add_metrics(&self, scrape: &mut telemetry::Scrape) {
        let counts = self.relay.counts();
        for (name, help, value) in [
            ("balsa_relay_connections", "Workers that are connected to this relay.", counts.connections as u64),
            ("balsa_relay_forwarded_bytes_total", "Bytes that this relay passed on.", counts.forwarded_bytes),
            ("balsa_relay_dropped_frames_total", "Frames that this relay dropped.", counts.dropped_frames),
        ] {
            scrape.add(name, help, &[], value as f64);
        }
    }
}

impl Protocol for MasterRelay {
    fn name(&self) -> &[u8] {
        mesh::frame::ALPN
    }

    fn configure(&self, socket: &TcpStream) -> std::io::Result<()> {
        packet_relay::configure_socket(socket)
    }

    fn serve(
        self: Arc<Self>,
        stream: CertifiedStream,
        client: Arc<pki::Presented>,
        from: IpAddr,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let Some(node) = client.identity.node() else { return };
            self.is_used.notify_one();
            self.relay.serve(stream, node, from, || self.access(node)).await;
        })
    }
}
