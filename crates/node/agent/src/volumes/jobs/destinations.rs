//! The one check of the connections that a job makes to a tenant's repository.
//!
//! The worker resolves a name and rejects its own loopback and link-local addresses. A master applies the NetworkPolicies,
//! because only it knows the pods of all nodes. The connection then goes to the very address that was checked.

use crate::volumes::State;
use objects::destination::service_of;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use volume_protocol::{Destination, Error, Job, Request, Response, check_address};

const LOOKUP_MAX: Duration = Duration::from_secs(15);
/// Of each IP family.
const ADDRESSES_MAX: usize = 2;
/// A permission is asked for again after this.
const FRESH_FOR: Duration = Duration::from_secs(10);
/// It still counts while no master responds.
const KEPT_FOR: Duration = Duration::from_secs(600);
/// A repository chooses the addresses, so this bounds the masters' work and the size of the cache.
const ASK_EVERY: Duration = Duration::from_millis(100);

pub(super) struct Checked {
    state: Arc<State>,
    job: Job,
    allowed: Mutex<BTreeMap<Destination, (Instant, SocketAddr)>>,
}

fn is_local(address: IpAddr) -> bool {
    !std::net::UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

async fn look_up(host: &str, port: u16) -> Result<Vec<IpAddr>, Error> {
    let found = tokio::time::timeout(LOOKUP_MAX, tokio::net::lookup_host((host, port))).await;
    let found = found.unwrap_or_else(|late| Err(late.into()));
    let found = found.map_err(|error| Error::Unavailable(format!("cannot resolve {host}: {error}")))?;
    let mut chosen: Vec<IpAddr> = Vec::new();
    for address in found.map(|address| address.ip().to_canonical()) {
        check_address(address)?;
        if chosen.iter().filter(|other| other.is_ipv4() == address.is_ipv4()).count() < ADDRESSES_MAX {
            chosen.push(address);
        }
    }
    Ok(chosen)
}

impl Checked {
    pub(super) fn new(state: Arc<State>, job: Job) -> Checked {
        Checked { state, job, allowed: Mutex::default() }
    }

    async fn ask(&self, to: Destination) -> Result<SocketAddr, Error> {
        let mut allowed = self.allowed.lock().await;
        allowed.retain(|_, (at, _)| at.elapsed() < KEPT_FOR);
        let earlier = allowed.get(&to).copied();
        if let Some((at, address)) = earlier
            && at.elapsed() < FRESH_FOR
        {
            return Ok(address);
        }
        let request = crate::volumes::calls::about_job(&self.state, &self.job, Request::Connect(to.clone()));
        match tokio::join!(request, tokio::time::sleep(ASK_EVERY)).0 {
            Ok(Response::Address(address)) => {
                allowed.insert(to, (Instant::now(), address));
                Ok(address)
            }
            Ok(_) => Err("the master's response is invalid".into()),
            Err(Error::Unavailable(_)) if let Some((_, address)) = earlier => Ok(address),
            // The job ends by itself, and may still remove its lock.
            Err(Error::Withdrawn) if let Some((_, address)) = earlier => Ok(address),
            Err(error) => Err(error),
        }
    }
}

#[async_trait::async_trait]
impl disks::restic::Destinations for Checked {
    async fn resolve(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, Error> {
        let (found, port) = if service_of(host).is_some() {
            let endpoint = self.ask(Destination { host: host.into(), port, is_local: false }).await?;
            (vec![endpoint.ip()], endpoint.port())
        } else {
            (look_up(host, port).await?, port)
        };
        // A user can write any address into an EndpointSlice, and only the worker knows all of its own.
        let mut addresses = Vec::new();
        for address in found {
            addresses
                .push(self.ask(Destination { host: address.to_string(), port, is_local: is_local(address) }).await?);
        }
        Ok(addresses)
    }
}
