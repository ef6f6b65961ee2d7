//! Connects a subcommand to a cluster, and makes the gRPC calls that several subcommands share.

use crate::default_kubeconfig::Candidates;
use crate::kubeconfig;
use anyhow::{Result, bail};
use client::{Access, Client, Patience};
use objects::views::Node;
use objects::{Timestamp, Value, json};
use protos::cluster as pb;
use protos::cluster::cluster_client::ClusterClient;
use protos::objects::objects_client::ObjectsClient;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::transport::Channel;

#[derive(clap::Args, Clone)]
pub struct Where {
    /// Path to the kubeconfig. Defaults to the kubeconfig in --dir, then $KUBECONFIG, .balsa/kubeconfig, the one that
    /// `balsa init` wrote on this host, and ~/.kube/config if its current context is a Balsa cluster.
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// Directory of the development cluster to connect to.
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl Where {
    /// Also waits briefly if the cluster is starting.
    pub fn access(&self) -> Result<Access> {
        kubeconfig::read(&self.path()?).inspect(crate::starting::wait)
    }

    /// Of the kubeconfigs that could be meant, the one with a server at `cluster`, which is `HOST` or `HOST:PORT`.
    pub fn access_to(&self, cluster: &str) -> Result<Access> {
        let mut paths = vec![self.path()?];
        if self.kubeconfig.is_none() && self.dir.is_none() {
            paths.extend(std::env::split_paths(&std::env::var_os("KUBECONFIG").unwrap_or_default()));
        }
        let is_it = |server: &client::Server| {
            server.address == cluster || server.address.rsplit_once(':').is_some_and(|(host, _)| host == cluster)
        };
        let has_it = |path: &&PathBuf| {
            client::Kubeconfig::read(path, None).is_ok_and(|config| config.access.servers.iter().any(is_it))
        };
        let Some(path) = paths.iter().find(has_it) else {
            bail!(
                "the kubeconfig has no server at {cluster}; pass that cluster's with --kubeconfig, or add it to $KUBECONFIG"
            );
        };
        kubeconfig::read(path).inspect(crate::starting::wait)
    }

    /// The kubeconfig that is meant.
    pub fn path(&self) -> Result<PathBuf> {
        // What is named wins, and must be there: another cluster is never meant.
        let of = |dir: &Path| dir.join("kubeconfig");
        let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
        Ok(match self.kubeconfig.clone().or_else(|| self.dir.as_deref().map(of)) {
            Some(path) => path,
            None => first_of(&listed)?.map_or_else(|| Candidates::of_host().find(), Ok)?,
        })
    }
}

/// The first file that is there of those that $KUBECONFIG lists. They are not merged, as kubectl would:
/// all that is said of a cluster stands in one.
fn first_of(listed: &OsStr) -> Result<Option<PathBuf>> {
    let files: Vec<PathBuf> = std::env::split_paths(listed).filter(|file| !file.as_os_str().is_empty()).collect();
    let found = files.iter().find(|file| file.exists());
    if found.is_none() && !files.is_empty() {
        let names: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
        bail!("none of the files in $KUBECONFIG exist: {}", names.join(", "));
    }
    Ok(found.cloned())
}

/// Whether the last one is older than twice what lies between two: then whoever leads writes none.
pub fn is_overdue(backup: &pb::BackupStatus, now: Timestamp) -> bool {
    let age_ms = now.since_ms(Timestamp(backup.last_at_ms));
    backup.last_at_ms > 0 && backup.interval_ms > 0 && age_ms.saturating_abs() > backup.interval_ms.saturating_mul(2)
}

/// How far a member's clock is ahead of this host's.
pub fn clock_offset_ms(member: &pb::Member, now: Timestamp) -> Option<i64> {
    member.clock_ms.map(|theirs| theirs.saturating_sub(now.0))
}

pub fn status_json(status: &pb::StatusResponse) -> Value {
    let member = |m: &pb::Member| {
        // The id as verbs take it.
        json!({"name": m.name, "id": format!("{:x}", m.id), "apiAddress": m.api_addr, "peerAddress": m.peer_addr, "voter": m.voter,
            "leader": m.leader, "lag": m.lag, "featureLevel": m.feature_level,
            "reachable": m.reachable, "caughtUp": m.caught_up, "clockOffsetMs": clock_offset_ms(m, crate::now())})
    };
    let backup = status.backup.as_ref().map(|b| {
        json!({"by": b.by, "lastAtMs": b.last_at_ms, "lastFile": b.last_file, "failure": b.failure,
                "intervalMs": b.interval_ms, "overdue": is_overdue(b, crate::now())})
    });
    let registry = status.registry.map(|r| {
        json!({"layers": r.layers, "bytes": r.bytes, "bytesMax": r.bytes_max, "underReplicated": r.under_replicated, "missing": r.missing})
    });
    json!({
        "registry": registry,
        "epoch": status.epoch, "featureLevel": status.feature_level, "backup": backup, "margin": status.margin,
        "clusterId": status.cluster_id, "leader": status.leader, "term": status.term, "revision": status.revision,
        "lastIndex": status.last_index, "appliedIndex": status.applied_index, "answeredBy": status.answered_by,
        "members": status.members.iter().map(member).collect::<Vec<_>>(),
    })
}

/// The cluster, for somebody at a terminal.
pub fn cluster(access: &Access) -> Client {
    Client::with_patience(access.clone(), Patience::once()).with_login(kubeconfig::login(access))
}

/// Takes lists of any length: gRPC's bound of 4 MiB is one for strangers' messages.
pub fn objects_client(channel: Channel) -> ObjectsClient<Channel> {
    ObjectsClient::new(channel).max_decoding_message_size(usize::MAX)
}

/// Calls the first server that answers. Writes carry a request id.
pub fn call<T>(
    access: &Access,
    attempt: impl AsyncFn(Channel) -> Result<tonic::Response<T>, tonic::Status>,
) -> Result<T> {
    call_within(access, Patience::once().answer, attempt)
}

/// A `call` that may take its time once it is connected.
pub fn call_within<T>(
    access: &Access,
    patience: Duration,
    attempt: impl AsyncFn(Channel) -> Result<tonic::Response<T>, tonic::Status>,
) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let patience = Patience { answer: patience, ..Patience::once() };
    let client = Client::with_patience(access.clone(), patience).with_login(kubeconfig::login(access));
    Ok(runtime.block_on(client.call(attempt))?)
}

pub fn cluster_status(access: &Access) -> Result<pb::StatusResponse> {
    call(access, async |channel| ClusterClient::new(channel).status(pb::StatusRequest {}).await)
}

/// The same, of one that knows who leads if any does: one that was taken out of the group, or is cut off from it, knows
/// of its members as they were then, and of no leader.
pub fn present_status(access: &Access) -> Result<pb::StatusResponse> {
    let status = cluster_status(access)?;
    if !status.leader.is_empty() {
        return Ok(status);
    }
    let others = status.members.iter().filter(|member| member.name != status.answered_by);
    let told = others.filter_map(|member| cluster_status(&access.at(&member.api_addr)).ok());
    match told.filter(|told| !told.leader.is_empty()).max_by_key(|told| (told.epoch, told.term)) {
        Some(told) => {
            eprintln!("{} reports no leader; using the status from {}", status.answered_by, told.answered_by);
            Ok(told)
        }
        None => Ok(status),
    }
}

/// The kubeconfig's own server when that stands for all masters, as a VIP or a balancer does, and is none of them.
pub fn stands_for_all<'a>(access: &'a Access, status: &pb::StatusResponse) -> Option<&'a str> {
    let named = access.servers.first().map(|server| server.address.as_str());
    named.filter(|named| status.members.iter().all(|member| member.api_addr != *named))
}

/// Without first servers that are none of the masters and do not answer for them: they were those of masters that are gone.
pub fn present(mut access: Access, status: &pb::StatusResponse) -> Access {
    // It may be on its way from one master to another.
    let answers_for_all = |address: &str| {
        (0..3).any(|n_tries| {
            std::thread::sleep(Duration::from_secs(n_tries));
            let told = cluster_status(&access.at(address));
            told.is_ok_and(|told| {
                (&told.cluster_id, told.epoch) == (&status.cluster_id, status.epoch) && !told.leader.is_empty()
            })
        })
    };
    let is_gone = |server: &client::Server| {
        status.members.iter().all(|member| member.api_addr != server.address) && !answers_for_all(&server.address)
    };
    let n_gone = access.servers.iter().take_while(|server| is_gone(server)).count();
    for gone in access.servers.drain(..n_gone) {
        eprintln!(
            "omitting server {}: it is no longer the address of a master, and the cluster is not reachable through it",
            gone.address
        );
    }
    access
}

pub fn tokens(access: &Access) -> Result<pb::JoinTokensResponse> {
    call(access, async |channel| ClusterClient::new(channel).join_tokens(pb::JoinTokensRequest {}).await)
}

/// What the one master that is named says after a linearizable read.
pub fn health(access: &Access) -> Result<pb::HealthResponse> {
    call(access, async |channel| ClusterClient::new(channel).health(pb::HealthRequest {}).await)
}

/// The Nodes, by name.
pub fn nodes(access: &Access) -> Result<BTreeMap<String, Value>> {
    let key = protos::objects::Key { resource: "nodes".into(), ..Default::default() };
    let list = call(access, async |channel| {
        let request = protos::objects::ListRequest { key: Some(key.clone()), ..Default::default() };
        objects_client(channel).list(request).await
    })?;
    let named = |item: &protos::objects::Object| {
        let node: Value = serde_json::from_slice(&item.json)?;
        Ok((Node::of(&node).name().to_string(), node))
    };
    list.items.iter().map(named).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_kubeconfig_that_is_there_is_taken() {
        let there = std::env::current_exe().unwrap();
        let listed = std::env::join_paths([Path::new("/none/a"), &there, Path::new("/none/b")]).unwrap();
        assert_eq!(first_of(&listed).unwrap(), Some(there));
        assert_eq!(first_of("".as_ref()).unwrap(), None);
        let why = first_of("/none/a::/none/b".as_ref()).unwrap_err().to_string();
        assert_eq!(why, "none of the files in $KUBECONFIG exist: /none/a, /none/b");
    }
}
