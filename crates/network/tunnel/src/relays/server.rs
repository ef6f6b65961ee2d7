//! The relay of a worker that the operator has chosen for it.

use super::Identity;
use crate::Member;
use mesh::config::Config;
use packet_relay::{Access, Relay};
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Beyond this number, the address that has the most handshakes loses its oldest.
const HANDSHAKES_MAX: usize = 256;

#[derive(Clone)]
pub(super) struct Server {
    pub(super) relay: Arc<Relay>,
    pub(super) identity: Identity,
    pub(super) config: watch::Receiver<Arc<Config>>,
}

pub(super) fn listen() -> io::Result<TcpListener> {
    let bind = |any: IpAddr| {
        let address = SocketAddr::new(any, mesh::PORT);
        let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
        if any.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        socket.listen(1_024)?;
        TcpListener::from_std(socket.into())
    };
    bind(Ipv6Addr::UNSPECIFIED.into()).or_else(|_| bind(Ipv4Addr::UNSPECIFIED.into()))
}

fn access(config: &Config, name: &str, generation: u64) -> Access {
    let is_peer = config.peers.iter().any(|peer| peer.name == name && generation >= peer.generation);
    match config.relaying {
        Some(relaying) if is_peer || name == config.name && generation >= config.generation => Access::Data(relaying),
        _ => Access::Denied,
    }
}

impl Server {
    pub(super) async fn run(self, listener: TcpListener) {
        let (handshakes, mut connections) = (fairness::Unauthenticated::new(HANDSHAKES_MAX), JoinSet::new());
        loop {
            let Ok((stream, from)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            while connections.try_join_next().is_some() {}
            connections.spawn(self.clone().serve(stream, from.ip().to_canonical(), handshakes.clone()));
            // A displaced connection must close before the next one is accepted.
            tokio::task::yield_now().await;
        }
    }

    async fn serve(self, stream: TcpStream, from: IpAddr, handshakes: fairness::Unauthenticated) -> io::Result<()> {
        let handshake = async {
            packet_relay::configure_socket(&stream)?;
            let mut config = self.identity.read(|credentials, dir| credentials.server(dir)).await?;
            config.alpn_protocols = vec![mesh::frame::ALPN.into()];
            TlsAcceptor::from(Arc::new(config)).accept(BufReader::with_capacity(16 << 10, stream)).await
        };
        let stream = handshakes.accept(from).unless_displaced(tokio::time::timeout(HANDSHAKE_MAX, handshake)).await;
        let stream = stream.ok_or(io::ErrorKind::ConnectionAborted)???;
        if let Member::Worker { name, generation } = self.identity.peer(stream.get_ref().1)? {
            self.relay.serve(stream, &name, from, || access(&self.config.borrow(), &name, generation)).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mesh::config::{Peer, Relaying};

    #[test]
    fn only_current_certificates_of_peers_are_admitted() {
        let key = mesh::PublicKey([1; 32]);
        let peer = Peer {
            name: "a".into(),
            key,
            subnets: Vec::new(),
            endpoints: Vec::new(),
            generation: 2,
            unproven: Vec::new(),
        };
        let config = Config { peers: vec![peer], relaying: Some(Relaying::default()), ..Config::default() };
        let admitted = [("a", 2), ("a", 1), ("b", 2)].map(|(name, n)| access(&config, name, n) != Access::Denied);
        assert_eq!(admitted, [true, false, false]);
    }
}
