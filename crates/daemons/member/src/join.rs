//! How clusters begin and machines join them.

use crate::config::{self, Join, MasterConfig};
use crate::files::{Bootstrap, DataDir, FIRST_EPOCH, Identity, UNBORN};
use anyhow::{Context, Result, bail};
use authz::Role;
use cli_support::kubeconfig;
use pki::token::Token;
use pki::{Authority, Credential};
use protos::cluster as pb;
use protos::cluster::certificate_authority_client::CertificateAuthorityClient;
use protos::cluster::cluster_client::ClusterClient;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};

/// `balsa init`: makes the cluster's authority, the first master's identity, the join tokens and an
/// administrator's kubeconfig. Explicit and once: an empty master never initializes by itself.
pub fn create_cluster(config: &MasterConfig) -> Result<Bootstrap> {
    if !crate::fitness::is_plausible(cli_support::now()) {
        return Err(crate::startup::Rejection::Clock.into());
    }
    let dir = DataDir::create(&config.data_dir)?;
    let _held = dir.hold()?;
    if dir.identity_as(Role::Master)?.is_some() || dir.raft_folders()?.iter().any(|name| name != UNBORN) {
        bail!(
            "cannot create a cluster: {} already contains a master's data; use an empty data directory",
            config.data_dir.display()
        );
    }
    check_vip_is_free(config)?;
    dir.remove_unborn()?;
    config.key_file().keys_for(&crate::encryption::Stored::Nothing)?;
    let mut rng = stdx::Rng::new(cli_support::seed());
    let cluster_id = rng.uuid();
    let authority = Authority::generate(&cluster_id)?;
    let ca = authority.credential.certificate.clone();
    let digest = pki::tls::ca_digest(&ca)?;
    let token = |role| Token { role, secret: pki::token::fresh_secret(), ca_digest: digest.clone() }.text();
    let bootstrap = Bootstrap {
        ca_key: authority.credential.key.clone(),
        master_token: token(Role::Master),
        worker_token: token(Role::Worker),
        pod_cidrs: config.pod_network.clone(),
        network: config.network_entries(),
        recovery_key: backup_store::RecoveryKey::generate().text(),
    };
    dir.write(crate::files::BOOTSTRAP, &serde_json::to_string(&bootstrap)?)?;
    first_credentials(&dir, config, &authority, &ca)?;
    // Last: its presence means that the folder is complete.
    dir.save_identity(&Identity { cluster_id, node_id: fresh_id(), name: config.name.clone(), epoch: FIRST_EPOCH })?;
    Ok(bootstrap)
}

/// Two clusters at one address would each receive some of the other's requests.
fn check_vip_is_free(config: &MasterConfig) -> Result<()> {
    /// The holder is on the same link.
    const PROBE_MAX: Duration = Duration::from_millis(150);
    let Some(vip) = &config.vip else { return Ok(()) };
    if std::net::TcpStream::connect_timeout(&(vip.address, config.api_port).into(), PROBE_MAX).is_ok() {
        bail!(
            "cannot create a cluster: a server already responds at the VIP {}. To add this host to that cluster, run \
             `balsa join`. Otherwise, specify another address",
            vip.address
        );
    }
    Ok(())
}

/// `balsa init --config FILE`.
pub fn init(config: &Path) -> Result<()> {
    let (path, config) = (config, MasterConfig::load(config)?);
    let site = crate::startup::Site::of_master(path, &config)?;
    site.check_place()?;
    let bootstrap = create_cluster(&config)?;
    site.reset();
    let dir = DataDir(config.data_dir.clone());
    println!("Created a new cluster on {}.", config.name);
    println!("  start the master  balsa master --config FILE");
    println!("  admin kubeconfig  {}", dir.path("admin.kubeconfig").display());
    println!("  new kubeconfig    balsa kubeconfig --config FILE (on any master's host)");
    println!("  join tokens       balsa token --kubeconfig {}", dir.path("admin.kubeconfig").display());
    print_recovery_key(&bootstrap);
    Ok(())
}

pub fn print_recovery_key(bootstrap: &Bootstrap) {
    println!("\nKeep this recovery key away from these hosts. No backup can be restored without it:");
    println!("  {}", bootstrap.recovery_key);
    println!("Then send the backups of the cluster and its volumes to S3-compatible storage:");
    println!("  balsa backup setup https://HOST/BUCKET/PATH");
}

/// What the first master of a group begins with, issued by the one who holds the authority: its own certificate, and an
/// administrator's kubeconfig.
pub fn first_credentials(dir: &DataDir, config: &MasterConfig, authority: &Authority, ca: &str) -> Result<()> {
    let own = authority.issue(Role::Master, &config.name, &config.alt_names())?;
    dir.save_credential(Role::Master.name(), &own, ca)?;
    let admin = authority.issue(Role::Admin, "admin", &[])?;
    dir.write("admin.kubeconfig", &kubeconfig::document(&config.contexts(), "balsa", ca, &admin))
}

/// A machine that lost its power says nothing: calls to it end after two of these. (Members that catch up are waited
/// for longer.)
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// For a connection, and as long for its TLS handshake.
const CONNECT_MAX: Duration = Duration::from_secs(2);

pub async fn channel(addr: &str, credential: Option<&Credential>, ca: &str) -> Result<Channel> {
    // The kernel of a master that is frozen takes connections, and nobody shakes hands.
    let tls = pki::tls::tonic_client(credential, ca, config::host_of(addr)).timeout(CONNECT_MAX);
    let endpoint = Endpoint::from_shared(format!("https://{addr}"))?
        .tls_config(tls)?
        .connect_timeout(CONNECT_MAX)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE);
    endpoint.connect().await.with_context(|| format!("connecting to {addr}"))
}

/// A master's id in the Raft group: of a group's whole life each has another. JSON carries 53 bits.
pub fn fresh_id() -> u64 {
    stdx::Rng::new(cli_support::seed()).next_u64() >> 11
}

/// A master that does not answer by then counts as gone.
const STATUS_MAX: Duration = Duration::from_secs(2);

/// What the master at this address says of its group; an error says why nothing.
pub async fn status(addr: &str, own: &Credential, ca: &str) -> Result<pb::StatusResponse> {
    let asking = async {
        let channel = channel(addr, Some(own), ca).await?;
        anyhow::Ok(ClusterClient::new(channel).status(pb::StatusRequest {}).await?.into_inner())
    };
    within(STATUS_MAX, asking).await?
}

/// The answer to a call, or an error after `patience`. Keep-alives do not end every wait: a request that is queued at the moment
/// its connection ends is never answered.
pub async fn within<T>(patience: Duration, call: impl Future<Output = T>) -> Result<T> {
    tokio::time::timeout(patience, call)
        .await
        .map_err(|_| anyhow::anyhow!("no response within {} s", patience.as_secs()))
}

/// Tries again at once for a while, as when all of a cluster starts, then now and then; says each reason once.
#[derive(Default)]
pub struct Retries {
    n: u32,
    told: BTreeSet<String>,
}

impl Retries {
    const SOON: Duration = Duration::from_millis(500);
    const N_SOON: u32 = 40;
    const LATER: Duration = Duration::from_secs(5);

    pub fn tell(&mut self, server: &str, error: &anyhow::Error) {
        let why = format!("{server}: {error:#}");
        if self.told.insert(why.clone()) {
            tracing::warn!(why, "cannot join the cluster yet; retrying");
        }
    }

    pub async fn wait(&mut self) {
        self.n = self.n.saturating_add(1);
        tokio::time::sleep(if self.n <= Retries::N_SOON { Retries::SOON } else { Retries::LATER }).await;
    }
}

/// A join that will not get better by trying again.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refused(String);

/// Earns a certificate of the token's role and keeps it in `dir`.
pub async fn join(
    dir: &DataDir,
    join: &Join,
    role: Role,
    name: &str,
    alt_names: &[String],
) -> Result<pb::IssueResponse> {
    let token = Token::parse(&join.token).map_err(|error| Refused(format!("join.token: {error}")))?;
    if token.role != role {
        let why = format!(
            "the join token is for a {}, but this is a {}; run `balsa token` to print both tokens",
            token.role.name(),
            role.name()
        );
        return Err(Refused(why).into());
    }
    let ca = pki::tls::fetch_ca(&join.server, &token.ca_digest).await.map_err(|error| match error {
        pki::Error::OtherCluster(_) => {
            Refused(format!("{error}; check join.server and join.token (`balsa token` prints a cluster's tokens)"))
                .into()
        }
        error => anyhow::Error::from(error),
    })?;
    let channel = channel(&join.server, None, &ca).await?;
    earn(dir, (&join.server, channel), &join.token, role, name, alt_names).await
}

/// Has the certificate in `dir`, which is still valid, replaced by one that lasts longer.
pub async fn renew(
    dir: &DataDir,
    server: &str,
    own: &Credential,
    ca: &str,
    role: Role,
    name: &str,
) -> Result<pb::IssueResponse> {
    let channel = channel(server, Some(own), ca).await?;
    earn(dir, (server, channel), "", role, name, &[]).await
}

/// The deadline of `Issue`, as `proto/cluster.proto` states it.
const ISSUE_MAX: Duration = Duration::from_secs(5);

/// Has a request for a certificate signed, by the token or as who the channel shows, and keeps what comes of it.
async fn earn(
    dir: &DataDir,
    (server, channel): (&str, Channel),
    token: &str,
    role: Role,
    name: &str,
    alt_names: &[String],
) -> Result<pb::IssueResponse> {
    let (key, csr) = pki::signing_request(name, alt_names)?;
    let mut client = CertificateAuthorityClient::new(channel);
    let request = pb::IssueRequest { token: token.into(), name: name.into(), csr, role: String::new() };
    let answer = within(ISSUE_MAX, client.issue(request)).await?;
    let response = answer.map_err(|status| match client::is_transient(&status) {
        true => anyhow::anyhow!("{}", status.message()),
        false => Refused(format!("{server} rejected the certificate request: {}", status.message())).into(),
    })?;
    let issued = response.into_inner();
    let credential = Credential { certificate: issued.certificate.clone(), key };
    dir.save_credential(role.name(), &credential, &issued.ca)?;
    Ok(issued)
}

/// A client for the masters' API port. Each connection uses the member's current certificate.
pub fn streaming_client(dir: &DataDir, role: Role) -> outbound::streaming::Client {
    let dir = dir.clone();
    let trust = move || -> Result<outbound::Trust> {
        Ok(outbound::Trust(pki::tls::client(&dir.credential(role.name())?, &dir.ca()?, "http/1.1")?.into()))
    };
    outbound::streaming::Client::new(move || trust().map_err(std::io::Error::other), Some("localhost"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    /// What comes of asking for a certificate where a master takes the call and never answers: it `dies`, or stays.
    async fn unanswered(dies: bool) -> anyhow::Error {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let channel = endpoint.connect().await.unwrap();
        let master = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut heard = Vec::new();
            while !heard.ends_with(b"END CERTIFICATE REQUEST") {
                heard.push(stream.read_u8().await.unwrap());
            }
            if dies {
                return None;
            }
            tokio::time::pause();
            Some(stream)
        };
        let folder = tempfile::tempdir().unwrap();
        let dir = DataDir::create(folder.path()).unwrap();
        let (earned, _stream) = tokio::join!(earn(&dir, ("m", channel), "", Role::Worker, "w", &[]), master);
        earned.unwrap_err()
    }

    #[tokio::test]
    async fn a_master_that_dies_under_the_call_has_refused_nothing() {
        let error = unanswered(true).await;
        assert!(!error.is::<Refused>(), "{error:#}");
    }

    #[tokio::test]
    async fn an_answer_that_never_comes_is_not_waited_for() {
        let error = unanswered(false).await;
        assert_eq!((error.is::<Refused>(), error.to_string().as_str()), (false, "no response within 5 s"));
    }
}
