//! restic's only way to the network: a SOCKS5 proxy in the worker, which checks the destination of every connection.
//!
//! Go's HTTP client uses it through `HTTP_PROXY`, and leaves the names to it. Source: RFC 1928.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use volume_protocol::Error;

/// restic uses five, and one for its lock.
const CONNECTIONS_MAX: usize = 32;
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// restic 0.14 would wait for a stalled server for ever. It repeats the request when the connection closes.
const IDLE_MAX: Duration = Duration::from_secs(120);
const BUFFER_BYTES: usize = 64 << 10;

const VERSION: u8 = 5;
const NO_AUTHENTICATION: u8 = 0;
const CONNECT: u8 = 1;
const IPV4: u8 = 1;
const NAME: u8 = 3;
const IPV6: u8 = 4;
const SUCCEEDED: u8 = 0;
const HOST_UNREACHABLE: u8 = 4;

/// Decides where a job may connect.
#[tonic::async_trait]
pub trait Destinations: Send + Sync {
    /// The addresses to try. Any error but `Unavailable` ends the job.
    async fn resolve(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, Error>;
}

pub(super) async fn connect(destinations: &dyn Destinations, host: &str, port: u16) -> Result<TcpStream, Error> {
    let mut why = String::from("it has no address");
    for address in destinations.resolve(host, port).await? {
        match tokio::time::timeout(CONNECT_MAX, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                drop(stream.set_nodelay(true));
                return Ok(stream);
            }
            Ok(Err(error)) => why = error.to_string(),
            Err(_) => why = "the connection timed out; firewalls and NetworkPolicies must admit this node".into(),
        }
    }
    Err(Error::Unavailable(format!("cannot connect to port {port} of {host}: {why}")))
}

async fn read<const N: usize>(client: &mut TcpStream) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    client.read_exact(&mut bytes).await.map(|_| bytes)
}

/// Reads a length and that many bytes.
async fn read_counted(client: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; client.read_u8().await?.into()];
    client.read_exact(&mut bytes).await.map(|_| bytes)
}

async fn read_destination(client: &mut TcpStream) -> io::Result<(String, u16)> {
    if client.read_u8().await? != VERSION || !read_counted(client).await?.contains(&NO_AUTHENTICATION) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    client.write_all(&[VERSION, NO_AUTHENTICATION]).await?;
    let host = match read(client).await? {
        [VERSION, CONNECT, _, IPV4] => IpAddr::from(read::<4>(client).await?).to_string(),
        [VERSION, CONNECT, _, IPV6] => IpAddr::from(read::<16>(client).await?).to_string(),
        [VERSION, CONNECT, _, NAME] => String::from_utf8(read_counted(client).await?).map_err(io::Error::other)?,
        _ => return Err(io::ErrorKind::InvalidData.into()),
    };
    Ok((host, client.read_u16().await?))
}

async fn relay(mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
    let (mut upward, mut downward) = (vec![0; BUFFER_BYTES], vec![0; BUFFER_BYTES]);
    loop {
        let pass = async {
            tokio::select! {
                size = server.read(&mut downward) => {
                    let size = size?;
                    client.write_all(&downward[..size]).await.map(|()| size)
                }
                size = client.read(&mut upward) => {
                    let size = size?;
                    server.write_all(&upward[..size]).await.map(|()| size)
                }
            }
        };
        if tokio::time::timeout(IDLE_MAX, pass).await?? == 0 {
            return Ok(());
        }
    }
}

/// A broken connection is restic's to report.
async fn serve_one(mut client: TcpStream, destinations: &dyn Destinations) -> Result<(), Error> {
    drop(client.set_nodelay(true));
    let Ok(Ok((host, port))) = tokio::time::timeout(CONNECT_MAX, read_destination(&mut client)).await else {
        return Ok(());
    };
    let server = connect(destinations, &host, port).await;
    let code = if server.is_ok() { SUCCEEDED } else { HOST_UNREACHABLE };
    let replied = client.write_all(&[VERSION, code, 0, IPV4, 0, 0, 0, 0, 0, 0]).await;
    let server = server?;
    if replied.is_ok() {
        drop(relay(client, server).await);
    }
    Ok(())
}

/// Returns only if a destination is forbidden. `last_failure` gets the cause of each other failure to connect.
pub(super) async fn serve(
    listener: TcpListener,
    destinations: &dyn Destinations,
    last_failure: &mut Option<String>,
) -> Error {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((client, _)) => connections.push(serve_one(client, destinations)),
                Err(error) => return Error::Unavailable(format!("cannot accept restic's connection: {error}")),
            },
            Some(ended) = connections.next() => match ended {
                Ok(()) => {}
                Err(Error::Unavailable(why)) => *last_failure = Some(why),
                Err(forbidden) => return forbidden,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Only(SocketAddr);

    #[tonic::async_trait]
    impl Destinations for Only {
        async fn resolve(&self, host: &str, _: u16) -> Result<Vec<SocketAddr>, Error> {
            if host == "s3" { Ok(vec![self.0]) } else { Err(host.into()) }
        }
    }

    #[tokio::test]
    async fn each_connection_is_checked() {
        let bind = || TcpListener::bind("127.0.0.1:0");
        let (proxy, server) = (bind().await.unwrap(), bind().await.unwrap());
        let (address, destinations) = (proxy.local_addr().unwrap(), Only(server.local_addr().unwrap()));
        let open = async |destination: &[u8]| {
            let mut client = TcpStream::connect(address).await.unwrap();
            client.write_all(&[&[5, 1, 0, 5, 1, 0], destination, &[0, 80]].concat()).await.unwrap();
            let reply = read::<12>(&mut client).await.unwrap();
            (client, reply[3])
        };
        let talk = async {
            let (mut client, code) = open(b"\x03\x02s3").await;
            client.write_all(b"ping").await.unwrap();
            assert_eq!((code, &read(&mut server.accept().await.unwrap().0).await.unwrap()), (SUCCEEDED, b"ping"));
            assert_eq!(open(&[1, 127, 0, 0, 1]).await.1, HOST_UNREACHABLE);
        };
        let mut last_failure = None;
        let (ended, ()) = tokio::join!(serve(proxy, &destinations, &mut last_failure), talk);
        assert_eq!(ended, Error::Rejected("127.0.0.1".into()));
    }
}
