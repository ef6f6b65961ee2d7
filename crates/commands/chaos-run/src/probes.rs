//! Sends the requests of the application's probes, and records the leader.

use crate::world::{UNDER_WAY_MAX, World};
use crate::{api, application, clients};
use chaos::application::{Event, Probe};
use objects::views::Ingress;
use parking_lot::Mutex;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;

/// Like a client that gets several addresses from DNS, a probe tries the next one after this long.
const CONNECT_MAX: Duration = Duration::from_millis(300);
const LEADER_EVERY: Duration = Duration::from_millis(100);

pub(crate) struct Prober {
    probe: Probe,
    url: http::Uri,
    /// The addresses of the Ingress, as they were before the first fault.
    addresses: Mutex<Vec<IpAddr>>,
}

impl Prober {
    pub(crate) fn new(probe: &Probe) -> io::Result<Prober> {
        Ok(Prober { url: outbound::parse_url(&probe.url)?, probe: probe.clone(), addresses: Mutex::default() })
    }

    async fn connect(&self, n: u64) -> io::Result<TcpStream> {
        let (host, port) = outbound::host_and_port(&self.url);
        if self.probe.ingress.is_none() {
            return TcpStream::connect((host, port)).await;
        }
        let (addresses, mut last) = (self.addresses.lock().clone(), io::Error::other("the Ingress has no address"));
        for i in 0..addresses.len() {
            let address = addresses[(n as usize + i) % addresses.len()];
            match tokio::time::timeout(CONNECT_MAX, TcpStream::connect((address, port))).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => last = error,
                Err(_) => last = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(last)
    }

    async fn send(&self, n: u64) -> Result<(), String> {
        let mut request = http::Request::default();
        *request.uri_mut() = self.url.clone();
        let call = outbound::Call::within(Duration::from_millis(self.probe.timeout.0));
        let response = call.send_over(self.connect(n), request).await.map_err(|error| error.to_string())?;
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

    /// Why the probe does not succeed at every address, if it does not.
    pub(crate) async fn missing(&self, world: &World) -> Option<String> {
        let failed = |why: &str| Some(format!("probe {} fails: {why}", self.probe.name));
        if let Some(name) = &self.probe.ingress {
            let ingress =
                match api::get(world, api::key("networking.k8s.io", "ingresses", application::namespace(world), name))
                    .await
                {
                    Ok(ingress) => ingress,
                    Err(status) => return failed(status.message()),
                };
            let entries = Ingress::of(&ingress).status().load_balancer().ingress().iter();
            *self.addresses.lock() = entries.filter_map(|entry| entry.ip().parse().ok()).collect();
        }
        let n_addresses = self.addresses.lock().len().clamp(1, 10);
        for n in 0..3 * n_addresses as u64 {
            if let Err(why) = self.send(n).await {
                return failed(&why);
            }
        }
        None
    }

    pub(crate) async fn run(self: Arc<Self>, world: Arc<World>, stop: watch::Receiver<bool>) {
        let one = |n: u64| {
            let (prober, world) = (self.clone(), world.clone());
            async move {
                let (at_us, error) = (world.recorder.now_us(), prober.send(n).await.err());
                let (probe, took_us) = (prober.probe.name.clone(), world.recorder.now_us() - at_us);
                world.recorder.event(&Event::Request { probe, at_us, took_us, error });
            }
        };
        clients::at_rate(&world, self.probe.rate, UNDER_WAY_MAX, stop, one).await;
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
