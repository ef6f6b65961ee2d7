//! Lets Go clients call `kubelet.sock`.
//!
//! A Go client that dials a path sends that path as the HTTP/2 `:authority`, and the `h2` crate resets such a stream. The
//! socket has one method, so every request's headers are replaced by the valid headers of that method. Frames: RFC 9113.

use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const PREFACE_BYTES: usize = 24;
/// The protocol's default, which the server does not raise.
const FRAME_BYTES_MAX: usize = 1 << 14;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;

const FIELDS: [(&str, &str); 6] = [
    (":method", "POST"),
    (":scheme", "http"),
    (":authority", "localhost"),
    (":path", "/v1beta1.Registration/Register"),
    ("content-type", "application/grpc"),
    ("te", "trailers"),
];

/// Literal fields without indexing (RFC 7541, section 6.2.2). Each length fits in seven bits.
fn block() -> Vec<u8> {
    let text = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
    FIELDS.iter().flat_map(|(name, value)| [vec![0], text(name), text(value)].concat()).collect()
}

/// Copies what a client sends, until it closes the connection.
pub(crate) async fn replace(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    from.read_exact(&mut preface).await?;
    to.write_all(&preface).await?;
    loop {
        let (length_and_type, mut flags, stream) =
            (from.read_u32().await?, from.read_u8().await?, from.read_u32().await?);
        let (length, ty) = ((length_and_type >> 8) as usize, length_and_type as u8);
        if length > FRAME_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length];
        from.read_exact(&mut payload).await?;
        match ty {
            HEADERS => (payload, flags) = (block(), flags & END_STREAM | END_HEADERS),
            CONTINUATION => continue,
            _ => {}
        }
        let length_and_type = (payload.len() as u32) << 8 | u32::from(ty);
        to.write_all(&[&length_and_type.to_be_bytes()[..], &[flags], &stream.to_be_bytes(), &payload].concat()).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn headers_are_replaced_and_other_frames_pass() {
        let frame =
            |ty: u8, flags: u8, payload: &[u8]| [&[0, 0, payload.len() as u8, ty, flags, 0, 0, 0, 1], payload].concat();
        let (preface, data) = (vec![b'P'; PREFACE_BYTES], frame(0, END_STREAM, b"body"));
        let sent =
            [preface.clone(), frame(HEADERS, 0, b"%2Fvar"), frame(CONTINUATION, END_HEADERS, b"%2Flib"), data.clone()];
        let mut received = Vec::new();
        let ended = replace(&sent.concat()[..], &mut received).await.unwrap_err();
        assert_eq!(ended.kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(received, [preface, frame(HEADERS, END_HEADERS, &block()), data].concat());
    }
}
