//! Lets the masters see a worker at the address that its Node lists.
//!
//! The kernel sends from the first address of an interface. If the Node lists another, the masters have no evidence for it, and
//! the encrypted network needs that. So the worker opens one session from the listed address.

use super::dial::{self, Dialed, OPEN_MAX};
use crate::Shared;
use ipnet::IpNet;
use netplan::model::Node;
use std::net::IpAddr;
use std::time::Duration;

/// A firewall can admit only the first address.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The node's address, if the masters have seen it only at another address of the same interface. From another
/// interface, the replies could take a different way.
fn unseen_address(node: &Node, networks: impl FnOnce() -> Vec<(String, IpNet)>) -> Option<IpAddr> {
    let seen_at = node.tunnel?.seen_at;
    let listed = node.addresses.iter().copied().find(|address| address.is_ipv4() == seen_at.is_ipv4())?;
    if listed == seen_at {
        return None;
    }
    let networks = networks();
    let interface =
        |address: IpAddr| networks.iter().find(|(_, network)| network.addr() == address).map(|(name, _)| name);
    (interface(listed)? == interface(seen_at)?).then_some(listed)
}

/// Returns a connection from the node's address, once the feed shows that the masters need one.
pub(super) async fn connect_when_needed(shared: &Shared, master: &str) -> Dialed {
    let (mut updates, mut checked) = (shared.network.network_requests.subscribe(), None);
    loop {
        let own = shared.network.feed.lock().cluster.nodes.get(shared.options.node.name.as_str()).cloned();
        let unseen =
            if own == checked { None } else { own.as_ref().and_then(|own| unseen_address(own, netd::networks)) };
        if unseen.is_none() {
            checked = own;
            drop(updates.changed().await);
            continue;
        }
        let (masters, address) = (shared.options.masters.clone(), master.to_string());
        let connecting = async move {
            let connected = tokio::time::timeout(OPEN_MAX, masters.connect(&address, unseen)).await;
            Ok(Dialed { connection: connected.map_err(|_| dial::timed_out())??, address, is_bound: true })
        };
        match dial::on_session_thread(&shared.options, connecting).await {
            Ok(dialed) => return dialed,
            Err(error) => tracing::debug!(master, %error, "cannot connect from the node's address"),
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_another_address_of_the_same_interface_needs_a_new_session() {
        let networks = [("eth0", "192.0.2.1/24"), ("eth0", "192.0.2.2/24"), ("eth1", "10.0.0.1/24")];
        let networks = || networks.map(|(name, network)| (name.to_string(), network.parse().unwrap())).to_vec();
        let needs = ["192.0.2.1", "192.0.2.2", "10.0.0.1", "198.51.100.1", "2001:db8::1"].map(|seen_at| {
            let tunnel = json!({"key": mesh::PublicKey([1; 32]), "seen_at": seen_at, "generation": 0});
            unseen_address(
                &serde_json::from_value(json!({"addresses": ["192.0.2.2"], "tunnel": tunnel})).unwrap(),
                networks,
            )
        });
        assert_eq!(needs, [Some([192, 0, 2, 2].into()), None, None, None, None]);
    }
}
