//! Reads the nftables sets of the destinations in use. Running `nft` five times a second would cost several percent of a core.

use netlink_packet_core::{DefaultNla, Emitable, NLM_F_DUMP, NLM_F_REQUEST, NlasIterator};
use netplan::nft::TABLE;
use netplan::suspicion::USED_SET;
use nix::libc;
use socket2::Socket;
use std::io::{self, Read};
use std::net::IpAddr;

// From linux/netfilter/nf_tables.h.
const GET_ELEMENTS: u16 = 10 << 8 | 13;
const LIST_TABLE: u16 = 1;
const LIST_SET: u16 = 2;
/// The attributes that lead to a key: the list of elements, an element, its key, and the key's value.
const KEY_PATH: [u16; 4] = [3, 1, 1, 1];
/// The netlink header, and netfilter's.
const HEADER_BYTES: usize = 20;
const BUFFER_BYTES: usize = 64 << 10;

/// Keeps its socket, because closing one makes the kernel wait for pending nftables work.
#[derive(Default)]
pub(super) struct Reader {
    socket: Option<Socket>,
    buffer: Vec<u8>,
}

fn request(family: i32) -> Vec<u8> {
    let name = |kind: u16, text: &str| DefaultNla::new(kind, format!("{text}\0").into());
    let attributes: &[DefaultNla] = &[name(LIST_TABLE, TABLE), name(LIST_SET, USED_SET)];
    let mut bytes = vec![0; HEADER_BYTES + attributes.buffer_len()];
    let length = bytes.len() as u32;
    bytes[..4].copy_from_slice(&length.to_ne_bytes());
    bytes[4..6].copy_from_slice(&GET_ELEMENTS.to_ne_bytes());
    bytes[6..8].copy_from_slice(&(NLM_F_REQUEST | NLM_F_DUMP).to_ne_bytes());
    bytes[16] = family as u8;
    attributes.emit(&mut bytes[HEADER_BYTES..]);
    bytes
}

fn collect(bytes: &[u8], path: &[u16], found: &mut Vec<IpAddr>) {
    let Some((kind, rest)) = path.split_first() else {
        let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
        return found.extend(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)));
    };
    for attribute in NlasIterator::new(bytes).map_while(Result::ok).filter(|attribute| attribute.kind() == *kind) {
        collect(attribute.value(), rest, found);
    }
}

/// Adds the keys in one datagram, and returns whether it ends the list. An error does: a family can lack the set.
fn parse(mut datagram: &[u8], found: &mut Vec<IpAddr>) -> bool {
    while let Some([l0, l1, l2, l3, t0, t1]) = datagram.first_chunk() {
        let (length, ty) = (u32::from_ne_bytes([*l0, *l1, *l2, *l3]) as usize, u16::from_ne_bytes([*t0, *t1]));
        let Some(attributes) = datagram.get(HEADER_BYTES..length) else { return true };
        if [libc::NLMSG_DONE, libc::NLMSG_ERROR].contains(&ty.into()) {
            return true;
        }
        collect(attributes, &KEY_PATH, found);
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    false
}

impl Reader {
    /// Blocks briefly.
    pub(super) fn read(&mut self) -> io::Result<Vec<IpAddr>> {
        // After an error, the socket can have the rest of a list, and is replaced.
        let mut socket = self.socket.take().map_or_else(crate::conntrack::open, Ok)?;
        let mut found = Vec::new();
        self.buffer.resize(BUFFER_BYTES, 0);
        for family in [libc::NFPROTO_IPV4, libc::NFPROTO_IPV6] {
            socket.send(&request(family))?;
            loop {
                let size = socket.read(&mut self.buffer)?;
                if parse(&self.buffer[..size], &mut found) {
                    break;
                }
            }
        }
        self.socket = Some(socket);
        Ok(found)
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
        assert_eq!(found, [[127, 0, 0, 0], [127, 0, 5, 0]].map(IpAddr::from));
    }
}
