//! Notices that a session's connection has gone dead, because the master's host has or an address has changed.
//!
//! The evidence is TCP's acknowledgements, so a master that is only slow keeps its sessions.

use nix::libc;
use parking_lot::Mutex;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

/// The silence that counts, in heartbeats.
const SILENCE_BEATS: u32 = 3;
/// With one heartbeat per second, TCP has repeated the lost one twice by then.
const SILENCE_MAX: Duration = Duration::from_millis(1_900);

/// The TCP connection of a session. It stays open as long as this does.
#[derive(Clone, Default)]
pub struct Socket(Arc<Mutex<Option<OwnedFd>>>);

#[derive(Clone, Copy)]
struct Statistics {
    has_unacknowledged: bool,
    since_acknowledgement: Duration,
    round_trip: Duration,
}

#[expect(unsafe_code, reason = "neither nix nor socket2 reads TCP_INFO")]
fn statistics(socket: &OwnedFd) -> Option<Statistics> {
    let (fd, mut length, mut n_queued) = (socket.as_raw_fd(), size_of::<libc::tcp_info>() as libc::socklen_t, 0_i32);
    // SAFETY: `tcp_info` consists of integers. The kernel writes at most `length` bytes to it, and one int to `n_queued`.
    let info = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let has_info =
            libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &mut length) == 0;
        (has_info && libc::ioctl(fd, libc::TIOCOUTQ, &mut n_queued) == 0).then_some(info)?
    };
    Some(Statistics {
        // This includes the bytes that cannot be sent, because the source address is gone.
        has_unacknowledged: n_queued > 0,
        since_acknowledgement: Duration::from_millis(info.tcpi_last_ack_recv.into()),
        round_trip: Duration::from_micros(u64::from(info.tcpi_rtt) + 4 * u64::from(info.tcpi_rttvar)),
    })
}

fn is_stalled(statistics: Statistics, beat: Duration) -> bool {
    let allowance = (SILENCE_BEATS * beat).min(SILENCE_MAX).max(beat + 2 * statistics.round_trip);
    statistics.has_unacknowledged && statistics.since_acknowledgement > allowance
}

impl Socket {
    pub(super) fn set(&self, stream: &impl AsFd) {
        *self.0.lock() = stream.as_fd().try_clone_to_owned().ok();
    }

    /// `beat` is the time between two heartbeats.
    pub(super) fn is_stalled(&self, beat: Duration) -> bool {
        self.0.lock().as_ref().and_then(statistics).is_some_and(|statistics| is_stalled(statistics, beat))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn the_allowance_follows_the_heartbeats_and_the_round_trip() {
        for (beat, round_trip, silence, has_unacknowledged, expected) in [
            (100, 1, 290, true, false),
            (100, 1, 310, true, true),
            (100, 1, 9_000, false, false),
            (100, 400, 800, true, false),
            (1_000, 1, 1_100, true, false),
            (1_000, 1, 2_000, true, true),
        ] {
            let [beat, round_trip, since_acknowledgement] = [beat, round_trip, silence].map(Duration::from_millis);
            let statistics = Statistics { has_unacknowledged, since_acknowledgement, round_trip };
            assert_eq!(is_stalled(statistics, beat), expected, "{beat:?} {round_trip:?} {silence}");
        }
    }

    #[test]
    fn the_kernel_reports_bytes_that_the_peer_has_not_accepted() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let socket = stream.as_fd().try_clone_to_owned().unwrap();
        assert!(!statistics(&socket).unwrap().has_unacknowledged);
        stream.set_nonblocking(true).unwrap();
        while stream.write(&[0; 1 << 16]).is_ok() {}
        assert!(statistics(&socket).unwrap().has_unacknowledged);
    }
}
