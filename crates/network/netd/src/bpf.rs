//! Compiles rules about Ethernet frames into a classic BPF program for a `tc` filter. See tc-bpf(8).

use ipnet::IpNet;
use netplan::nft::Family;
use nix::libc::{
    self, BPF_ABS, BPF_ALU, BPF_AND, BPF_B, BPF_H, BPF_JA, BPF_JEQ, BPF_JGE, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W,
};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The most values of one test, because a conditional jump has eight bits.
pub(crate) const VALUES_MAX: usize = 255;
pub(crate) const ICMPV6: u32 = 58;
const ETHERNET_HEADER_BYTES: u32 = 14;
/// The offsets at which the kernel provides a packet's EtherType and its IP header.
const PROTOCOL_OFFSET: u32 = (libc::SKF_AD_OFF + libc::SKF_AD_PROTOCOL).cast_unsigned();
const IP_HEADER_OFFSET: u32 = libc::SKF_NET_OFF.cast_unsigned();

/// A number in a frame.
#[derive(Clone, Copy)]
pub(crate) struct Field {
    size: u32,
    offset: u32,
    mask: u32,
}

pub(crate) const ETHER_TYPE: Field = Field::half(12);
pub(crate) const IPV6_NEXT_HEADER: Field = Field::byte(20);
pub(crate) const PACKET_MARK: Field = Field::word((libc::SKF_AD_OFF + libc::SKF_AD_MARK).cast_unsigned());

#[derive(Clone)]
pub(crate) struct Test {
    field: Field,
    comparison: u32,
    values: Vec<u32>,
    is_negated: bool,
}

impl std::ops::Not for Test {
    type Output = Test;

    fn not(self) -> Test {
        Test { is_negated: !self.is_negated, ..self }
    }
}

impl Field {
    pub(crate) const fn byte(offset: u32) -> Field {
        Field { size: BPF_B, offset, mask: u32::MAX }
    }

    pub(crate) const fn half(offset: u32) -> Field {
        Field { size: BPF_H, offset, mask: u32::MAX }
    }

    pub(crate) const fn word(offset: u32) -> Field {
        Field { size: BPF_W, offset, mask: u32::MAX }
    }

    pub(crate) fn masked(self, mask: u32) -> Field {
        Field { mask, ..self }
    }

    pub(crate) fn is(self, value: u32) -> Test {
        self.is_one_of(&[value])
    }

    /// There must be at most `VALUES_MAX` values.
    pub(crate) fn is_one_of(self, values: &[u32]) -> Test {
        Test { field: self, comparison: BPF_JEQ, values: values.to_vec(), is_negated: false }
    }

    pub(crate) fn is_not(self, value: u32) -> Test {
        !self.is(value)
    }

    pub(crate) fn is_at_least(self, value: u32) -> Test {
        Test { comparison: BPF_JGE, ..self.is(value) }
    }
}

/// One of the addresses in an IP header.
#[derive(Clone, Copy)]
pub(crate) enum Side {
    Source,
    Destination,
}

impl Side {
    pub(crate) fn offset(self, like: IpAddr) -> u32 {
        match (self, like) {
            (Side::Source, IpAddr::V4(_)) => 26,
            (Side::Destination, IpAddr::V4(_)) => 30,
            (Side::Source, IpAddr::V6(_)) => 22,
            (Side::Destination, IpAddr::V6(_)) => 38,
        }
    }

    /// The frame is an IP packet whose address on this side is in `network`.
    pub(crate) fn is_in(self, network: IpNet) -> Vec<Test> {
        let mut tests = vec![if network.addr().is_ipv4() { is_ipv4() } else { is_ipv6() }];
        tests.extend(has_address(self.offset(network.addr()), network));
        tests
    }

    /// The address on this side is one of the `addresses` in `family`. `None` if there are none.
    ///
    /// More addresses than one test can hold are matched by their common prefix, which bounds the program.
    pub(crate) fn is_among(self, addresses: &BTreeSet<IpAddr>, family: Family) -> Option<Vec<Test>> {
        let sorted = Vec::from_iter(addresses.iter().copied().filter(|address| Family::of(*address) == family));
        let (first, last) = (*sorted.first()?, sorted.last()?);
        let mut supernets = std::iter::successors(Some(IpNet::from(first)), IpNet::supernet);
        let common = supernets.find(|network| network.contains(last))?;
        let mut tests = self.is_in(common);
        if sorted.len() <= VALUES_MAX {
            let last_word = Field::word(self.offset(first) + u32::from(common.max_prefix_len() / 8) - 4);
            let values = Vec::from_iter(sorted.iter().filter_map(|address| words(*address).pop()));
            tests.push(last_word.is_one_of(&values));
        }
        Some(tests)
    }
}

pub(crate) fn is_ipv4() -> Test {
    ETHER_TYPE.is(libc::ETH_P_IP.cast_unsigned())
}

pub(crate) fn is_ipv6() -> Test {
    ETHER_TYPE.is(libc::ETH_P_IPV6.cast_unsigned())
}

/// An address as the numbers that BPF loads.
pub(crate) fn words(address: IpAddr) -> Vec<u32> {
    match address {
        IpAddr::V4(v4) => vec![v4.to_bits()],
        IpAddr::V6(v6) => [96, 64, 32, 0].map(|shift| (v6.to_bits() >> shift) as u32).to_vec(),
    }
}

/// The address at `offset` is in `network`. There is one test for each word that the prefix covers.
pub(crate) fn has_address(offset: u32, network: IpNet) -> Vec<Test> {
    let mut tests = Vec::new();
    for (i, (word, mask)) in words(network.network()).into_iter().zip(words(network.netmask())).enumerate() {
        if mask != 0 {
            tests.push(Field::word(offset + 4 * i as u32).masked(mask).is(word));
        }
    }
    tests
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    Pass,
    Drop,
}

impl Action {
    /// `TC_ACT_UNSPEC` or `TC_ACT_SHOT`, from linux/pkt_cls.h.
    fn code(self) -> u32 {
        match self {
            Action::Pass => u32::MAX,
            Action::Drop => 2,
        }
    }
}

/// A `struct sock_filter` whose conditional jumps continue with the next instruction if they are false.
struct Instruction {
    code: u32,
    skip_if_true: u8,
    operand: u32,
}

fn plain(code: u32, operand: u32) -> Instruction {
    Instruction { code, skip_if_true: 0, operand }
}

/// The first rule whose tests all hold decides, so the last rule must have no tests.
///
/// The kernel passes a frame that ends before a field that is tested. A rule must test the source before the payload.
#[derive(Default)]
pub(crate) struct Program(Vec<Instruction>);

impl Program {
    pub(crate) fn add_rule(&mut self, tests: &[Test], action: Action) {
        let mut exits = Vec::new();
        for Test { field, comparison, values, is_negated } in tests {
            self.0.push(plain(BPF_LD | field.size | BPF_ABS, field.offset));
            if field.mask != u32::MAX {
                self.0.push(plain(BPF_ALU | BPF_AND | BPF_K, field.mask));
            }
            for (i, value) in values.iter().enumerate() {
                let skip_if_true = (values.len() - i) as u8;
                self.0.push(Instruction { code: BPF_JMP | comparison | BPF_K, skip_if_true, operand: *value });
            }
            if *is_negated {
                self.0.push(plain(BPF_JMP | BPF_JA, 1));
            }
            exits.push(self.0.len());
            self.0.push(plain(BPF_JMP | BPF_JA, 0));
        }
        self.0.push(plain(BPF_RET | BPF_K, action.code()));
        let next_rule = self.0.len();
        for exit in exits {
            self.0[exit].operand = (next_rule - exit - 1) as u32;
        }
    }

    /// Makes the program work also on interfaces without Ethernet headers. No rule may test a MAC address.
    pub(crate) fn for_any_link(mut self) -> Program {
        let is_load = |code: u32| [BPF_B, BPF_H, BPF_W].iter().any(|size| code == BPF_LD | size | BPF_ABS);
        for Instruction { operand, .. } in self.0.iter_mut().filter(|instruction| is_load(instruction.code)) {
            if *operand == ETHER_TYPE.offset {
                *operand = PROTOCOL_OFFSET;
            } else if *operand != PACKET_MARK.offset {
                *operand = IP_HEADER_OFFSET + *operand - ETHERNET_HEADER_BYTES;
            }
        }
        self
    }

    pub(crate) fn n_instructions(&self) -> u16 {
        self.0.len() as u16
    }

    /// As netlink takes it.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for Instruction { code, skip_if_true, operand } in &self.0 {
            bytes.extend((*code as u16).to_ne_bytes());
            bytes.extend([*skip_if_true, 0]);
            bytes.extend(operand.to_ne_bytes());
        }
        bytes
    }

    /// As the command `tc` takes it.
    pub(crate) fn text(&self) -> String {
        let mut text = self.0.len().to_string();
        for Instruction { code, skip_if_true, operand } in &self.0 {
            text += &format!(",{code} {skip_if_true} 0 {operand}");
        }
        text
    }
}

/// An interpreter and frames, for the tests of the filters.
#[cfg(test)]
pub(crate) mod fixture {
    use super::*;

    pub(crate) const MAC: [u8; 6] = [2, 1, 2, 3, 4, 5];
    pub(crate) const UDP: u8 = 17;

    pub(crate) fn octets(address: &str) -> Vec<u8> {
        words(address.parse().unwrap()).into_iter().flat_map(u32::to_be_bytes).collect()
    }

    /// A packet from `MAC`.
    pub(crate) fn frame(source: &str, destination: &str, protocol: u8, hops: u8, payload: &[u8]) -> Vec<u8> {
        let header: &[u8] = if source.contains(':') {
            &[0x86, 0xdd, 0x60, 0, 0, 0, 0, 0, protocol, hops]
        } else {
            &[0x08, 0, 0x45, 0, 0, 0, 0, 0, 0, 0, hops, protocol, 0, 0]
        };
        [&[0; 6], &MAC[..], header, &octets(source), &octets(destination), payload].concat()
    }

    pub(crate) fn run(program: &Program, frame: &[u8], mark: u32) -> Action {
        let load = |offset: u32, n_bytes: usize| {
            let offset = match offset {
                _ if offset == PACKET_MARK.offset => return mark,
                PROTOCOL_OFFSET => ETHER_TYPE.offset,
                IP_HEADER_OFFSET.. => offset - IP_HEADER_OFFSET + ETHERNET_HEADER_BYTES,
                _ => offset,
            };
            frame[offset as usize..][..n_bytes].iter().fold(0, |number, byte| number << 8 | u32::from(*byte))
        };
        let mut next = 0;
        let mut register = 0;
        loop {
            let Instruction { code, skip_if_true, operand } = program.0[next];
            next += 1;
            // The numbers are those of linux/bpf_common.h.
            match code {
                0x20 => register = load(operand, 4),
                0x28 => register = load(operand, 2),
                0x30 => register = load(operand, 1),
                0x54 => register &= operand,
                0x15 if register == operand => next += usize::from(skip_if_true),
                0x35 if register >= operand => next += usize::from(skip_if_true),
                0x15 | 0x35 => {}
                0x05 => next += operand as usize,
                0x06 if operand == Action::Drop.code() => return Action::Drop,
                0x06 => return Action::Pass,
                _ => panic!("unknown instruction {code:#x}"),
            }
        }
    }
}
