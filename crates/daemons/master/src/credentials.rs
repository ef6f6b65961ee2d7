//! Keeps a master's certificate, its TLS configurations and the list of revocations current.

use anyhow::{Context, Result};
use member::config::MasterConfig;
use member::files::{DataDir, JOIN_ANEW};
use member::renewal::{self, Told};
use pki::{Credential, Standing};
use raft_node::TonicTransport;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tokio::sync::watch;
use tokio_rustls::rustls::ServerConfig;
use tonic::transport::ClientTlsConfig;
use trust::Trust;

/// A certificate is renewed weeks before it expires. A change of the cluster's Secret is applied at once.
const CHECK_EVERY: Duration = Duration::from_secs(30);

/// What the listeners use.
#[derive(Clone)]
pub(crate) struct Current {
    pub(crate) api: watch::Receiver<Arc<ServerConfig>>,
    pub(crate) peers: watch::Receiver<Arc<ServerConfig>>,
    pub(crate) standing: watch::Receiver<Arc<Standing>>,
}

/// The certificate and the CAs in the data directory.
#[derive(PartialEq)]
struct Files {
    credential: Credential,
    bundle: String,
}

impl Files {
    fn read(dir: &DataDir) -> Result<Files> {
        Ok(Files { credential: dir.credential("master")?, bundle: dir.ca()? })
    }

    fn client(&self) -> ClientTlsConfig {
        pki::tls::tonic_client(Some(&self.credential), &self.bundle, "localhost")
    }

    /// The configurations of the API listener and of the peer listener.
    fn servers(&self, dir: &DataDir) -> Result<[Arc<ServerConfig>; 2]> {
        let server = |is_required: bool| {
            // The chain ends in the CA, so that a joining host can compare it with its token.
            let certificate = self.credential.certificate.clone() + &pki::tls::signer_of(&self.bundle)?;
            pki::tls::server(&Credential { certificate, key: self.credential.key.clone() }, &self.bundle, is_required)
        };
        let damaged = || {
            let directory = dir.0.display();
            format!(
                "master.crt, master.key or ca.crt in {directory} is damaged. Restore the files from a copy. {JOIN_ANEW}"
            )
        };
        let mut api = server(false).with_context(damaged)?;
        api.alpn_protocols.push(mesh::frame::ALPN.into());
        Ok([api, server(true).with_context(damaged)?].map(Arc::new))
    }

    fn standing(&self, store: &Store) -> Standing {
        let extras = Trust::of(&store.view()).map(|trust| trust.extras.clone()).unwrap_or_default();
        Standing { bundle: self.bundle.clone(), revoked: extras.revoked, retired: extras.retired }
    }
}

/// The configuration for calls to other masters, if the files can be read.
pub(crate) fn client(dir: &DataDir) -> Option<ClientTlsConfig> {
    Files::read(dir).ok().map(|files| files.client())
}

/// The outgoing side of Raft.
pub(crate) struct Outgoing {
    pub(crate) tls: watch::Sender<Option<ClientTlsConfig>>,
    pub(crate) transport: Arc<TonicTransport>,
}

struct Keeper {
    dir: DataDir,
    config: MasterConfig,
    store: Store,
    files: Files,
    outgoing: Outgoing,
    api: watch::Sender<Arc<ServerConfig>>,
    peers: watch::Sender<Arc<ServerConfig>>,
    standing: watch::Sender<Arc<Standing>>,
}

pub(crate) fn start(dir: &DataDir, config: &MasterConfig, store: Store, outgoing: Outgoing) -> Result<Current> {
    // The master may have been off for longer than a certificate lasts.
    if let Err(error) = renewal::of_master(dir, config, &store.view()) {
        tracing::error!("cannot renew this master's certificate: {error:#}");
    }
    let files = Files::read(dir)?;
    let [api, peers] = files.servers(dir)?.map(watch::Sender::new);
    let standing = watch::Sender::new(Arc::new(files.standing(&store)));
    outgoing.tls.send_replace(Some(files.client()));
    let current = Current { api: api.subscribe(), peers: peers.subscribe(), standing: standing.subscribe() };
    tokio::spawn(
        Keeper { dir: dir.clone(), config: config.clone(), store, files, outgoing, api, peers, standing }.run(),
    );
    Ok(current)
}

impl Keeper {
    async fn run(mut self) {
        let (mut secrets, mut told, mut seen) = (self.store.watch(objects::registry::SECRET), Told::default(), None);
        let mut told_admin = Told::default();
        let mut ticks = tokio::time::interval(CHECK_EVERY);
        loop {
            let is_due = tokio::select! {
                _ = ticks.tick() => true,
                changed = secrets.changed() => if changed.is_ok() { false } else { return },
            };
            let revision = self.store.view().get(&trust::key()).map(|secret| secret.header.revision);
            if is_due || revision != seen {
                seen = revision;
                told.take("master", tokio::task::block_in_place(|| self.refresh()));
                told_admin.take("administrator", tokio::task::block_in_place(|| self.renew_admin()));
            }
        }
    }

    fn refresh(&mut self) -> Result<()> {
        // A revocation does not wait for the disk.
        self.publish_standing();
        let renewed = renewal::of_master(&self.dir, &self.config, &self.store.view());
        let files = Files::read(&self.dir)?;
        if files != self.files {
            let [api, peers] = files.servers(&self.dir)?;
            self.api.send_replace(api);
            self.peers.send_replace(peers);
            self.outgoing.tls.send_replace(Some(files.client()));
            self.outgoing.transport.reconnect();
            self.files = files;
            self.publish_standing();
        }
        renewed
    }

    fn renew_admin(&self) -> Result<()> {
        // The master's own files show whether the stored CA is the one in use.
        match Trust::of(&self.store.view()) {
            Some(trust) if trust.bundle() == self.files.bundle => {
                member::admin_kubeconfig::renew(&self.dir, &trust, std::time::SystemTime::now())
            }
            _ => Ok(()),
        }
    }

    fn publish_standing(&self) {
        let standing = self.files.standing(&self.store);
        if **self.standing.borrow() != standing {
            self.standing.send_replace(Arc::new(standing));
        }
    }
}
