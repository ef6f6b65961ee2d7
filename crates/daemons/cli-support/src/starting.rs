//! Waits for a cluster whose masters are starting.

use client::Access;
use std::io::ErrorKind;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

/// A master opens its port within a few seconds, unless its state is very large.
const WAIT_MAX: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);
/// A host that takes longer is left to the command's own timeouts.
const CONNECT_MAX: Duration = Duration::from_millis(100);

/// Waits while the hosts of all servers are up, and none of them listens yet. The command's own request reports a failure.
pub fn wait(access: &Access) {
    let servers = Vec::from_iter(access.servers.iter().map(|server| server.address.as_str()));
    if all_refuse(&servers) {
        eprintln!("Waiting up to {} s for a master to start at {}", WAIT_MAX.as_secs(), servers.join(", "));
        let started = Instant::now();
        while started.elapsed() < WAIT_MAX && all_refuse(&servers) {
            std::thread::sleep(PAUSE);
        }
    }
}

fn all_refuse(servers: &[&str]) -> bool {
    let refuses = |server: &&str| {
        let Ok(mut addresses) = server.to_socket_addrs() else { return false };
        addresses.all(|address| {
            TcpStream::connect_timeout(&address, CONNECT_MAX)
                .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
        })
    };
    !servers.is_empty() && servers.iter().all(refuses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_listening_server_ends_the_wait() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        // A connected socket keeps its port from other tests, and accepts no connection on it.
        let connected = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let [open, closed] =
            [listener.local_addr(), connected.local_addr()].map(|address| address.unwrap().to_string());
        assert!(all_refuse(&[&closed]));
        assert!(!all_refuse(&[&closed, &open]) && !all_refuse(&["no port"]) && !all_refuse(&[]));
    }
}
