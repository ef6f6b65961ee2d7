//! Checks that the host can still do a worker's job: its disk takes writes, and it has its addresses.

use super::State;
use nix::errno::Errno;
use objects::Timestamp;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(3);
/// With less, the disk counts as full whatever the eviction thresholds are.
const FREE_BYTES_MIN: u64 = 1 << 20;
/// 2020-01-01. A host without a battery starts at 1970.
const EARLIEST: Timestamp = Timestamp(1_577_836_800_000);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fitness {
    /// Why the node is not ready.
    pub(crate) fault: Option<String>,
    pub(crate) is_full: bool,
    /// The addresses that the node reports, if they are not the configured ones.
    pub(crate) moved_to: Option<Vec<String>>,
}

/// Whether a working clock can show this time.
pub fn is_plausible(now: Timestamp) -> bool {
    now >= EARLIEST
}

/// Whether this host is known not to have an IP address. A host name is not checked.
pub fn lacks_address(address: &str) -> bool {
    let Some(ip) = address.parse::<IpAddr>().ok().filter(|ip| !ip.is_loopback()) else { return false };
    // With this setting, which keepalived needs, any address can be bound.
    let setting = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
    let binds_any =
        || std::fs::read(format!("/proc/sys/net/{setting}/ip_nonlocal_bind")).is_ok_and(|is| is.starts_with(b"1"));
    match UdpSocket::bind((ip, 0)) {
        Ok(_) => binds_any() && netd::network_of(ip).is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::AddrNotAvailable,
    }
}

/// A file system that has met an error can still be listed as writable, so only a write tells.
fn disk_fault(dir: &Path) -> Option<String> {
    if dir.join("identity.json").try_exists().is_ok_and(|exists| !exists) {
        return Some(format!("{} was emptied or unmounted; put its data back, or restart the worker", dir.display()));
    }
    let error = std::fs::File::create(dir.join("write-test")).err()?;
    let is_broken = [Errno::EROFS, Errno::EIO].map(|errno| Some(errno as i32)).contains(&error.raw_os_error());
    is_broken.then(|| format!("cannot write to {}: {error}; repair the disk, and restart the worker", dir.display()))
}

fn inspect(dir: &Path, addresses: &[String]) -> Fitness {
    let missing = addresses.iter().find(|address| lacks_address(address));
    let of_address = missing.map(|address| {
        format!(
            "the host does not have the address {address}; give it back, or change `address` and restart the worker"
        )
    });
    let free = nix::sys::statvfs::statvfs(dir).map(|stat| stat.blocks_free() * stat.fragment_size());
    Fitness {
        fault: disk_fault(dir).or(of_address),
        is_full: free.is_ok_and(|bytes| bytes < FREE_BYTES_MIN),
        moved_to: None,
    }
}

/// Replaces each address that the host has lost with the one from which it reaches a master. `None` if there is no
/// change, or no address is left.
fn moved(configured: &[String], masters: &[SocketAddr]) -> Option<Vec<String>> {
    let current = |address: &String| {
        if !lacks_address(address) {
            return Some(address.clone());
        }
        let in_family = masters.iter().filter(|master| master.is_ipv6() == address.contains(':'));
        in_family
            .copied()
            .filter_map(netd::source_for)
            .find(|source| !source.is_loopback())
            .map(|source| source.to_string())
    };
    Some(Vec::from_iter(configured.iter().filter_map(current))).filter(|now| !now.is_empty() && now != configured)
}

async fn look(state: &State) -> Fitness {
    let (dir, addresses) = (state.options.dir.clone(), state.options.node.addresses());
    let unknown =
        Fitness { fault: Some("the check of the disk and the addresses did not finish".into()), ..Fitness::default() };
    let (is_encrypted, learned) = {
        let cluster = &state.feed.lock().cluster;
        (cluster.settings.encryption.phase >= mesh::Phase::Sending, crate::connection::candidates::learned(cluster))
    };
    let configured = state.options.network.iter().flat_map(|network| network.masters.iter().copied());
    let masters = Vec::from_iter(configured.chain(learned.iter().filter_map(|master| master.parse().ok())));
    let check = move || {
        // The tunnel finds a node at any address.
        let moved_to = if is_encrypted { moved(&addresses, &masters) } else { None };
        let found = inspect(&dir, moved_to.as_ref().unwrap_or(&addresses));
        Fitness { moved_to, ..found }
    };
    crate::tasks::off_thread(check).await.unwrap_or(unknown)
}

fn publish(state: &State, found: Fitness) {
    if *state.fitness.borrow() != found {
        if let Some(why) = &found.fault {
            tracing::error!(why, "this node is not ready");
        }
        state.fitness.send_replace(found);
    }
}

/// Before the first session, so that the node is never reported as ready by mistake.
pub(crate) async fn check(state: &State) {
    if state.options.host.checks_fitness {
        publish(state, look(state).await);
    }
}

/// A change counts when two checks agree on it, because a DHCP client removes an address for a moment.
pub(crate) async fn keep(state: &State) {
    if !state.options.host.checks_fitness {
        return std::future::pending().await;
    }
    let mut earlier = None;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let found = look(state).await;
        if earlier.replace(found.clone()).as_ref() == Some(&found) {
            publish(state, found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_address_or_directory_is_a_fault() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("identity.json"), "").unwrap();
        let fault = |dir: &Path, address: &str| inspect(dir, &[address.into()]).fault.unwrap_or_default();
        assert_eq!([fault(dir.path(), "127.0.0.1"), fault(dir.path(), "worker.example")], ["", ""]);
        assert!(fault(dir.path(), "198.51.100.77").starts_with("the host does not have the address 198.51.100.77"));
        assert!(fault(&dir.path().join("gone"), "127.0.0.1").contains("was emptied or unmounted"));
    }
}
