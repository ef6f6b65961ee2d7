//! Lists the tracked connections to some pods of this node, for `Observe.Clients`.

use super::State;
use crate::connection::frames::{Failed, STDOUT};
use fairness::Slots;
use prost::Message;
use protos::dispatch as pb;
use protos::observe::{ClientsResponse, Connection};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::LazyLock;
use tokio::sync::mpsc;

/// A published port can have any number of clients, and a few stand for all of them.
const HOSTS_MAX: usize = 16;
/// The response is one frame, with about 100 bytes for each.
const CONNECTIONS_MAX: usize = 20_000;
/// Each reads the kernel's whole table. One namespace can have half of them.
const DUMPS_MAX: usize = 4;

/// `pods` has the name for each address. This blocks.
fn list(pods: &BTreeMap<IpAddr, String>, pod_networks: &[ipnet::IpNet]) -> std::io::Result<Vec<Connection>> {
    let mut found = BTreeSet::new();
    let mut n_hosts = BTreeMap::new();
    netd::each_connection(|client, target, protocol| {
        if !pods.contains_key(&target.ip()) || found.len() > CONNECTIONS_MAX {
            return;
        }
        let is_host = !pod_networks.iter().any(|network| network.contains(&client));
        let n_listed = n_hosts.entry((target, protocol)).or_insert(0);
        if (!is_host || *n_listed < HOSTS_MAX) && found.insert((client, target, protocol)) {
            *n_listed += usize::from(is_host);
        }
    })?;
    if found.len() > CONNECTIONS_MAX {
        return Err(std::io::Error::other(format!("the pods have more than {CONNECTIONS_MAX} clients")));
    }
    let connections = found.into_iter().map(|(client, target, protocol)| Connection {
        client: None,
        client_address: client.to_string(),
        pod: pods.get(&target.ip()).cloned().unwrap_or_default(),
        port: target.port().into(),
        udp: protocol == netplan::model::Protocol::Udp,
    });
    Ok(connections.collect())
}

/// Each parameter is the address of a pod, with its name as the value. `container` is their namespace.
pub(crate) async fn serve(
    state: &State,
    open: &pb::OpenStream,
    sender: &mpsc::Sender<pb::Frame>,
) -> Result<(), Failed> {
    static DUMPS: LazyLock<Slots<String>> = LazyLock::new(|| Slots::new(DUMPS_MAX, 1));
    let slot = DUMPS.try_take(open.container.clone()).ok_or((503, "the node is busy; try again".to_string()))?;
    let pods =
        BTreeMap::from_iter(open.params.iter().filter_map(|one| Some((one.name.parse().ok()?, one.value.clone()))));
    let pod_networks = state.feed.lock().cluster.settings.pod_cidrs.clone();
    let listed = tokio::task::spawn_blocking(move || (list(&pods, &pod_networks), slot).0).await;
    let connections = listed.map_err(std::io::Error::from).flatten().map_err(|error| (500, error.to_string()))?;
    let response = ClientsResponse { connections, ..ClientsResponse::default() };
    let data = response.encode_length_delimited_to_vec().into();
    drop(sender.send(pb::Frame { channel: STDOUT, data }).await);
    Ok(())
}
