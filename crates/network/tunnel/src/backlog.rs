//! The packets that wait for a path or a handshake, so that a connection need not wait for its next retransmission.

use std::collections::VecDeque;
use std::time::Duration;

/// The peers that are in use share this equally, but each can keep one packet.
const TOTAL_BYTES_MAX: usize = 4 << 20;
const PACKETS_MAX: usize = 256;
const AGE_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Backlog {
    packets: VecDeque<(Duration, Vec<u8>)>,
    bytes: usize,
}

impl Backlog {
    /// Adds a packet, and returns the number of older ones that were dropped.
    pub(crate) fn push(&mut self, now: Duration, packet: &[u8], n_peers: usize) -> u64 {
        let n_dropped = self.trim(now, n_peers);
        self.bytes += packet.len();
        self.packets.push_back((now, packet.to_vec()));
        n_dropped
    }

    /// Returns the number of packets that were dropped.
    pub(crate) fn trim(&mut self, now: Duration, n_peers: usize) -> u64 {
        let mut n_dropped = 0;
        while let Some((at, oldest)) = self.packets.front()
            && (now > *at + AGE_MAX || self.packets.len() >= PACKETS_MAX || self.bytes * n_peers > TOTAL_BYTES_MAX)
        {
            self.bytes -= oldest.len();
            self.packets.pop_front();
            n_dropped += 1;
        }
        n_dropped
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    pub(crate) fn take(&mut self) -> impl Iterator<Item = Vec<u8>> + use<> {
        std::mem::take(self).packets.into_iter().map(|(_, packet)| packet)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_keeps_its_share_for_five_seconds() {
        let mut backlog = Backlog::default();
        assert_eq!((0..10).map(|_| backlog.push(Duration::ZERO, &[0; 1_400], 1_000)).sum::<u64>(), 7);
        assert_eq!([5, 6].map(|seconds| backlog.trim(Duration::from_secs(seconds), 1)), [0, 3]);
    }
}
