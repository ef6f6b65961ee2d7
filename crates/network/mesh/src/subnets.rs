//! Finds the owner of an address, and reads the addresses of an IP packet.

use crate::Malformed;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Subnets that do not overlap, by their first address.
#[derive(Clone, Debug)]
pub struct Subnets<T>(BTreeMap<IpAddr, (IpNet, T)>);

impl<T> Default for Subnets<T> {
    fn default() -> Subnets<T> {
        Subnets(BTreeMap::new())
    }
}

impl<T> Subnets<T> {
    /// Returns false, and adds nothing, if the subnet overlaps an earlier one.
    pub fn insert(&mut self, subnet: IpNet, owner: T) -> bool {
        let before = self.0.range(..=subnet.broadcast()).next_back();
        if before.is_some_and(|(_, (other, _))| other.broadcast() >= subnet.network()) {
            return false;
        }
        self.0.insert(subnet.network(), (subnet, owner));
        true
    }

    pub fn owner(&self, address: IpAddr) -> Option<&T> {
        let (_, (subnet, owner)) = self.0.range(..=address).next_back()?;
        subnet.contains(&address).then_some(owner)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct IpHeader {
    pub source: IpAddr,
    pub destination: IpAddr,
    /// Of the packet, without padding.
    pub length: usize,
}

fn field<const N: usize>(packet: &[u8], offset: usize) -> Result<[u8; N], Malformed> {
    packet.get(offset..).and_then(<[u8]>::first_chunk).copied().ok_or(Malformed("IP packet"))
}

impl IpHeader {
    pub fn parse(packet: &[u8]) -> Result<IpHeader, Malformed> {
        let header = match packet.first().map(|byte| byte >> 4) {
            Some(4) => IpHeader {
                source: field::<4>(packet, 12)?.into(),
                destination: field::<4>(packet, 16)?.into(),
                length: u16::from_be_bytes(field(packet, 2)?).into(),
            },
            Some(6) => IpHeader {
                source: field::<16>(packet, 8)?.into(),
                destination: field::<16>(packet, 24)?.into(),
                length: 40 + usize::from(u16::from_be_bytes(field(packet, 4)?)),
            },
            _ => return Err(Malformed("IP version")),
        };
        if (20..=packet.len()).contains(&header.length) { Ok(header) } else { Err(Malformed("IP length")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_at_most_one_owner() {
        let mut subnets = Subnets::default();
        let added = ["10.0.1.0/24", "10.0.0.0/16", "10.0.1.7/32", "10.0.2.0/24", "fd00::/64"]
            .map(|text| subnets.insert(text.parse().unwrap(), text));
        assert_eq!(added, [true, false, false, true, true]);
        let owners = ["10.0.1.255", "10.0.3.0", "::1", "fd00::9"].map(|ip| subnets.owner(ip.parse().unwrap()).copied());
        assert_eq!(owners, [Some("10.0.1.0/24"), None, None, Some("fd00::/64")]);
    }
}
