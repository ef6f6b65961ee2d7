//! Percent-encodes the bytes of HTTP/1 request lines that nginx accepts and the URI parser does not.
//!
//! To tell request lines from bodies, this follows `Content-Length`. After a request with any other framing, the rest
//! of the connection passes unchanged.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Enough for `Content-Length` with any valid value.
const KEPT_MAX: usize = 48;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Place {
    #[default]
    RequestLine,
    Header,
    /// With the number of bytes that are left.
    Body(u64),
    Unknown,
}

#[derive(Default)]
struct Scanner {
    place: Place,
    /// The start of the current line.
    line: Vec<u8>,
    content_length: u64,
}

impl Scanner {
    fn end_line(&mut self) {
        let line = self.line.trim_ascii();
        let value =
            |name: &[u8]| line.split_at_checked(name.len()).filter(|(start, _)| start.eq_ignore_ascii_case(name));
        if self.place == Place::RequestLine {
            self.place = if line.is_empty() { Place::RequestLine } else { Place::Header };
        } else if line.is_empty() {
            let length = std::mem::take(&mut self.content_length);
            self.place = if length == 0 { Place::RequestLine } else { Place::Body(length) };
        } else if let Some((_, digits)) = value(b"content-length:") {
            match str::from_utf8(digits.trim_ascii()).ok().and_then(|digits| digits.parse().ok()) {
                Some(length) if self.line.len() < KEPT_MAX => self.content_length = length,
                _ => self.place = Place::Unknown,
            }
        } else if value(b"transfer-encoding:").or_else(|| value(b"upgrade:")).is_some() {
            self.place = Place::Unknown;
        }
        self.line.clear();
    }

    /// Returns the positions of the bytes to encode.
    fn scan(&mut self, bytes: &[u8]) -> Vec<usize> {
        let (mut found, mut at) = (Vec::new(), 0);
        while at < bytes.len() && self.place != Place::Unknown {
            let rest = &bytes[at..];
            if let Place::Body(left) = self.place {
                let passed = left.min(rest.len() as u64);
                self.place = if passed == left { Place::RequestLine } else { Place::Body(left - passed) };
                at += passed as usize;
                continue;
            }
            let end = memchr::memchr(b'\n', rest);
            let part = &rest[..end.unwrap_or(rest.len())];
            if self.place == Place::RequestLine {
                let is_rejected = |offset: &usize| matches!(part[*offset], b'"' | b'<' | b'>' | b'`' | 0x80..);
                found.extend((0..part.len()).filter(is_rejected).map(|offset| at + offset));
            }
            self.line.extend_from_slice(&part[..part.len().min(KEPT_MAX - self.line.len())]);
            at += part.len() + 1;
            if end.is_some() {
                self.end_line();
            }
        }
        found
    }

    /// `None` if the bytes stay as they are.
    fn rewrite(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let found = self.scan(bytes);
        if found.is_empty() {
            return None;
        }
        let (mut rewritten, mut from) = (Vec::new(), 0);
        for at in found {
            rewritten.extend_from_slice(&bytes[from..at]);
            rewritten.extend_from_slice(format!("%{:02X}", bytes[at]).as_bytes());
            from = at + 1;
        }
        rewritten.extend_from_slice(&bytes[from..]);
        Some(rewritten)
    }
}

pub(super) struct Lenient<S> {
    stream: S,
    scanner: Scanner,
    /// Rewritten and not yet read.
    pending: bytes::Bytes,
}

impl<S> Lenient<S> {
    pub(super) fn new(stream: S) -> Lenient<S> {
        Lenient { stream, scanner: Scanner::default(), pending: bytes::Bytes::new() }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Lenient<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        if self.pending.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
            let Some(rewritten) = self.scanner.rewrite(&buffer.filled()[start..]) else { return Poll::Ready(Ok(())) };
            buffer.set_filled(start);
            self.pending = rewritten.into();
        }
        let size = self.pending.len().min(buffer.remaining());
        buffer.put_slice(&self.pending.split_to(size));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Lenient<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context,
        slices: &[io::IoSlice],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_request_lines_change_however_the_bytes_arrive() {
        const BODY: &str = "GET /?\" HTTP/1.1\r\n\r\n";
        let stream = |quote: &str| {
            format!(
                "\r\nPOST /?{quote} HTTP/1.1\r\nETag: \"a\"\r\ncontent-LENGTH: {}\r\n\r\n{BODY}GET /?a={quote} HTTP/1.1\n\n\
                 POST /?{quote} HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n15\r\n{BODY}\r\n0\r\n\r\n",
                BODY.len()
            )
        };
        let sent = stream("<\">`ü");
        for size in 1..=sent.len() {
            let mut scanner = Scanner::default();
            let pieces = sent.as_bytes().chunks(size).flat_map(|piece| scanner.rewrite(piece).unwrap_or(piece.into()));
            assert_eq!(String::from_utf8(pieces.collect()).unwrap(), stream("%3C%22%3E%60%C3%BC"), "pieces of {size}");
        }
    }
}
