//! Connects to the host of a probe or a hook.

use fairness::Turns;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::LazyLock;
use tokio::net::TcpStream;

/// A lookup holds a blocking thread past the probe's timeout. Logs, exec and CNI need the others.
static LOOKUPS: LazyLock<Turns> = LazyLock::new(|| Turns::new(64, 4));

/// Pods take turns at looking up names.
pub(super) async fn dial(host: &str, port: u16, pod_ip: &str) -> io::Result<TcpStream> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return TcpStream::connect((ip, port)).await;
    }
    let (turn, target) = (LOOKUPS.take(pod_ip).await, (host.to_string(), port));
    let look_up = move || {
        let _turn = turn;
        target.to_socket_addrs()
    };
    TcpStream::connect(tokio::task::spawn_blocking(look_up).await??.as_slice()).await
}
