//! Sends the requests of the application's probes, and records the leader.

use crate::sources::{self, Source};
use crate::world::{UNDER_WAY_MAX, World};
use crate::{api, application, clients, pod_faults};
use chaos::application::{Event, Probe};
use objects::views::{Ingress, Pod, Service};
use parking_lot::Mutex;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;

/// Like a client that gets several addresses from DNS, a probe tries the next one after this long.
const CONNECT_MAX: Duration = Duration::from_millis(300);
const LEADER_EVERY: Duration = Duration::from_millis(100);
const SOURCES_EVERY: Duration = Duration::from_secs(1);
/// A crash unplugs a host before it ends the pods.
const CRASH_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Prober {
    probe: Probe,
    url: http::Uri,
    /// The addresses of the Ingress or Service, as they were before the first fault.
    addresses: Mutex<Vec<IpAddr>>,
    sources: Mutex<Vec<Source>>,
}

fn parsed<'a>(addresses: impl Iterator<Item = &'a str>) -> Vec<IpAddr> {
    addresses.filter_map(|address| address.parse().ok()).collect()
}

async fn connect(source: Option<&Source>, peer: SocketAddr) -> io::Result<TcpStream> {
    match source {
        Some(source) => source.socket(peer.ip()).await?.connect(peer).await,
        None => TcpStream::connect(peer).await,
    }
}

impl Prober {
    pub(crate) fn new(probe: &Probe) -> io::Result<Prober> {
        let url = outbound::parse_url(&probe.url)?;
        Ok(Prober { url, probe: probe.clone(), addresses: Mutex::default(), sources: Mutex::default() })
    }

    async fn connect(&self, n: u64, source: Option<&Source>) -> io::Result<TcpStream> {
        let (host, port) = outbound::host_and_port(&self.url);
        if self.probe.ingress.is_none() && self.probe.service.is_none() {
            return TcpStream::connect((host, port)).await;
        }
        let (addresses, mut last) = (self.addresses.lock().clone(), io::Error::other("there is no address yet"));
        for i in 0..addresses.len() {
            let connecting = connect(source, (addresses[(n as usize + i) % addresses.len()], port).into());
            // The addresses of a Service are not alternatives, and the kernel repeats the SYN.
            if addresses.len() == 1 || self.probe.service.is_some() {
                return connecting.await;
            }
            match tokio::time::timeout(CONNECT_MAX, connecting).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => last = error,
                Err(_) => last = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(last)
    }

    async fn send(&self, n: u64, source: Option<&Source>) -> Result<(), String> {
        let mut request = http::Request::default();
        *request.uri_mut() = self.url.clone();
        let call = outbound::Call::within(Duration::from_millis(self.probe.timeout.0));
        let response = call.send_over(self.connect(n, source), request).await.map_err(|error| error.to_string())?;
        if response.status().as_u16() >= 400 {
            return Err(format!("HTTP {}", response.status()));
        }
        match &self.probe.contains {
            Some(text) if !String::from_utf8_lossy(response.body()).contains(text) => {
                Err(format!("the response lacks {text:?}"))
            }
            _ => Ok(()),
        }
    }

    async fn find_addresses(&self, world: &World) -> Result<Vec<IpAddr>, String> {
        let get = async |group: &str, resource: &str, name: &str| {
            let found = api::get(world, api::key(group, resource, application::namespace(world), name)).await;
            found.map_err(|status| status.message().to_string())
        };
        if let Some(name) = &self.probe.service {
            let service = get("", "services", name).await?;
            let service = Service::of(&service);
            return Ok(if self.probe.from.is_some() {
                parsed(service.spec().cluster_ips().iter())
            } else {
                parsed(service.status().load_balancer().ingress().iter().map(|entry| entry.ip()))
            });
        }
        let Some(name) = &self.probe.ingress else { return Ok(Vec::new()) };
        let ingress = get("networking.k8s.io", "ingresses", name).await?;
        let mut addresses = parsed(Ingress::of(&ingress).status().load_balancer().ingress().iter().map(|one| one.ip()));
        if let Some(selector) = &self.probe.via {
            let pods = pod_faults::running(world, selector).await?;
            let hosts = parsed(pods.iter().map(|pod| Pod::of(pod).status().host_ip()));
            addresses.retain(|address| hosts.contains(address));
        }
        Ok(addresses)
    }

    /// A pod that is running on a healthy node.
    fn source(&self, world: &World, n: u64) -> Option<Source> {
        let mut sources = self.sources.lock().clone();
        sources.retain(|source| !world.is_harmed(&source.node) && source.process.is_alive());
        sources.get(n.checked_rem(sources.len() as u64)? as usize).cloned()
    }

    async fn try_all(&self, world: &World) -> Result<(), String> {
        *self.addresses.lock() = self.find_addresses(world).await?;
        if let Some(selector) = &self.probe.from {
            let sources = sources::find(world, selector).await?;
            if sources.is_empty() {
                return Err(format!("no pod that matches {selector:?} is running on this host"));
            }
            *self.sources.lock() = sources;
        }
        let n_addresses = self.addresses.lock().len().clamp(1, 10);
        for n in 0..3 * n_addresses as u64 {
            self.send(n, self.source(world, n).as_ref()).await?;
        }
        Ok(())
    }

    /// Why the probe does not succeed at every address, if it does not.
    pub(crate) async fn missing(&self, world: &World) -> Option<String> {
        self.try_all(world).await.err().map(|why| format!("probe {} fails: {why}", self.probe.name))
    }

    /// A request whose own pod or node fails meanwhile is not recorded.
    async fn record(&self, world: &World, n: u64) {
        let source = self.source(world, n);
        if source.is_none() && self.probe.from.is_some() {
            return;
        }
        let (at_us, error) = (world.recorder.now_us(), self.send(n, source.as_ref()).await.err());
        let took_us = world.recorder.now_us() - at_us;
        if error.is_some()
            && let Some(source) = source
        {
            let was_harmed = world.is_harmed(&source.node);
            tokio::time::sleep(CRASH_MAX).await;
            if was_harmed || !source.process.is_alive() {
                return;
            }
        }
        world.recorder.event(&Event::Request { probe: self.probe.name.clone(), at_us, took_us, error });
    }

    async fn follow_sources(&self, world: &World) {
        let Some(selector) = &self.probe.from else { return std::future::pending().await };
        loop {
            tokio::time::sleep(SOURCES_EVERY).await;
            if let Ok(sources) = sources::find(world, selector).await {
                *self.sources.lock() = sources;
            }
        }
    }

    pub(crate) async fn run(self: Arc<Self>, world: Arc<World>, stop: watch::Receiver<bool>) {
        let one = |n: u64| {
            let (prober, world) = (self.clone(), world.clone());
            async move { prober.record(&world, n).await }
        };
        tokio::select! {
            () = clients::at_rate(&world, self.probe.rate, UNDER_WAY_MAX, stop, one) => {}
            () = self.follow_sources(&world) => {}
        }
    }
}

pub(crate) async fn leaders(world: Arc<World>, stop: watch::Receiver<bool>) {
    let mut last = None;
    while !*stop.borrow() {
        let (at_us, leader) = (world.recorder.now_us(), world.leader().await);
        if leader != last {
            world.recorder.event(&Event::Leader { at_us, leader: leader.clone() });
            last = leader;
        }
        tokio::time::sleep(LEADER_EVERY).await;
    }
}
