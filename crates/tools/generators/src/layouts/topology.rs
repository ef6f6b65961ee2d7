//! The hosts and addresses of a layout, and where a packet between them arrives.
//!
//! Each site is a bridge behind a router. The routers share another bridge, the Internet, with a visitor.

use crate::layouts::layout::{Addresses, Families, Layout, Naming, Roles, Site, Way};
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

pub const API_PORT: u16 = 6_443;
/// The port of a LoadBalancer Service. A home router forwards it, and port 80, to a host with both roles.
pub const BALANCED_PORT: u16 = 8_000;
/// The last part of the visitor's addresses.
pub const VISITOR: u8 = 254;
/// The public port of a port forward.
pub(crate) const FORWARDED_PORT: u16 = 16_443;
pub(crate) const ROUTER: u8 = 1;
const VIRTUAL_IP: u8 = 100;
/// A host's second address follows its first by this much.
const SECOND: u8 = 100;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Network {
    /// 1 for the masters' site, and 2 for the other.
    pub number: u8,
    pub site: Site,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Host {
    pub name: &'static str,
    pub network: Network,
    /// The last part of its first address.
    pub(crate) number: u8,
    pub is_master: bool,
    pub is_worker: bool,
}

#[derive(Clone, Debug)]
pub struct Topology {
    pub layout: Layout,
    pub networks: Vec<Network>,
    /// The first master comes first, and the worker `far` last.
    pub hosts: Vec<Host>,
}

impl Network {
    /// The namespace of its router.
    pub fn router(self) -> String {
        format!("router-{}", self.number)
    }

    /// An address of the Internet's bridge.
    pub fn outside(is_ipv4: bool, last: u8) -> IpAddr {
        if is_ipv4 {
            Ipv4Addr::new(203, 0, 113, last).into()
        } else {
            Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, last.into()).into()
        }
    }

    /// Sites of the same kind behind NAT have the same private network.
    pub fn address(self, is_ipv4: bool, last: u8) -> IpAddr {
        if !is_ipv4 {
            return Ipv6Addr::new(0x2001, 0xdb8, self.number.into(), 0, 0, 0, 0, last.into()).into();
        }
        let [a, b, c] = match (self.site, self.number) {
            (Site::Lan, _) => [10, 0, 1],
            (Site::Public, 1) => [192, 0, 2],
            (Site::Public, _) => [198, 51, 100],
            (Site::OneToOne, _) => [172, 31, 0],
            _ => [192, 168, 1],
        };
        Ipv4Addr::new(a, b, c, last).into()
    }

    pub fn subnet(self, is_ipv4: bool) -> IpNet {
        with_prefix(self.address(is_ipv4, 0))
    }

    /// IPv6 is never translated.
    pub fn is_translated(self, is_ipv4: bool) -> bool {
        is_ipv4 && !matches!(self.site, Site::Lan | Site::Public)
    }
}

pub(crate) fn with_prefix(address: IpAddr) -> IpNet {
    IpNet::new_assert(address, if address.is_ipv4() { 24 } else { 64 })
}

impl Host {
    pub fn first_address(&self, is_ipv4: bool) -> IpAddr {
        self.network.address(is_ipv4, self.number)
    }

    /// The IPv4 address from which other sites see it, if its router translates.
    pub fn public_address(&self) -> Option<IpAddr> {
        let Network { number, site } = self.network;
        let last = if site == Site::OneToOne { number * 100 + self.number } else { number };
        self.network.is_translated(true).then(|| Network::outside(true, last))
    }

    /// A name for `public_address`, which the lab's /etc/hosts has.
    pub fn public_name(&self) -> String {
        format!("{}.example.com", self.name)
    }
}

impl Topology {
    pub fn of(layout: Layout) -> Topology {
        let first = Network { number: 1, site: layout.sites[0] };
        let second = if layout.sites[1] == Site::Lan { first } else { Network { number: 2, site: layout.sites[1] } };
        let host = |name, network, number| Host { name, network, number, is_master: false, is_worker: false };
        let mut hosts = vec![Host { is_master: true, is_worker: layout.roles == Roles::Both, ..host("m1", first, 11) }];
        if matches!(layout.way, Way::VirtualIp | Way::Balancer) {
            hosts.extend([host("m2", first, 12), host("m3", first, 13)].map(|host| Host { is_master: true, ..host }));
        }
        if layout.way == Way::Balancer {
            hosts.push(host("balancer", first, 50));
        }
        // At two homes, the two workers have the same address.
        let far = host("far", second, if second != first && second.site.is_home() { 21 } else { 22 });
        hosts.extend([host("near", first, 21), far].map(|host| Host { is_worker: true, ..host }));
        Topology { layout, networks: if second == first { vec![first] } else { vec![first, second] }, hosts }
    }

    pub fn workers(&self) -> impl Iterator<Item = &Host> + Clone {
        self.hosts.iter().filter(|host| host.is_worker)
    }

    pub fn masters(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| host.is_master)
    }

    pub fn balancer(&self) -> Option<&Host> {
        self.hosts.iter().find(|host| !host.is_master && !host.is_worker)
    }

    pub fn far(&self) -> &Host {
        &self.hosts[self.hosts.len() - 1]
    }

    /// Whether each family is IPv4. The masters have only the first.
    pub fn families(&self) -> &'static [bool] {
        match self.layout.families {
            Families::Ipv4 => &[true],
            Families::Ipv6 => &[false],
            Families::Dual => &[true, false],
        }
    }

    pub fn is_ipv4(&self) -> bool {
        self.families()[0]
    }

    /// The address with which a host joins.
    pub fn address(&self, host: &Host, is_ipv4: bool) -> IpAddr {
        let has_two = self.layout.addresses == Addresses::Two && (host.is_master || host.is_worker);
        host.network.address(is_ipv4, if has_two { host.number + SECOND } else { host.number })
    }

    pub fn interface_addresses(&self, host: &Host, is_ipv4: bool) -> Vec<IpAddr> {
        let mut addresses = vec![host.first_address(is_ipv4), self.address(host, is_ipv4)];
        addresses.dedup();
        addresses
    }

    pub fn virtual_ip(&self) -> Option<IpAddr> {
        (self.layout.way == Way::VirtualIp).then(|| self.networks[0].address(self.is_ipv4(), VIRTUAL_IP))
    }

    /// The addresses for LoadBalancer Services, which only a cluster with a virtual IP has.
    pub fn pool(&self) -> Option<[IpAddr; 2]> {
        self.virtual_ip().map(|_| [200, 209].map(|last| self.networks[0].address(self.is_ipv4(), last)))
    }

    /// Where the masters' own site reaches the API.
    pub fn private_api(&self) -> SocketAddr {
        let host = self.balancer().unwrap_or(&self.hosts[0]);
        (self.virtual_ip().unwrap_or(self.address(host, self.is_ipv4())), API_PORT).into()
    }

    /// The host's public address as its operator states it.
    fn stated(&self, host: &Host) -> Option<String> {
        if !self.is_ipv4() {
            return None;
        }
        let address = host.public_address()?;
        Some(if self.layout.naming == Naming::ByName { host.public_name() } else { address.to_string() })
    }

    /// Where other sites reach the API, as a host and a port, if that is not `private_api`.
    pub fn public_api(&self) -> Option<(String, u16)> {
        if self.networks[0].site.is_home() && self.layout.way == Way::Direct {
            return None;
        }
        let port = if self.layout.way == Way::PortForward { FORWARDED_PORT } else { API_PORT };
        Some((self.stated(self.balancer().unwrap_or(&self.hosts[0]))?, port))
    }

    /// The value of `--public-address`. The worker `near` never has one.
    pub fn public_flag(&self, host: &Host) -> Option<String> {
        if host.network.site == Site::OneToOne && host.name != "near" {
            return self.stated(host);
        }
        if !host.is_master || self.layout.way == Way::Balancer {
            return None;
        }
        let (public, port) = self.public_api()?;
        Some(if port == API_PORT { public } else { format!("{public}:{port}") })
    }

    /// Whether a worker joins at `public_api`.
    pub fn joins_publicly(&self, host: &Host) -> bool {
        let first = self.networks[0];
        !host.is_master && self.public_api().is_some() && (host.network != first || first.site.has_hairpin())
    }

    /// The source of a worker's session, as the masters see it.
    pub fn seen_at(&self, host: &Host) -> IpAddr {
        let (is_ipv4, first) = (self.is_ipv4(), self.networks[0]);
        match self.balancer() {
            _ if host.is_master => host.first_address(is_ipv4),
            Some(balancer) => balancer.first_address(is_ipv4),
            None if host.network == first && self.joins_publicly(host) => first.address(is_ipv4, ROUTER),
            None if host.network == first || !is_ipv4 => host.first_address(is_ipv4),
            None => host.public_address().unwrap_or(host.first_address(is_ipv4)),
        }
    }

    /// The host at which a new flow from `from` arrives, outside the tunnel and at a port that is not forwarded.
    pub fn receiver(&self, from: &Host, to: IpAddr) -> Option<&Host> {
        let is_ipv4 = to.is_ipv4();
        let is_on_link = from.network.subnet(is_ipv4).contains(&to);
        self.hosts.iter().find(|host| {
            let has_address = self.interface_addresses(host, is_ipv4).contains(&to);
            if host.network == from.network {
                return has_address;
            }
            match host.network.site {
                _ if is_on_link => false,
                Site::OneToOne if is_ipv4 => host.public_address() == Some(to),
                site => has_address && !site.is_home(),
            }
        })
    }

    /// Whether two workers must find a direct path on a link that carries it. Other pairs may find one.
    pub fn has_direct_path(&self, one: &Host, other: &Host) -> bool {
        let is_open = |host: &Host| match host.network.site {
            Site::OneToOne => self.public_flag(host).is_some(),
            site => !site.is_home(),
        };
        one.network == other.network || is_open(one) || is_open(other) || self.families().contains(&false)
    }
}
