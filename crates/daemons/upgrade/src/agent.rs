//! `balsa upgrade agent`: serves the upgrade protocol to the cluster's administrators.

use crate::callers::Callers;
use crate::host::{Host, Local};
use crate::installation::Installation;
use crate::package;
use crate::protocol::{APPROVED, Action, ORDER_HEADER, Order, PORT, Role, Status};
use anyhow::{Context, Result, bail, ensure};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use cli_support::rest::Rest;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use member::files::DataDir;
use objects::ValueExt;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio_rustls::server::TlsStream;

const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
const CONNECTION_MAX: Duration = Duration::from_secs(1_800);
/// Connections whose client is not known to be an administrator.
const STRANGERS_MAX: usize = 256;
const CHECK_EVERY: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Configuration of this host's master. Ignored if the file does not exist.
    #[arg(long, default_value = "/etc/balsa/master.yaml")]
    master_config: PathBuf,
    /// Configuration of this host's worker. Ignored if the file does not exist.
    #[arg(long, default_value = "/etc/balsa/worker.yaml")]
    worker_config: PathBuf,
    /// TCP port on the member's address.
    #[arg(long, default_value_t = PORT)]
    port: u16,
    /// Directory that contains the installed `usr`.
    #[arg(long, default_value = "/")]
    root: PathBuf,
    /// Directory for the agent's state and the replaced files.
    #[arg(long, default_value = "/var/lib/balsa-upgrade")]
    state_dir: PathBuf,
    /// Shell command that stops the member and starts it again. It has the variables ROLE, NAME and PROGRAM.
    // A plain restart waits for the member to report its start, so a build that hangs would delay its own rollback.
    #[arg(
        long,
        default_value = "systemctl daemon-reload && systemctl stop balsa-$ROLE && systemctl start --no-block balsa-$ROLE"
    )]
    restart: String,
}

struct Agent {
    members: Vec<Local>,
    host: Arc<Mutex<Host>>,
    callers: Callers,
}

impl Agent {
    /// The work continues if the caller disconnects.
    async fn on_host<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Host) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let mut host = self.host.clone().lock_owned().await;
        tokio::task::spawn_blocking(move || work(&mut host)).await?
    }

    async fn perform(&self, request: Request<Body>) -> Result<Status> {
        let path = request.uri().path().strip_prefix("/v1/").unwrap_or("").to_string();
        let found = self.members.iter().find_map(|local| Some((local.clone(), path.strip_prefix(&local.id())?)));
        let (local, rest) = found.context("this host does not run that member")?;
        let action = Action::ALL.into_iter().find(|action| rest.strip_prefix('/') == Some(action.name()));
        let own = local.clone();
        match (request.method(), action) {
            (&Method::GET, None) if rest.is_empty() => {}
            (&Method::POST, Some(Action::Install)) => {
                let header = request.headers().get(ORDER_HEADER).context("the request has no order")?;
                let order: Order = serde_json::from_slice(header.as_bytes())?;
                let package = axum::body::to_bytes(request.into_body(), package::BYTES_MAX).await?;
                require_approval(&local, &order.digest).await?;
                self.on_host(move |host| host.install(&own, &order, &package)).await?;
            }
            (&Method::POST, Some(Action::Commit)) => self.on_host(move |host| host.commit(&own)).await?,
            (&Method::POST, Some(Action::RollBack)) => self.on_host(Host::roll_back).await?,
            (&Method::POST, Some(Action::Release)) => {
                require_approval(&local, "finish").await?;
                self.on_host(move |host| host.release(&own)).await?;
            }
            _ => bail!("this agent does not know the request"),
        }
        self.on_host(move |host| host.status(&local)).await
    }

    /// Returns the connection of a client, and the reason if it is rejected.
    async fn authenticate(&self, local: &Local, stream: TcpStream) -> Result<(TlsStream<TcpStream>, Option<String>)> {
        let handshake = async {
            // An idle connection must not cost the reading of files.
            ensure!(stream.peek(&mut [0]).await? > 0, "the client sent nothing");
            // The member renews its certificate and CAs, so they are read for each connection.
            let mut tls = pki::tls::server(&local.dir.credential(local.role.name())?, &local.dir.ca()?, true)?;
            tls.alpn_protocols.clear();
            anyhow::Ok(tokio_rustls::TlsAcceptor::from(Arc::new(tls)).accept(stream).await?)
        };
        let stream = tokio::time::timeout(HANDSHAKE_MAX, handshake).await??;
        let certificate =
            stream.get_ref().1.peer_certificates().and_then(<[_]>::first).context("no client certificate")?;
        let verdict = self.callers.authorize(local, &pki::Presented::parse(certificate)?).await;
        Ok((stream, verdict.err().map(|error| format!("{error:#}"))))
    }

    async fn respond(&self, request: Request<Incoming>, rejection: Option<&str>) -> Response {
        if let Some(why) = rejection {
            return (StatusCode::FORBIDDEN, why.to_string()).into_response();
        }
        match self.perform(request.map(Body::new)).await.and_then(|status| Ok(serde_json::to_vec(&status)?)) {
            Ok(status) => status.into_response(),
            Err(error) => (StatusCode::CONFLICT, format!("{error:#}")).into_response(),
        }
    }

    async fn serve_request(&self, stream: TlsStream<TcpStream>, rejection: Option<&str>) -> Result<()> {
        let respond = |request| async move { Ok::<_, Infallible>(self.respond(request, rejection).await) };
        let mut server = hyper::server::conn::http1::Builder::new();
        let served = server
            .keep_alive(false)
            .serve_connection(hyper_util::rt::TokioIo::new(stream), hyper::service::service_fn(respond));
        Ok(tokio::time::timeout(if rejection.is_none() { CONNECTION_MAX } else { HANDSHAKE_MAX }, served).await??)
    }

    async fn serve(self: Arc<Self>, local: Local, stream: TcpStream, ticket: fairness::Ticket) -> Result<()> {
        let admitted = async {
            match self.authenticate(&local, stream).await? {
                (stream, None) => Ok(Some(stream)),
                (stream, Some(why)) => self.serve_request(stream, Some(&why)).await.map(|()| None),
            }
        };
        match ticket.unless_displaced(admitted).await.context("a newer connection took its place")?? {
            Some(stream) => self.serve_request(stream, None).await,
            None => Ok(()),
        }
    }

    async fn listen(self: Arc<Self>, local: Local, listener: TcpListener) {
        let strangers = fairness::Unauthenticated::new(STRANGERS_MAX);
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                tokio::time::sleep(CHECK_EVERY).await;
                continue;
            };
            let served = self.clone().serve(local.clone(), stream, strangers.accept(peer.ip()));
            tokio::spawn(async move {
                if let Err(error) = served.await {
                    tracing::debug!(%peer, %error, "a connection failed");
                }
            });
            // The displaced connection must close before the next one is accepted.
            tokio::task::yield_now().await;
        }
    }

    async fn end_overdue_trials(&self) {
        loop {
            if let Err(error) = self.on_host(|host| if host.is_overdue() { host.roll_back() } else { Ok(()) }).await {
                tracing::error!(error = format!("{error:#}"), "the rollback failed");
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }
}

/// The approval ties a step to a running `balsa upgrade`, whose writes the masters have authorized.
async fn require_approval(local: &Local, word: &str) -> Result<()> {
    let access = local.access()?;
    let path = local.role.approval_path(&local.name);
    let object =
        Rest::new(&access, None, HANDSHAKE_MAX)?.get(&path).await.context("the agent cannot read the approval")?;
    let object = object.unwrap_or_default();
    ensure!(
        object.annotation(APPROVED).unwrap_or("").split(' ').any(|approved| approved == word),
        "{path} does not approve this step"
    );
    Ok(())
}

pub(crate) fn run(options: Options) -> Result<()> {
    let configs = [(Role::Master, &options.master_config), (Role::Worker, &options.worker_config)];
    let members = configs.into_iter().filter(|(_, path)| path.exists()).map(|(role, path)| Local::load(role, path));
    let members: Vec<Local> = members.collect::<Result<_>>()?;
    ensure!(!members.is_empty(), "this host has no member; run `balsa init` or `balsa join` first");
    let state = DataDir::create(&options.state_dir)?;
    let (_held, callers) = (state.hold()?, Callers::load(state.clone()));
    let (scratch, installation) = (state.path("candidate"), Installation::open(&options.root, state)?);
    ensure!(installation.program().exists(), "{} does not exist; pass --root", installation.program().display());
    let host = Host { members: members.clone(), installation, restart: options.restart, scratch, deadline: None };
    let agent = Arc::new(Agent { members, host: Arc::new(Mutex::new(host)), callers });
    cli_support::multi_thread("upgrade", 1)?.block_on(async {
        let mut listening = agent.members.clone();
        listening.dedup_by_key(|local| local.address.clone());
        for local in listening {
            let listener = TcpListener::bind((local.address.as_str(), options.port)).await;
            let listener =
                listener.with_context(|| format!("listening on port {} of {}", options.port, local.address))?;
            tracing::info!(address = local.address, port = options.port, "accepting upgrades from administrators");
            tokio::spawn(agent.clone().listen(local, listener));
        }
        tokio::select! {
            signal = cli_support::stop_signal() => signal,
            () = agent.end_overdue_trials() => Ok(()),
            result = agent.callers.keep_current(&agent.members[0]) => result,
        }
    })
}
