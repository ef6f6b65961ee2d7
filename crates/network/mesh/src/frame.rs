//! The frames between a worker and a relay, inside TLS.
//!
//! A frame is its length in four bytes, a `Header` in postcard, and a payload. These cross versions, so append variants only.

use crate::{Malformed, datagram};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::time::Duration;

/// The name of this protocol in the TLS handshake.
pub const ALPN: &[u8] = b"balsa-relay/1";
/// The socket priority of these connections: `TC_PRIO_BULK`, which a queue such as pfifo_fast serves last.
pub const SOCKET_PRIORITY: u32 = 2;
/// On a slow link, data that has waited this long at either end is dropped, so that its senders slow down.
pub const QUEUE_DELAY_MAX: Duration = Duration::from_millis(200);
/// A batch of this size also fits into one segmented UDP send.
pub const PAYLOAD_BYTES_MAX: usize = 65_000;
/// The limit of Linux for such a send.
pub const BATCH_MAX: usize = 64;
/// A node name has at most 253 bytes.
const HEADER_BYTES_MAX: usize = 300;

/// `peer` names the receiver on the way to the relay, and the sender on the way from it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Header {
    /// The relay's response to `Register`.
    Welcome(Welcome),
    /// A worker's first frame, which it repeats as a heartbeat.
    Register,
    Probe {
        peer: String,
    },
    /// WireGuard messages of `stride` bytes each. The last one can be shorter.
    Data {
        peer: String,
        stride: NonZeroU16,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Welcome {
    /// Otherwise the relay passes on only probes.
    pub carries_data: bool,
    /// The source address of the worker's connection.
    pub seen_at: IpAddr,
    pub ticket: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Frame {
    pub header: Header,
    pub payload: Bytes,
}

impl Header {
    pub fn frame(&self, payload: &[u8]) -> Bytes {
        let header = postcard::to_vec(self).expect("a header has only plain fields");
        let mut bytes = BytesMut::with_capacity(4 + header.len() + payload.len());
        bytes.put_u32((header.len() + payload.len()) as u32);
        bytes.put_slice(&header);
        bytes.put_slice(payload);
        bytes.freeze()
    }

    fn payload_bytes_max(&self) -> usize {
        match self {
            Header::Data { stride, .. } => PAYLOAD_BYTES_MAX.min(usize::from(stride.get()) * BATCH_MAX),
            _ => datagram::BYTES_MAX,
        }
    }
}

impl Frame {
    /// Removes the first frame from `received`. If that is incomplete, this reserves room for the rest.
    pub fn take(received: &mut BytesMut) -> Result<Option<Frame>, Malformed> {
        let Some(length) = received.first_chunk().map(|bytes| u32::from_be_bytes(*bytes) as usize) else {
            return Ok(None);
        };
        if length > HEADER_BYTES_MAX + PAYLOAD_BYTES_MAX {
            return Err(Malformed("frame length"));
        }
        if received.len() < 4 + length {
            received.reserve(4 + length - received.len());
            return Ok(None);
        }
        received.advance(4);
        let bytes = received.split_to(length).freeze();
        let (header, payload) = postcard::take_from_bytes::<Header>(&bytes).map_err(|_| Malformed("frame header"))?;
        if payload.len() > header.payload_bytes_max() || length - payload.len() > HEADER_BYTES_MAX {
            return Err(Malformed("frame length"));
        }
        Ok(Some(Frame { header, payload: bytes.slice_ref(payload) }))
    }
}
