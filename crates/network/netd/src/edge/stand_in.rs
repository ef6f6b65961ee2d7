//! Keeps the sockets of a worker of feature level 2 open while it is replaced.
//!
//! Such a worker serves DNS and Ingress itself, and cannot pass on its sockets. With a copy of each held here, queries and
//! connections wait in the kernel's queues, until the first edge process asks for the sockets of its predecessor.

use super::{EXCHANGE_MAX, SEND_SOCKETS, bind, sockets};
use netplan::DNS_PORT;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use socket2::{Socket, Type};
use std::io::{self, Read};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(10);

/// Holds the sockets until an edge process has them, or until it is dropped.
pub struct StandIn {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl StandIn {
    /// `worker` is a process ID. This needs Linux 5.6, and the right to trace that process.
    pub fn start(run_dir: &Path, worker: i32) -> io::Result<StandIn> {
        let (held, listener) = (copy_sockets(worker)?, bind(run_dir)?);
        listener.set_nonblocking(true)?;
        let (stop, stopped) = channel();
        let thread = std::thread::Builder::new().spawn(move || hold(&held, &listener, &stopped))?;
        Ok(StandIn { stop, thread: Some(thread) })
    }
}

impl Drop for StandIn {
    /// The sockets are closed when this returns.
    fn drop(&mut self) {
        self.stop.send(()).ok();
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn is_served(socket: &Socket) -> bool {
    let Some(address) = socket.local_addr().ok().and_then(|address| address.as_socket()) else { return false };
    if socket.r#type().is_ok_and(|ty| ty == Type::DGRAM) {
        return address.port() == DNS_PORT;
    }
    socket.is_listener().unwrap_or(false)
}

fn copy_sockets(pid: i32) -> io::Result<Vec<Socket>> {
    let process = pidfd_open(Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidInput)?, PidfdFlags::empty())?;
    let mut copies = Vec::new();
    // The list is complete before the first copy is made.
    let entries: Vec<_> = std::fs::read_dir(format!("/proc/{pid}/fd"))?.flatten().collect();
    for entry in entries {
        let is_socket = std::fs::read_link(entry.path()).is_ok_and(|to| to.to_string_lossy().starts_with("socket:"));
        let Some(number) = entry.file_name().to_string_lossy().parse().ok().filter(|_| is_socket) else { continue };
        match pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) {
            Ok(copy) => copies.extend(Some(Socket::from(copy)).filter(is_served)),
            // The process has closed it meanwhile.
            Err(rustix::io::Errno::BADF) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(copies)
}

fn hold(held: &[Socket], listener: &UnixListener, stopped: &Receiver<()>) {
    while stopped.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
        if listener.accept().is_ok_and(|(client, _)| hand_over(held, client).is_ok()) {
            return;
        }
    }
}

fn hand_over(held: &[Socket], mut client: UnixStream) -> io::Result<()> {
    let mut command = [0];
    client.set_read_timeout(Some(EXCHANGE_MAX))?;
    client.set_write_timeout(Some(EXCHANGE_MAX))?;
    client.read_exact(&mut command)?;
    if command != [SEND_SOCKETS] {
        return Err(io::ErrorKind::Unsupported.into());
    }
    sockets::send_each(&client, held)
}
