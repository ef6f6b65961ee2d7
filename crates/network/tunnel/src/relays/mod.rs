//! This node's connections to relays, and what they show about its public endpoint.

mod client;
mod server;

use crate::{Credentials, Member};
use client::{Client, Connection};
use mesh::config::Config;
use mesh::datagram::{Datagram, REFLECT_BYTES};
use mesh::frame::{Frame, Header, Welcome};
use mesh::paths::RelayId;
use mesh::status;
use packet_relay::Relay;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_rustls::rustls::CommonState;
use tokio_util::task::AbortOnDropHandle;

pub(crate) enum Event {
    Connected(RelayId, Connection),
    Frame(RelayId, Frame),
}

#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) credentials: Arc<dyn Credentials>,
    pub(crate) data_dir: Arc<Path>,
}

impl Identity {
    /// A stalled disk must not stop the packets.
    async fn read<T: Send + 'static>(&self, read: fn(&dyn Credentials, &Path) -> io::Result<T>) -> io::Result<T> {
        let own = self.clone();
        tokio::task::spawn_blocking(move || read(&*own.credentials, &own.data_dir)).await?
    }

    fn peer(&self, tls: &CommonState) -> io::Result<Member> {
        let certificate = tls.peer_certificates().and_then(<[_]>::first);
        Ok(certificate.and_then(|der| self.credentials.member(der)).ok_or(io::ErrorKind::PermissionDenied)?)
    }
}

pub(crate) struct Relays {
    client: Client,
    /// By the elements of `Config::relay_connections`.
    tasks: BTreeMap<(String, usize), AbortOnDropHandle<()>>,
    connections: BTreeMap<RelayId, Connection>,
    /// The nonces of the reflection requests without a response.
    reflecting: BTreeMap<u64, RelayId>,
    config: watch::Sender<Arc<Config>>,
    pub(crate) own: Arc<Relay>,
    server: Option<AbortOnDropHandle<()>>,
}

impl Relays {
    pub(crate) fn new(identity: Identity, events: mpsc::Sender<Event>) -> Relays {
        let config = watch::Sender::default();
        Relays {
            client: Client { identity, events, connected: watch::Sender::default(), config: config.subscribe() },
            tasks: BTreeMap::new(),
            connections: BTreeMap::new(),
            reflecting: BTreeMap::new(),
            config,
            own: Arc::default(),
            server: None,
        }
    }

    /// An error concerns only this node's own relay.
    pub(crate) fn configure(&mut self, config: &Arc<Config>) -> io::Result<()> {
        self.config.send_replace(config.clone());
        let wanted = config.relay_connections();
        self.tasks.retain(|connection, _| wanted.contains(connection));
        for (address, number) in wanted {
            let start = || AbortOnDropHandle::new(tokio::spawn(self.client.clone().run(address.clone())));
            self.tasks.entry((address.clone(), number)).or_insert_with(start);
        }
        if config.relaying.is_none() {
            self.server = None;
        } else if self.server.is_none() {
            let (identity, config) = (self.client.identity.clone(), self.config.subscribe());
            let server = server::Server { relay: self.own.clone(), identity, config };
            self.server = Some(AbortOnDropHandle::new(tokio::spawn(server.run(server::listen()?))));
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, id: RelayId, connection: Connection) {
        self.connections.insert(id, connection);
    }

    pub(crate) fn update(&mut self, id: RelayId, welcome: Welcome) {
        self.connections.entry(id).and_modify(|connection| connection.welcome = welcome);
    }

    /// Forgets the closed connections, and returns whether each of the others carries data.
    pub(crate) fn prune(&mut self) -> BTreeMap<RelayId, bool> {
        self.connections.retain(|_, connection| !connection.is_closed());
        self.connections.iter().map(|(id, connection)| (*id, connection.welcome.carries_data)).collect()
    }

    /// Returns whether the frame was queued.
    pub(crate) fn send(&self, id: RelayId, header: &Header, payload: &[u8]) -> bool {
        self.connections.get(&id).is_some_and(|connection| connection.send(header, payload))
    }

    /// The requests for this node's public endpoint, with their destinations.
    pub(crate) fn reflect(&mut self) -> Vec<(SocketAddr, Vec<u8>)> {
        for id in std::mem::take(&mut self.reflecting).into_values() {
            self.connections.entry(id).and_modify(|connection| connection.reflected = None);
        }
        let mut requests = Vec::new();
        for (id, Connection { address, welcome, .. }) in &self.connections {
            let nonce = rand::random();
            self.reflecting.insert(nonce, *id);
            requests.push((*address, Datagram::Reflect { ticket: welcome.ticket, nonce }.encode(REFLECT_BYTES)));
        }
        requests
    }

    /// Returns whether a request was waiting for this response.
    pub(crate) fn reflected(&mut self, nonce: u64, address: SocketAddr) -> bool {
        let Some(id) = self.reflecting.remove(&nonce) else { return false };
        self.connections.entry(id).and_modify(|connection| connection.reflected = Some(address));
        true
    }

    /// The tunnel's own port is right behind a NAT that keeps or forwards it, also if no relay responds over UDP.
    pub(crate) fn public_endpoints(&self) -> impl Iterator<Item = SocketAddr> {
        let guessed = self.connections.values().map(|one| SocketAddr::new(one.welcome.seen_at, mesh::PORT));
        guessed.chain(self.connections.values().filter_map(|one| one.reflected))
    }

    /// The tunnel's port at each address where this node reaches the member of this name. A master and the worker on its
    /// host have the same name.
    pub(crate) fn endpoints_of(&self, name: &str) -> impl Iterator<Item = SocketAddr> {
        let connections = self.connections.values().filter(move |connection| connection.name == name);
        connections.map(|connection| SocketAddr::new(connection.address.ip(), mesh::PORT))
    }

    pub(crate) fn name(&self, id: RelayId) -> Option<String> {
        self.connections.get(&id).map(|connection| connection.name.clone())
    }

    pub(crate) fn status(&self) -> Vec<status::Relay> {
        let status = |one: &Connection| status::Relay {
            name: one.name.clone(),
            address: one.address,
            carries_data: one.welcome.carries_data,
            reflected: one.reflected,
        };
        self.connections.values().map(status).collect()
    }
}
