//! Ends a running master whose host is no longer what it was: its clock, its address, or its being the only one.
//! Records its start for the next check.

use anyhow::{Result, bail};
use member::config::{MasterConfig, host_of};
use member::files::DataDir;
use member::fitness::{is_plausible, lacks_address};
use member::startup::Rejection;
use raft_node::Node;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A DHCP client removes an address for a moment.
const N_CHECKS_WITHOUT_ADDRESS: u32 = 5;

/// Returns once the host would fail the checks of a start. Open connections would keep such a master in office.
pub(crate) async fn lost(address: &str) -> Rejection {
    let mut n_without_address = 0;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if !is_plausible(cli_support::now()) {
            return Rejection::Clock;
        }
        n_without_address = if lacks_address(address) { n_without_address + 1 } else { 0 };
        if n_without_address == N_CHECKS_WITHOUT_ADDRESS {
            return Rejection::Address(address.into());
        }
    }
}

/// Fails if another process has this master's ID at the address in the membership. Two such voters could elect two
/// leaders in one term.
pub(crate) async fn check_original(node: &Node, config: &MasterConfig, dir: &DataDir) -> Result<()> {
    let own = node.status().members.into_iter().find(|member| member.id == node.id());
    let Some(address) = own.map(|own| own.member.api_addr).filter(|known| *known != config.api_addr()) else {
        return Ok(());
    };
    // A master with a VIP listens on all of its host's addresses, and would respond to itself.
    let is_local = |ip: std::net::SocketAddr| !lacks_address(&ip.ip().to_string()) && ip.port() == config.api_port;
    if tokio::net::lookup_host(&address).await.is_ok_and(|mut found| found.any(is_local)) {
        return Ok(());
    }
    let (Ok(credential), Ok(ca)) = (dir.credential("master"), dir.ca()) else { return Ok(()) };
    if member::join::status(&address, &credential, &ca).await.is_ok_and(|status| status.answered_by_id == node.id()) {
        bail!(
            "master {} is also running at {}, so this host is a clone of it. Empty {}, and join under another name",
            config.name,
            host_of(&address),
            dir.0.display()
        );
    }
    Ok(())
}

/// The same for as long as the master runs, because the original can start later.
pub(crate) async fn cloned(node: &Node, config: &MasterConfig, dir: &DataDir) -> anyhow::Error {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        if let Err(error) = check_original(node, config, dir).await {
            return error;
        }
    }
}

/// Counts this start only once the master has caught up. Until then, the leader can find that its data is a copy.
pub(crate) async fn record_start(site: member::startup::Site, identity: member::files::Identity, store: store::Store) {
    let first = (site.clone(), identity.clone());
    drop(tokio::task::spawn_blocking(move || first.0.record_unproven(&first.1)).await);
    while store.read().await.is_err() {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    drop(tokio::task::spawn_blocking(move || site.record(&identity)).await);
}
