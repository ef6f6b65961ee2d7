//! What the masters report outside of objects: their status, the problems and the usage history.

use anyhow::{Result, anyhow};
use cli_support::problems::List;
use client::Access;
use objects::{Timestamp, Value};
use protos::cluster::cluster_client::ClusterClient;
use protos::cluster::{StatusRequest, StatusResponse};
use protos::observe::HistoryRequest;
use std::collections::BTreeMap;
use std::time::Duration;

const STATUS_MAX: Duration = Duration::from_secs(1);

/// An expired certificate ends the handshake, which looks like an outage.
fn explained(error: anyhow::Error, access: &Access) -> anyhow::Error {
    match cli_support::kubeconfig::expiry_warning(access) {
        Some(warning) if error.downcast_ref().is_none_or(|error: &client::Error| error.status().is_none()) => {
            error.context(warning)
        }
        _ => error,
    }
}

async fn status_of(access: Access) -> Result<StatusResponse> {
    let channel = cli_support::connection::cluster(&access).connect().await?;
    Ok(ClusterClient::new(channel).status(StatusRequest {}).await.map_err(client::Error::from)?.into_inner())
}

/// Asks every server, and prefers the leader's own view, which has the lag of each member.
pub(crate) async fn status(access: &Access) -> Result<Value> {
    let ask = |server: &client::Server| tokio::time::timeout(STATUS_MAX, status_of(access.at(&server.address)));
    let results = futures::future::join_all(access.servers.iter().map(ask)).await;
    let statuses = Vec::from_iter(results.iter().flatten().flatten());
    let rank = |status: &&&StatusResponse| (status.epoch, status.term, status.leader == status.answered_by);
    let Some(best) = statuses.iter().max_by_key(rank) else {
        let error = results.into_iter().flatten().find_map(Result::err);
        return Err(explained(error.unwrap_or_else(|| anyhow!("no master responds")), access));
    };
    let mut document = cli_support::connection::status_json(best);
    document["responding"] = statuses.iter().map(|status| status.answered_by.as_str()).collect();
    document["asked"] = access.servers.iter().map(|server| server.address.as_str()).collect();
    Ok(document)
}

/// The query of a request for the problems or the history.
pub(crate) struct Scope {
    namespace: String,
    kind: String,
    name: String,
    since: Option<Timestamp>,
}

impl Scope {
    pub(crate) fn parse(query: &str) -> Scope {
        let mut all = BTreeMap::from_iter(form_urlencoded::parse(query.as_bytes()).into_owned());
        let mut take = |name: &str| all.remove(name).unwrap_or_default();
        let since = cli_support::text::duration(&take("since")).ok().map(cli_support::text::ago);
        Scope { namespace: take("namespace"), kind: take("kind"), name: take("name"), since }
    }

    /// Blocks the thread.
    pub(crate) fn problems(&self, access: &Access) -> Result<Value> {
        let list = tokio::runtime::Handle::current().block_on(List::fetch(access, &self.namespace, self.since));
        Ok(list.map_err(|error| explained(error, access))?.to_json())
    }

    /// Blocks the thread.
    pub(crate) fn history(self, access: &Access) -> Result<Value> {
        let Scope { namespace, kind, name, since } = self;
        let request = HistoryRequest { namespace, kind, name, since_ms: since.unwrap_or_default().0, points_max: 0 };
        Ok(cli_support::history::to_json(&cli_support::history::fetch(access, &request)?))
    }
}
