//! The event loop of the tunnel process.

use crate::control::{self, EXCHANGE_MAX, Request, SOCKET, Settings};
use crate::kernel::Kernel;
use crate::relays::{self, Identity, Relays};
use crate::socket::{Arrival, Port};
use crate::transport::Transport;
use crate::userspace::Userspace;
use crate::{Batch, Credentials};
use mesh::frame::{Frame, Header};
use mesh::paths::{POLL_EVERY, Path};
use mesh::status::{self, Status};
use mesh::{DEVICE, PORT, PublicKey, datagram};
use serde_json::{Value, to_value};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

const IDLE_TICK: Duration = Duration::from_secs(1);
/// Each can hold 64 KiB.
const RELAY_EVENTS_MAX: usize = 16;
/// The loop lets the connections to relays run after this many events.
const EVENTS_PER_TURN: u32 = 4;

type Call = (Request, oneshot::Sender<Result<Value, String>>);

enum Backend {
    Kernel(Box<Kernel>),
    Userspace(Box<Userspace>),
}

enum Event {
    Call(Call),
    Datagrams(io::Result<Arrival>),
    Relay(relays::Event),
    Readable,
    Tick,
}

struct Tunnel {
    transport: Transport,
    backend: Backend,
    relay_events: mpsc::Receiver<relays::Event>,
    buffer: Vec<u8>,
}

fn failed(action: String, remedy: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot {action}: {error}; {remedy}"))
}

/// The body of `balsa tunnel`. After an error, the worker starts another process.
pub async fn run(run_dir: &std::path::Path, credentials: Arc<dyn Credentials>) -> io::Result<()> {
    let (sender, mut calls) = mpsc::channel(4);
    tokio::spawn(accept(listen(run_dir)?, sender));
    while let Some((request, response)) = calls.recv().await {
        let opened = match &request {
            Request::Apply(settings) => Tunnel::open(settings, credentials.clone()),
            _ => Err(io::Error::other("the tunnel is not configured yet")),
        };
        match opened {
            Ok(tunnel) => return tunnel.run((request, response), calls).await,
            Err(error) => drop(response.send(Err(error.to_string()))),
        }
    }
    Ok(())
}

fn listen(run_dir: &std::path::Path) -> io::Result<UnixListener> {
    let temporary = run_dir.join(format!("tunnel-{:x}.sock", rand::random::<u32>()));
    let listener = UnixListener::bind(&temporary)?;
    std::fs::set_permissions(&temporary, std::fs::Permissions::from_mode(0o600))?;
    std::fs::rename(temporary, run_dir.join(SOCKET))?;
    Ok(listener)
}

async fn accept(listener: UnixListener, calls: mpsc::Sender<Call>) {
    let respond = |mut stream: UnixStream, calls: mpsc::Sender<Call>| async move {
        let (request, (sender, response)) = (control::read(&mut stream).await.ok()?, oneshot::channel());
        calls.send((request, sender)).await.ok()?;
        control::write(&mut stream, &response.await.ok()?).await.ok()
    };
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(timeout(EXCHANGE_MAX, respond(stream, calls.clone())))),
            Err(_) => tokio::time::sleep(POLL_EVERY).await,
        }
    }
}

impl Backend {
    fn handshake_age(&self, key: PublicKey) -> Option<Duration> {
        match self {
            Backend::Kernel(kernel) => kernel.handshake_age(key),
            Backend::Userspace(userspace) => userspace.sessions.handshake_age(key),
        }
    }

    async fn readable(&self) -> io::Result<()> {
        match self {
            Backend::Kernel(kernel) => kernel.readable().await,
            Backend::Userspace(userspace) => userspace.readable().await,
        }
    }
}

impl Tunnel {
    fn open(settings: &Settings, credentials: Arc<dyn Credentials>) -> io::Result<Tunnel> {
        let backend = match settings.backend {
            status::Backend::Kernel => Kernel::open().map(Box::new).map(Backend::Kernel),
            status::Backend::Userspace => Userspace::open(&settings.key).map(Box::new).map(Backend::Userspace),
        };
        let backend =
            backend.map_err(failed(format!("open the device {DEVICE}"), "load the kernel module wireguard or tun"))?;
        let port = Port::open(matches!(backend, Backend::Kernel(_)))
            .map_err(failed(format!("use UDP port {PORT}"), "stop the program that has it"))?;
        let (sender, relay_events) = mpsc::channel(RELAY_EVENTS_MAX);
        let relays = Relays::new(Identity { credentials, data_dir: settings.data_dir.as_path().into() }, sender);
        let transport = Transport::new(port, relays, &settings.key);
        Ok(Tunnel { transport, backend, relay_events, buffer: vec![0; 1 << 16] })
    }

    async fn run(mut self, first: Call, mut calls: mpsc::Receiver<Call>) -> io::Result<()> {
        let (started, mut event, mut n_events) = (Instant::now(), Event::Call(first), 0_u32);
        let (mut ticked, mut timer) = (started, std::pin::pin!(sleep_until(started)));
        loop {
            self.transport.now = started.elapsed();
            if matches!(event, Event::Tick) {
                ticked = Instant::now();
            }
            self.handle(event).await?;
            let due = ticked + if self.transport.is_active() { POLL_EVERY } else { IDLE_TICK };
            if timer.deadline() != due {
                timer.as_mut().reset(due);
            }
            n_events = n_events.wrapping_add(1);
            if n_events.is_multiple_of(EVENTS_PER_TURN) {
                tokio::task::yield_now().await;
            }
            event = tokio::select! {
                Some(call) = calls.recv() => Event::Call(call),
                arrival = self.transport.port.receive(&mut self.buffer) => Event::Datagrams(arrival),
                Some(event) = self.relay_events.recv() => Event::Relay(event),
                ready = self.backend.readable() => ready.map(|()| Event::Readable)?,
                () = &mut timer => Event::Tick,
            };
        }
    }

    async fn handle(&mut self, event: Event) -> io::Result<()> {
        if matches!(event, Event::Tick) {
            self.transport.tick();
        }
        match (event, &mut self.backend) {
            (Event::Call((request, response)), _) => {
                drop(response.send(self.respond(request).await.map_err(|error| error.to_string())));
            }
            (Event::Datagrams(Ok(arrival)), _) => self.receive(arrival),
            (Event::Datagrams(Err(_)), _) => self.transport.dropped.malformed += 1,
            (Event::Relay(event), _) => self.receive_relayed(event),
            (Event::Readable, Backend::Kernel(kernel)) => kernel.read(&mut self.buffer, &mut self.transport),
            (Event::Readable, Backend::Userspace(userspace)) => userspace.read(&mut self.transport)?,
            (Event::Tick, Backend::Kernel(kernel)) => kernel.tick(&mut self.transport).await?,
            (Event::Tick, Backend::Userspace(userspace)) => userspace.tick(&mut self.transport),
        }
        if let Backend::Userspace(userspace) = &mut self.backend {
            userspace.flush(&mut self.transport);
        }
        Ok(())
    }

    fn receive(&mut self, Arrival { source, local, range, stride }: Arrival) {
        self.transport.arrived_at = local;
        for message in (Batch { bytes: &self.buffer[range], stride }).messages() {
            match &mut self.backend {
                Backend::Userspace(userspace) if !message.starts_with(&[datagram::MAGIC]) => {
                    userspace.receive_direct(source, message, &mut self.transport);
                }
                _ => self.transport.receive(Path::Direct(source), message),
            }
        }
    }

    fn receive_relayed(&mut self, event: relays::Event) {
        let transport = &mut self.transport;
        let (id, Frame { header, payload }) = match event {
            relays::Event::Frame(id, frame) => (id, frame),
            relays::Event::Connected(id, connection) => {
                transport.relays.add(id, connection);
                transport.discover();
                return transport.tick();
            }
        };
        match header {
            Header::Welcome(welcome) => transport.relays.update(id, welcome),
            Header::Register => transport.dropped.malformed += 1,
            Header::Probe { .. } => transport.receive(Path::Relay(id), &payload),
            Header::Data { peer, stride } => {
                let Some(sender) = transport.key_of(&peer) else { return transport.dropped.unauthenticated += 1 };
                for message in payload.chunks(stride.get().into()) {
                    match &mut self.backend {
                        Backend::Kernel(kernel) => kernel.receive_relayed(sender, message, transport),
                        Backend::Userspace(userspace) => userspace.receive_relayed(sender, message, transport),
                    }
                }
            }
        }
    }

    async fn respond(&mut self, request: Request) -> io::Result<Value> {
        Ok(match request {
            Request::Apply(settings) => to_value(self.configure(*settings).await?)?,
            Request::Findings => to_value(self.transport.findings(|key| self.backend.handshake_age(key)))?,
            Request::Status => to_value(self.status())?,
            Request::Activate => {
                self.transport.activate_all();
                Value::Null
            }
        })
    }

    async fn configure(&mut self, Settings { key, config, .. }: Settings) -> io::Result<Option<String>> {
        let config = Arc::new(config);
        self.transport.configure(&key, &config);
        match &mut self.backend {
            Backend::Kernel(kernel) => kernel.configure(&key, &config).await?,
            Backend::Userspace(userspace) => userspace.configure(&key, &config),
        }
        let relaying = self.transport.relays.configure(&config);
        Ok(relaying.err().map(|error| format!("cannot relay on TCP port {PORT}: {error}")))
    }

    fn status(&self) -> Status {
        let transport = &self.transport;
        let backend = match self.backend {
            Backend::Kernel(_) => status::Backend::Kernel,
            Backend::Userspace(_) => status::Backend::Userspace,
        };
        let peers = transport.peers(|key| self.backend.handshake_age(key));
        let exceptions = transport.config.exceptions.clone();
        Status { backend, peers, relays: transport.relays.status(), dropped: transport.dropped, exceptions }
    }
}
