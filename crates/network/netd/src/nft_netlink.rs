//! Reads nftables over netlink. Running `nft` five times a second would cost several percent of a core.

use netlink_packet_core::{DefaultNla, Emitable, NLM_F_DUMP, NLM_F_REQUEST, NlasIterator};
use netplan::nft::{Family, TABLE};
use nix::libc;
use socket2::Socket;
use std::io::{self, Read};
use std::net::IpAddr;

// From linux/netfilter/nf_tables.h.
const GET_ELEMENTS: u16 = 10 << 8 | 13;
const GET_GENERATION: u16 = 10 << 8 | 16;
const GENERATION_ID: u16 = 1;
const LIST_TABLE: u16 = 1;
const LIST_SET: u16 = 2;
const LIST_ELEMENTS: u16 = 3;
const LIST_ITEM: u16 = 1;
const ELEMENT_KEY: u16 = 1;
const ELEMENT_EXPIRATION: u16 = 5;
const DATA_VALUE: u16 = 1;
/// The netlink header, and netfilter's.
const HEADER_BYTES: usize = 20;
const BUFFER_BYTES: usize = 64 << 10;

/// An element of a set of addresses with timeouts.
#[derive(Debug, PartialEq)]
pub(crate) struct Element {
    pub(crate) address: IpAddr,
    pub(crate) expires_in_ms: u64,
}

/// Keeps its socket, because closing one makes the kernel wait for pending nftables work.
#[derive(Default)]
pub(crate) struct Reader {
    socket: Option<Socket>,
    buffer: Vec<u8>,
}

fn request(message: u16, flags: u16, family: i32, attributes: &[DefaultNla]) -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES + attributes.buffer_len()];
    let length = bytes.len() as u32;
    bytes[..4].copy_from_slice(&length.to_ne_bytes());
    bytes[4..6].copy_from_slice(&message.to_ne_bytes());
    bytes[6..8].copy_from_slice(&(NLM_F_REQUEST | flags).to_ne_bytes());
    bytes[16] = family as u8;
    attributes.emit(&mut bytes[HEADER_BYTES..]);
    bytes
}

/// The values of the attributes of one kind.
fn values(bytes: &[u8], kind: u16) -> impl Iterator<Item = &[u8]> {
    let all = NlasIterator::new(bytes).map_while(Result::ok).filter(move |attribute| attribute.kind() == kind);
    all.filter_map(|attribute| {
        let length = attribute.length().into();
        attribute.into_inner().get(4..length)
    })
}

fn element(bytes: &[u8]) -> Option<Element> {
    let key = values(values(bytes, ELEMENT_KEY).next()?, DATA_VALUE).next()?;
    let address = <[u8; 4]>::try_from(key).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(key).map(IpAddr::from));
    let expiration = values(bytes, ELEMENT_EXPIRATION).next().and_then(|value| value.try_into().ok());
    Some(Element { address: address.ok()?, expires_in_ms: expiration.map_or(0, u64::from_be_bytes) })
}

/// Adds the elements in one datagram, and returns whether it ends the list. An error does: a family can lack the set.
fn parse(mut datagram: &[u8], found: &mut Vec<Element>) -> bool {
    while let Some([l0, l1, l2, l3, t0, t1]) = datagram.first_chunk() {
        let (length, ty) = (u32::from_ne_bytes([*l0, *l1, *l2, *l3]) as usize, u16::from_ne_bytes([*t0, *t1]));
        let Some(attributes) = datagram.get(HEADER_BYTES..length) else { return true };
        if [libc::NLMSG_DONE, libc::NLMSG_ERROR].contains(&ty.into()) {
            return true;
        }
        found.extend(values(attributes, LIST_ELEMENTS).flat_map(|list| values(list, LIST_ITEM)).filter_map(element));
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    false
}

impl Reader {
    /// Passes the datagrams of the response to `is_last`, until that returns true. Blocks briefly.
    fn exchange(&mut self, request: &[u8], mut is_last: impl FnMut(&[u8]) -> bool) -> io::Result<()> {
        // After an error, the socket can have the rest of a list, and is replaced.
        let mut socket = self.socket.take().map_or_else(crate::conntrack::open, Ok)?;
        self.buffer.resize(BUFFER_BYTES, 0);
        socket.send(request)?;
        loop {
            let size = socket.read(&mut self.buffer)?;
            if is_last(&self.buffer[..size]) {
                self.socket = Some(socket);
                return Ok(());
            }
        }
    }

    /// The number that each transaction of any program increments.
    pub(crate) fn generation(&mut self) -> io::Result<u32> {
        let mut found = None;
        self.exchange(&request(GET_GENERATION, 0, libc::NFPROTO_UNSPEC, &[]), |datagram| {
            let id = datagram.get(HEADER_BYTES..).and_then(|attributes| values(attributes, GENERATION_ID).next());
            found = id.and_then(|id| id.try_into().ok()).map(u32::from_be_bytes);
            true
        })?;
        found.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// The elements of a set in the worker's table. A set that does not exist has none.
    pub(crate) fn elements(&mut self, family: Family, set: &str) -> io::Result<Vec<Element>> {
        let name = |kind: u16, text: &str| DefaultNla::new(kind, format!("{text}\0").into());
        let family = if family == Family::V4 { libc::NFPROTO_IPV4 } else { libc::NFPROTO_IPV6 };
        let request = request(GET_ELEMENTS, NLM_F_DUMP, family, &[name(LIST_TABLE, TABLE), name(LIST_SET, set)]);
        let mut found = Vec::new();
        self.exchange(&request, |datagram| parse(datagram, &mut found)).map(|()| found)
    }
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    fn bytes(text: &str) -> Vec<u8> {
        hex::decode(text).unwrap()
    }

    #[test]
    fn a_list_of_the_kernel_is_read_up_to_its_end() {
        let elements = bytes(
            "680000000c0a020001000000cb310000020000030a00010062616c73610000000900020075736564000000003c0003001c0001000c00\
             0100080001007f0000000c00050000000000000075301c0001000c000100080001007f0005000c000500000000000000752c",
        );
        let mut found = Vec::new();
        assert!(!parse(&elements, &mut found));
        assert!(parse(&bytes("140000000300020001000000cb31000000000000"), &mut found));
        assert!(parse(&elements[..60], &mut found));
        let expected = [([127, 0, 0, 0], 30_000), ([127, 0, 5, 0], 29_996)];
        assert_eq!(found, expected.map(|(key, expires_in_ms)| Element { address: key.into(), expires_in_ms }));
    }
}
