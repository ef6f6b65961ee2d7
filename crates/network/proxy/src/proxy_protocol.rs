//! Reads the header with which a load balancer names its client. Rules: haproxy.org/download/3.0/doc/proxy-protocol.txt.

use std::io;
use std::net::IpAddr;
use tokio::io::{AsyncRead, AsyncReadExt};

const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const LINE_BYTES_MAX: usize = 107;
/// Version 2, and the command for a relayed connection or for the balancer's own.
const RELAYED: u8 = 0x21;
const LOCAL: u8 = 0x20;

/// Returns the client's address, or `None` if the balancer names no client. Nothing after the header is read.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "invalid PROXY protocol header");
    let mut start = vec![0; SIGNATURE.len()];
    stream.read_exact(&mut start).await?;
    if start == SIGNATURE {
        let (command, family) = (stream.read_u8().await?, stream.read_u8().await? >> 4);
        let mut rest = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut rest).await?;
        return match (command, family) {
            (RELAYED, 1) => rest.first_chunk::<4>().map(|bytes| Some(IpAddr::from(*bytes))).ok_or_else(invalid),
            (RELAYED, 2) => rest.first_chunk::<16>().map(|bytes| Some(IpAddr::from(*bytes))).ok_or_else(invalid),
            (RELAYED | LOCAL, _) => Ok(None),
            _ => Err(invalid()),
        };
    }
    while !start.ends_with(b"\r\n") {
        if !start.starts_with(b"PROXY ") || start.len() >= LINE_BYTES_MAX {
            return Err(invalid());
        }
        start.push(stream.read_u8().await?);
    }
    match String::from_utf8_lossy(&start).trim_end().split(' ').collect::<Vec<_>>()[..] {
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        ["PROXY", "TCP4" | "TCP6", source, _, _, _] => source.parse().map(Some).map_err(|_| invalid()),
        _ => Err(invalid()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn both_versions_name_the_client_and_leave_the_rest() {
        let binary = [&SIGNATURE[..], &[RELAYED, 0x11, 0, 12, 192, 0, 2, 7], &[0; 8], b"GET"].concat();
        for mut input in [&b"PROXY TCP4 192.0.2.7 192.0.2.1 1 80\r\nGET"[..], &binary] {
            assert_eq!(read(&mut input).await.unwrap(), Some([192, 0, 2, 7].into()));
            assert_eq!(input, b"GET");
        }
        assert!(read(&mut &b"GET / HTTP/1.1\r\n"[..]).await.is_err());
    }
}
