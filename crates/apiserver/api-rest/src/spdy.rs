//! The part of SPDY/3.1 that exec and port forwarding use, for the server's side.
//!
//! Format: chromium.org/spdy/spdy-protocol/spdy-protocol-draft3-1. Kubernetes clients do not use flow control.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress};
use std::collections::BTreeMap;

const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const PING: u16 = 6;
const HEADERS: u16 = 8;
const FIN: u8 = 1;
const CANCEL: u32 = 5;
/// Clients send data in pieces of 32 KiB.
const FRAME_BYTES_MAX: usize = 1 << 20;
const HEADER_BLOCK_BYTES_MAX: usize = 16 << 10;

/// The compression dictionary of section 2.6.10.1: these words, each after its length, and then the text below.
const WORDS: &str = "options,head,post,put,delete,trace,accept,accept-charset,accept-encoding,accept-language,\
    accept-ranges,age,allow,authorization,cache-control,connection,content-base,content-encoding,content-language,\
    content-length,content-location,content-md5,content-range,content-type,date,etag,expect,expires,from,host,if-match,\
    if-modified-since,if-none-match,if-range,if-unmodified-since,last-modified,location,max-forwards,pragma,\
    proxy-authenticate,proxy-authorization,range,referer,retry-after,server,te,trailer,transfer-encoding,upgrade,\
    user-agent,vary,via,warning,www-authenticate,method,get,status,200 OK,version,HTTP/1.1,url,public,set-cookie,\
    keep-alive,origin";
const TEXT: &str = "100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505\
    203 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized403 Forbidden\
    404 Not Found500 Internal Server Error501 Not Implemented503 Service UnavailableJan Feb Mar Apr May Jun Jul Aug Sept \
    Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMTchunked,text/html,image/png,image/jpg,image/gif,\
    application/xml,application/xhtml+xml,text/plain,text/javascript,publicprivatemax-age=gzip,deflate,sdch\
    charset=utf-8charset=iso-8859-1,utf-,*,enq=0.";

fn dictionary() -> Vec<u8> {
    let words = WORDS.split(',').flat_map(|word| [&(word.len() as u32).to_be_bytes(), word.as_bytes()].concat());
    words.chain(TEXT.bytes()).collect()
}

/// A frame from the client.
#[derive(Debug, PartialEq)]
pub(crate) enum Frame {
    Open { stream: u32, headers: BTreeMap<String, String> },
    Data { stream: u32, data: Bytes, is_last: bool },
    Reset { stream: u32 },
    Ping(u32),
    Other,
}

/// All header blocks of one direction form one zlib stream.
pub(crate) struct Codec {
    inflater: Decompress,
    deflater: Compress,
}

fn control(ty: u16, payload: &[u8]) -> Bytes {
    [&[0x80, 3], &ty.to_be_bytes(), &(payload.len() as u32).to_be_bytes()[..], payload].concat().into()
}

pub(crate) fn data(stream: u32, data: &[u8], is_last: bool) -> Bytes {
    let mut frame = BytesMut::with_capacity(8 + data.len());
    frame.put_u32(stream);
    frame.put_u32(u32::from(is_last) << 24 | data.len() as u32);
    frame.put_slice(data);
    frame.freeze()
}

pub(crate) fn reset(stream: u32) -> Bytes {
    control(RST_STREAM, &[stream.to_be_bytes(), CANCEL.to_be_bytes()].concat())
}

pub(crate) fn ping(id: u32) -> Bytes {
    control(PING, &id.to_be_bytes())
}

fn parse_headers(mut block: &[u8]) -> Option<BTreeMap<String, String>> {
    let count = block.try_get_u32().ok()?;
    let mut text = || {
        let length = block.try_get_u32().ok()? as usize;
        Some(String::from_utf8_lossy(block.split_off(..length)?).into_owned())
    };
    (0..count).map(|_| Some((text()?.to_lowercase(), text()?))).collect()
}

impl Codec {
    pub(crate) fn new() -> Result<Codec, String> {
        let mut deflater = Compress::new(Compression::fast(), true);
        deflater.set_dictionary(&dictionary()).map_err(|error| error.to_string())?;
        Ok(Codec { inflater: Decompress::new(true), deflater })
    }

    /// The frame that accepts a stream. It has no headers.
    pub(crate) fn reply(&mut self, stream: u32) -> Result<Bytes, String> {
        let mut payload = Vec::with_capacity(64);
        payload.put_u32(stream);
        self.deflater.compress_vec(&[0; 4], &mut payload, FlushCompress::Sync).map_err(|error| error.to_string())?;
        Ok(control(SYN_REPLY, &payload))
    }

    fn inflate(&mut self, input: &[u8]) -> Result<Vec<u8>, String> {
        let (mut block, start) = (Vec::with_capacity(HEADER_BLOCK_BYTES_MAX), self.inflater.total_in());
        if let Err(error) = self.inflater.decompress_vec(input, &mut block, FlushDecompress::Sync) {
            error.needs_dictionary().ok_or_else(|| error.to_string())?;
            self.inflater.set_dictionary(&dictionary()).map_err(|error| error.to_string())?;
            // The dictionary is requested after the stream's header and its checksum, six bytes.
            let rest = input.get(6_usize.saturating_sub(start as usize)..).unwrap_or_default();
            self.inflater.decompress_vec(rest, &mut block, FlushDecompress::Sync).map_err(|error| error.to_string())?;
        }
        if block.len() == block.capacity() {
            return Err(format!("a header block exceeds {HEADER_BLOCK_BYTES_MAX} bytes"));
        }
        Ok(block)
    }

    /// Removes the first frame from `buffer`; `None` if it is not complete yet.
    pub(crate) fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, String> {
        let Some(mut head) = buffer.get(..8) else { return Ok(None) };
        let (first, flags, length) = (head.get_u32(), head.get_u8(), head.get_uint(3) as usize);
        if length > FRAME_BYTES_MAX {
            return Err(format!("a frame exceeds {FRAME_BYTES_MAX} bytes"));
        }
        if buffer.len() < 8 + length {
            return Ok(None);
        }
        let payload = buffer.split_to(8 + length).freeze().slice(8..);
        if first >> 31 == 0 {
            return Ok(Some(Frame::Data { stream: first, data: payload, is_last: flags & FIN != 0 }));
        }
        let malformed = || "a control frame is malformed".to_string();
        let id = || payload.first_chunk().map(|bytes| u32::from_be_bytes(*bytes)).ok_or_else(malformed);
        Ok(Some(match first as u16 {
            SYN_STREAM => {
                let block = self.inflate(payload.get(10..).ok_or_else(malformed)?)?;
                Frame::Open { stream: id()? & 0x7fff_ffff, headers: parse_headers(&block).ok_or_else(malformed)? }
            }
            SYN_REPLY | HEADERS => self.inflate(payload.get(4..).ok_or_else(malformed)?).map(|_| Frame::Other)?,
            RST_STREAM => Frame::Reset { stream: id()? },
            PING => Frame::Ping(id()?),
            _ => Frame::Other,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dictionary_has_the_checksum_that_clients_announce() {
        assert_eq!(Compress::new(Compression::fast(), true).set_dictionary(&dictionary()).unwrap(), 0xe3c6_a7c2);
    }

    #[test]
    fn frames_are_decoded_from_any_split_of_their_bytes() {
        let mut client = Codec::new().unwrap();
        let mut open = |stream: u32| {
            let mut payload = Vec::with_capacity(256);
            payload.extend([&stream.to_be_bytes()[..], &[0; 6]].concat());
            let block = b"\0\0\0\x01\0\0\0\x04Port\0\0\0\x0280";
            client.deflater.compress_vec(block, &mut payload, FlushCompress::Sync).unwrap();
            control(SYN_STREAM, &payload)
        };
        let bytes = [open(1), open(3), data(3, b"hi", true), reset(1), ping(7)].concat();
        let (mut server, mut buffer, mut frames) = (Codec::new().unwrap(), BytesMut::new(), Vec::new());
        for byte in bytes {
            buffer.put_u8(byte);
            frames.extend(server.decode(&mut buffer).unwrap());
        }
        let opened = |stream| Frame::Open { stream, headers: [("port".into(), "80".into())].into() };
        let last = Frame::Data { stream: 3, data: "hi".into(), is_last: true };
        assert_eq!(frames, [opened(1), opened(3), last, Frame::Reset { stream: 1 }, Frame::Ping(7)]);
    }

    #[test]
    fn oversized_and_malformed_frames_are_errors() {
        let decode = |bytes: &[u8]| Codec::new().unwrap().decode(&mut BytesMut::from(bytes));
        assert!(decode(&[0, 0, 0, 1, 0, 0xff, 0xff, 0xff]).is_err());
        assert!(decode(&control(SYN_STREAM, &[0; 4])).is_err());
        assert!(decode(&control(SYN_STREAM, &[0xff; 20])).is_err());
    }
}
