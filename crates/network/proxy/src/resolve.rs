//! Finds the addresses of an upstream. Those of a name outside the cluster are checked for each request.

use super::Shared;
use super::call::Failure;
use fairness::Turns;
use http::StatusCode;
use netplan::routes::Upstream;
use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};

/// Each lookup blocks a thread, for as long as the name's servers take.
const LOOKUPS_MAX: usize = 256;
const LOOKUPS_PER_NAMESPACE_MAX: usize = 16;

pub(super) const DENIED: Failure = (
    StatusCode::SERVICE_UNAVAILABLE,
    "the destination is a reserved address, or a NetworkPolicy applies; see the annotation balsa.dev/allow-proxy-from\n",
);

pub(super) struct Resolver(Turns);

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver(Turns::new(LOOKUPS_MAX, LOOKUPS_PER_NAMESPACE_MAX))
    }
}

impl Resolver {
    async fn look_up(&self, namespace: &str, host: &str, port: u16) -> Vec<SocketAddr> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return vec![SocketAddr::new(address, port)];
        }
        let (turn, name) = (self.0.take(namespace).await, (host.to_string(), port));
        let lookup = move || {
            let _turn = turn;
            name.to_socket_addrs().map(Vec::from_iter).unwrap_or_default()
        };
        tokio::task::spawn_blocking(lookup).await.unwrap_or_default()
    }
}

/// An address counts as this host's unless the kernel reports that it is not.
fn is_local(address: IpAddr) -> bool {
    !UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

pub(super) async fn targets<'a>(upstream: &'a Upstream, shared: &Shared) -> Result<Cow<'a, [SocketAddr]>, Failure> {
    if upstream.is_denied {
        return Err(DENIED);
    }
    let Some((host, port)) = &upstream.outside else { return Ok(upstream.targets.as_slice().into()) };
    let namespace = &upstream.origin.namespace;
    let mut found = Box::pin(shared.resolver.look_up(namespace, host, *port)).await;
    let (destinations, n_found) = (shared.routes.read().destinations.clone(), found.len());
    found.retain(|target| destinations.allows(namespace, *target, is_local));
    if found.is_empty() && n_found > 0 {
        return Err(DENIED);
    }
    if found.iter().any(SocketAddr::is_ipv4) {
        found.retain(SocketAddr::is_ipv4);
    }
    Ok(found.into())
}
