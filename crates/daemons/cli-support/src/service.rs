//! Reports to systemd that a member has started, as sd_notify(3) describes.

use std::ffi::{OsStr, OsString};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::OnceLock;
use std::time::Duration;

const VARIABLE: &str = "NOTIFY_SOCKET";
/// Peers that are up respond well within this time. Others can be down for days.
const PEERS_MAX: Duration = Duration::from_secs(10);

static SOCKET: OnceLock<OsString> = OnceLock::new();

/// Takes systemd's socket out of the environment. runc would mount it into each container, and wait for a report.
///
/// # Safety
///
/// No other thread may use the environment.
#[expect(unsafe_code, reason = "children of every kind inherit the environment")]
pub unsafe fn take_socket() {
    if let Some(socket) = std::env::var_os(VARIABLE) {
        SOCKET.get_or_init(|| socket);
        // SAFETY: the caller guarantees it.
        unsafe { std::env::remove_var(VARIABLE) };
    }
}

/// Ends `systemctl start`, and sets the text that `systemctl status` shows. Without systemd, this does nothing.
pub fn report_started(status: &str) {
    if let Some(socket) = SOCKET.get()
        && let Err(error) = send(socket, status)
    {
        tracing::warn!(%error, "cannot report the start to systemd");
    }
}

/// Runs a step that needs other hosts. If it takes long, the member counts as started, with this status.
pub async fn waiting_for_peers<T>(status: &str, step: impl Future<Output = T>) -> T {
    let mut step = std::pin::pin!(step);
    if let Ok(result) = tokio::time::timeout(PEERS_MAX, &mut step).await {
        return result;
    }
    report_started(status);
    step.await
}

fn send(socket: &OsStr, status: &str) -> std::io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(Duration::from_secs(5)))?;
    sender.send_to_addr(format!("READY=1\nSTATUS={status}").as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_member_that_waits_long_for_its_peers_is_reported_as_started() {
        let name = format!("balsa-test-{}", std::process::id());
        let systemd = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        systemd.set_nonblocking(true).unwrap();
        SOCKET.set(format!("@{name}").into()).unwrap();
        let mut message = [0; 64];
        waiting_for_peers("Quick", tokio::time::sleep(PEERS_MAX / 2)).await;
        assert!(systemd.recv(&mut message).is_err());
        waiting_for_peers("Waiting", tokio::time::sleep(PEERS_MAX * 2)).await;
        let length = systemd.recv(&mut message).unwrap();
        assert_eq!(&message[..length], b"READY=1\nSTATUS=Waiting");
    }
}
