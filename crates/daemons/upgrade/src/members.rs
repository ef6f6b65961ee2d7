//! The members of a cluster as `balsa upgrade` sees them: their health, and their agents.

use crate::protocol::{APPROVED, Action, CONFIG_MAP, CONFIG_MAPS, ORDER_HEADER, Order, Role, Status};
use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use cli_support::connection::cluster;
use cli_support::rest::{self, Rest};
use client::Access;
use member::config::{host_of, host_port};
use objects::kinds::node::{BOOT_ID, feature_level_of, internal_addresses};
use objects::views::{Node, ObjectList};
use objects::{ValueExt, json};
use protos::cluster::cluster_client::ClusterClient;
use protos::cluster::{self as pb};
use std::sync::Arc;
use std::time::Duration;

const QUERY_MAX: Duration = Duration::from_secs(5);
/// An agent that is restarting a member responds only afterward.
const STATUS_MAX: Duration = Duration::from_secs(60);
/// Enough to send a package over a slow link.
const ACTION_MAX: Duration = Duration::from_secs(1_800);
/// The node lifecycle controller reads it.
const RESTARTING_UNTIL: &str = "balsa.dev/restarting-until";
const HOLLOW: &str = "balsa.dev/hollow";

#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) role: Role,
    pub(crate) name: String,
    pub(crate) host: String,
    /// A master's API address.
    api: String,
    /// Of its build. `None` for a worker that has not reported its version.
    feature_level: Option<u32>,
}

impl Member {
    /// This version's masters would reject an older member, and then replace the pods that it still runs.
    pub(crate) fn require_supported(&self) -> Result<()> {
        ensure!(
            self.feature_level >= Some(state::FEATURE_LEVEL_MIN),
            "it is older than version 0.{0}; upgrade it to 0.{0} first, or remove it from the cluster",
            state::FEATURE_LEVEL_MIN
        );
        Ok(())
    }
}

impl std::fmt::Display for Member {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} {}", self.role.name(), self.name)
    }
}

pub(crate) struct Cluster {
    access: Access,
    credential: pki::Credential,
    pub(crate) rest: Rest,
    port: u16,
}

fn readiness(node: Node) -> Result<()> {
    ensure!(node.status().conditions().is_true("Ready"), "its Node is not Ready");
    Ok(())
}

impl Cluster {
    /// Adds every master to the servers, because those of the kubeconfig are restarted too.
    pub(crate) async fn open(mut access: Access, port: u16) -> Result<Cluster> {
        let identity = access.identity.clone().context("an upgrade needs an administrator's client certificate")?;
        let is_admin = authz::roles::has(&pki::identity_of_pem(&identity.certificate)?, authz::Role::Admin);
        ensure!(is_admin, "an upgrade needs an administrator's client certificate");
        let status = cluster(&access)
            .call(async |channel| ClusterClient::new(channel).status(pb::StatusRequest {}).await)
            .await?;
        access
            .servers
            .extend(status.members.into_iter().map(|one| client::Server { name: one.name, address: one.api_addr }));
        let credential = pki::Credential { certificate: identity.certificate, key: identity.key };
        Ok(Cluster { rest: Rest::of(&access, STATUS_MAX)?, access, credential, port })
    }

    pub(crate) async fn status(&self) -> Result<pb::StatusResponse> {
        Ok(cluster(&self.access)
            .call(async |channel| ClusterClient::new(channel).status(pb::StatusRequest {}).await)
            .await?)
    }

    /// The masters, and then the workers.
    pub(crate) async fn members(&self) -> Result<Vec<Member>> {
        let master = |one: pb::Member| Member {
            role: Role::Master,
            name: one.name,
            host: host_of(&one.api_addr).into(),
            api: one.api_addr,
            feature_level: Some(one.feature_level),
        };
        let mut members: Vec<Member> = self.status().await?.members.into_iter().map(master).collect();
        let nodes = self.rest.get("/api/v1/nodes").await?.unwrap_or_default();
        for node in ObjectList::of(&nodes)
            .items()
            .iter()
            .filter(|node| node.annotation(BOOT_ID).is_some() && node.label(HOLLOW).is_none())
        {
            let first = node.cast::<Node>().status().addresses().first().map_or("", |one| one.address());
            let host = internal_addresses(&node.tree()).first().map_or_else(|| first.into(), ToString::to_string);
            let feature_level = feature_level_of(node.cast::<Node>().status().node_info().kubelet_version());
            members.push(Member {
                role: Role::Worker,
                name: node.name().into(),
                host,
                api: String::new(),
                feature_level,
            });
        }
        Ok(members)
    }

    /// A master is healthy if it completes a linearizable read, so it has caught up. A worker is healthy if its Node is
    /// Ready, as reported by the start with `boot_id`.
    pub(crate) async fn health(&self, member: &Member, boot_id: &str) -> Result<()> {
        if member.role == Role::Master {
            let client = cluster(&self.access.at(&member.api));
            let asked = client.call(async |channel| ClusterClient::new(channel).health(pb::HealthRequest {}).await);
            let health = tokio::time::timeout(QUERY_MAX, asked)
                .await
                .ok()
                .and_then(Result::ok)
                .context("it does not respond")?;
            ensure!(health.ready, "{}", health.reason);
            return Ok(());
        }
        let node = self.rest.get(&member.role.approval_path(&member.name)).await?.context("its Node does not exist")?;
        ensure!(node.annotation(BOOT_ID) == Some(boot_id), "it has not reported since it was started");
        readiness(Node::of(&node))
    }

    /// Stores what the member's agent may do next. `None` withdraws it.
    pub(crate) async fn approve(&self, member: &Member, word: Option<&str>) -> Result<()> {
        let path = member.role.approval_path(&member.name);
        if member.role == Role::Master && self.rest.get(&path).await?.is_none() {
            let map = json!({"metadata": {"name": CONFIG_MAP}}).to_string();
            rest::document(&self.rest.send(http::Method::POST, CONFIG_MAPS, rest::JSON, map.into()).await?)?;
        }
        self.rest.merge(&path, &json!({"metadata": {"annotations": {APPROVED: word}}})).await.map(drop)
    }

    /// Keeps a worker's pods from being evicted for this long. `None` ends that.
    pub(crate) async fn defer_evictions(&self, member: &Member, time: Option<Duration>) -> Result<()> {
        if member.role == Role::Master {
            return Ok(());
        }
        let until = time.map(|time| cli_support::now().plus_secs(time.as_secs().cast_signed()).rfc3339());
        let patch = json!({"metadata": {"annotations": {RESTARTING_UNTIL: until}}});
        self.rest.merge(&member.role.approval_path(&member.name), &patch).await.map(drop)
    }

    async fn ask(
        &self,
        member: &Member,
        request: http::request::Builder,
        (path, body): (&str, Bytes),
        timeout: Duration,
    ) -> Result<Status> {
        let address = host_port(&member.host, self.port);
        let tls = pki::tls::member_client(&self.credential, &self.access.ca)?;
        let call = outbound::Call { trust: Some(outbound::Trust(Arc::new(tls))), ..outbound::Call::within(timeout) };
        let request =
            request.uri(format!("https://{address}/v1/{}/{}{path}", member.role.name(), member.name)).body(body)?;
        let uri = request.uri().clone();
        let connect = async { tokio::time::timeout(QUERY_MAX, outbound::connect(&uri)).await? };
        let response = call
            .send_over(connect, request)
            .await
            .map_err(|error| anyhow!("its agent at {address} is not reachable: {error}"))?;
        if !response.status().is_success() {
            bail!("{}", String::from_utf8_lossy(response.body()).escape_debug());
        }
        Ok(serde_json::from_slice(response.body())?)
    }

    pub(crate) async fn agent_status(&self, member: &Member) -> Result<Status> {
        self.ask(member, http::Request::builder(), ("", Bytes::new()), STATUS_MAX).await
    }

    pub(crate) async fn act(&self, member: &Member, action: Action) -> Result<Status> {
        let request = http::Request::builder().method(http::Method::POST);
        self.ask(member, request, (&format!("/{}", action.name()), Bytes::new()), ACTION_MAX).await
    }

    pub(crate) async fn install(&self, member: &Member, order: &Order, package: Bytes) -> Result<Status> {
        let request =
            http::Request::builder().method(http::Method::POST).header(ORDER_HEADER, serde_json::to_vec(order)?);
        self.ask(member, request, (&format!("/{}", Action::Install.name()), package), ACTION_MAX).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_of_an_older_or_unknown_version_blocks_the_upgrade() {
        let check = |version: &str| {
            let feature_level = feature_level_of(version);
            let worker =
                Member { role: Role::Worker, name: "w".into(), host: "h".into(), api: String::new(), feature_level };
            worker.require_supported().is_ok()
        };
        assert_eq!(["v1.36.0+balsa-0.6.0", "v1.36.0+balsa-0.5.0", ""].map(check), [true, false, false]);
    }
}
