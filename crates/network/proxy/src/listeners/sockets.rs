//! Passes listening sockets from an edge process to its successor.
//!
//! Both processes then share each socket and its queue, so no connection or datagram is lost when the older one stops
//! accepting. Each socket is sent as one byte with one descriptor, and a byte without a descriptor ends the list. Every
//! version must keep to this.

use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use parking_lot::Mutex;
use socket2::{Socket, Type};
use std::io::{self, IoSlice, IoSliceMut, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};

/// The sockets of the previous process that no server has taken yet.
static INHERITED: Mutex<Vec<Socket>> = Mutex::new(Vec::new());
static OFFERED: Mutex<Vec<Weak<OwnedFd>>> = Mutex::new(Vec::new());

/// The successor gets the socket if it asks while this exists.
pub struct Offer {
    _socket: Arc<OwnedFd>,
}

pub fn offer(socket: &impl AsFd) -> io::Result<Offer> {
    let (socket, mut offered) = (Arc::new(socket.as_fd().try_clone_to_owned()?), OFFERED.lock());
    offered.retain(|socket| socket.strong_count() > 0);
    offered.push(Arc::downgrade(&socket));
    Ok(Offer { _socket: socket })
}

/// An inherited socket whose address `is_wanted` selects.
pub fn take(ty: Type, is_wanted: impl Fn(SocketAddr) -> bool) -> Option<Socket> {
    let address = |socket: &Socket| socket.local_addr().ok()?.as_socket();
    let mut inherited = INHERITED.lock();
    let at = inherited
        .iter()
        .position(|one| one.r#type().is_ok_and(|own| own == ty) && address(one).is_some_and(&is_wanted))?;
    Some(inherited.swap_remove(at))
}

pub fn close_unused() {
    INHERITED.lock().clear();
}

pub fn send(successor: &UnixStream) -> io::Result<()> {
    let sockets: Vec<Arc<OwnedFd>> = OFFERED.lock().iter().filter_map(Weak::upgrade).collect();
    send_each(successor, &sockets)
}

fn send_each(mut successor: &UnixStream, sockets: &[impl AsRawFd]) -> io::Result<()> {
    for socket in sockets {
        let descriptors = [socket.as_raw_fd()];
        let rights = [ControlMessage::ScmRights(&descriptors)];
        sendmsg::<()>(successor.as_raw_fd(), &[IoSlice::new(b"s")], &rights, MsgFlags::MSG_NOSIGNAL, None)?;
    }
    successor.write_all(b".")
}

pub fn receive(previous: &UnixStream) -> io::Result<()> {
    loop {
        let (mut byte, mut space) = ([0], nix::cmsg_space!(RawFd));
        let mut buffers = [IoSliceMut::new(&mut byte)];
        let message = recvmsg::<()>(previous.as_raw_fd(), &mut buffers, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC)?;
        if message.bytes == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let Some(ControlMessageOwned::ScmRights(descriptors)) = message.cmsgs()?.next() else { return Ok(()) };
        for descriptor in descriptors {
            #[expect(unsafe_code, reason = "nix returns received descriptors as numbers")]
            // SAFETY: the kernel has just opened this descriptor for this process, and nothing else knows it.
            let socket = unsafe { OwnedFd::from_raw_fd(descriptor) };
            INHERITED.lock().push(socket.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_connection_that_waits_in_the_queue_reaches_the_successor() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, offered) = (listener.local_addr().unwrap(), offer(&listener).unwrap());
        let client = TcpStream::connect(address).unwrap();
        let (old, new) = UnixStream::pair().unwrap();
        send(&old).unwrap();
        receive(&new).unwrap();
        drop((listener, offered));
        assert!(take(Type::DGRAM, |own| own == address).is_none());
        let inherited = TcpListener::from(take(Type::STREAM, |own| own == address).unwrap());
        assert_eq!(inherited.accept().unwrap().1, client.local_addr().unwrap());
        close_unused();
    }
}
