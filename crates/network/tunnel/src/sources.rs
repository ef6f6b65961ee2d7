//! Remembers at which of this host's addresses a peer's probes arrive.
//!
//! The kernel sends from an interface's first address. A NAT or a firewall passes only replies from the address to which
//! the peer has sent.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Twice the longest pause between an active peer's searches.
const VALID_FOR: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Source {
    remote: SocketAddr,
    local: IpAddr,
    seen: Duration,
}

/// For one peer, the newest first.
#[derive(Debug, Default)]
pub(crate) struct Sources(VecDeque<Source>);

impl Sources {
    pub(crate) fn record(&mut self, now: Duration, remote: SocketAddr, local: IpAddr) {
        self.0.retain(|source| source.remote != remote);
        self.0.truncate(mesh::datagram::CANDIDATES_MAX - 1);
        self.0.push_front(Source { remote, local, seen: now });
    }

    /// `None` leaves the choice to the kernel.
    pub(crate) fn get(&self, now: Duration, remote: SocketAddr) -> Option<IpAddr> {
        let source = self.0.iter().find(|source| source.remote == remote)?;
        (now < source.seen + VALID_FOR).then_some(source.local)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_arrival_gives_the_source_until_it_expires_or_is_displaced() {
        let remote = |port| SocketAddr::from(([203, 0, 113, 1], port));
        let [first, second] = [1, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        let (mut sources, now) = (Sources::default(), Duration::ZERO);
        sources.record(now, remote(0), first);
        sources.record(now, remote(0), second);
        assert_eq!([0, 1].map(|port| sources.get(now, remote(port))), [Some(second), None]);
        assert_eq!(sources.get(now + VALID_FOR, remote(0)), None);
        (1..100).for_each(|port| sources.record(now, remote(port), first));
        assert_eq!([0, 99].map(|port| sources.get(now, remote(port))), [None, Some(first)]);
    }
}
