//! The sockets to backends. They carry the mark by which NetworkPolicies recognize the proxy.

use socket2::{Domain, Socket, Type};
use std::io;
use std::net::SocketAddr;
use tokio::net::{TcpSocket, TcpStream};

pub(crate) fn socket(target: SocketAddr, ty: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(target), ty.nonblocking(), None)?;
    // This needs CAP_NET_ADMIN. Without the mark, policies treat the connection as one of the node.
    drop(socket.set_mark(netplan::PROXY_MARK));
    Ok(socket)
}

pub(crate) async fn connect(target: SocketAddr) -> io::Result<TcpStream> {
    TcpSocket::from_std_stream(socket(target, Type::STREAM)?.into()).connect(target).await
}
