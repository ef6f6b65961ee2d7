//! Decides whether the host's own firewall drops a connection to this host or the traffic of its pods, and says how to
//! allow it.
//!
//! `iptables` and `nftables` translate the input and forward chains into `rules`. A condition that cannot be decided counts in favor
//! of the packet, so a reported port is certainly closed.

mod advice;
mod iptables;
mod nftables;
mod rules;

use crate::Error;
use crate::command::{exists, run};
use crate::firewall::{self, Chain};
use advice::Manager;
use netplan::BRIDGE;
use rules::{Packet, Route, Table};
use std::collections::BTreeSet;
use std::net::IpAddr;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Anywhere,
    /// This node's pods, with the address of one if that is known.
    Pods(Option<IpAddr>),
    Host(IpAddr),
}

/// The first packet of a connection to this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    pub source: Source,
    /// `tcp` or `udp`.
    pub protocol: &'static str,
    pub port: u16,
    pub is_ipv6: bool,
    /// It was sent to a Service, whose address the worker has translated.
    pub is_translated: bool,
}

impl Connection {
    /// The connections of pods to the cluster's DNS server, which has an address of this family.
    pub fn to_dns(pod: Option<IpAddr>, is_ipv6: bool) -> [Connection; 2] {
        ["udp", "tcp"].map(|protocol| Connection {
            source: Source::Pods(pod),
            protocol,
            port: netplan::DNS_PORT,
            is_translated: true,
            is_ipv6,
        })
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Hook {
    Input,
    Forward,
}

impl Hook {
    fn name(self) -> &'static str {
        if self == Hook::Input { "input" } else { "forward" }
    }

    /// Its chain in the table `filter` of iptables.
    fn chain(self) -> &'static str {
        if self == Hook::Input { "INPUT" } else { "FORWARD" }
    }
}

/// A chain with a hook, and the chains that it can reach.
struct Filter {
    hook: Hook,
    /// `ip`, `ip6` or `inet`.
    family: String,
    table: Table,
    manager: Manager,
}

impl Filter {
    fn of_iptables(hook: Hook, family: &str, listing: &str, program: &'static str) -> Filter {
        let table = iptables::parse(listing, hook.chain());
        let has_ufw = ["ufw-user-input", "ufw6-user-input"].iter().any(|name| table.chains.contains_key(*name));
        let manager = if has_ufw { Manager::Ufw } else { Manager::Iptables(program) };
        Filter { hook, family: family.into(), table, manager }
    }

    async fn read(hook: Hook, chain: &Chain) -> Result<Filter, Error> {
        let Chain { family, table, name, .. } = chain;
        // nft does not show the arguments of iptables' extensions.
        let program = if family == "ip6" { "ip6tables-nft" } else { "iptables-nft" };
        if table == "filter" && name == hook.chain() && family != "inet" && exists(program) {
            return Ok(Filter::of_iptables(hook, family, &run(program, &["-w", "2", "-S"], "").await?, program));
        }
        let listing = run("nft", &["--json", "--terse", "list", "table", family, table], "").await?;
        let listing = serde_json::from_str(&listing)
            .map_err(|error| Error::Invalid(format!("cannot read the output of `nft list table`: {error}")))?;
        let manager = if table == "firewalld" {
            Manager::Firewalld
        } else {
            Manager::Nftables(format!("{family} {table} {name}"))
        };
        Ok(Filter { hook, family: family.clone(), table: nftables::parse(&listing, name), manager })
    }

    fn drops(&self, packet: &Packet) -> bool {
        let hook = if packet.route.is_some() { Hook::Forward } else { Hook::Input };
        let other_family = if packet.connection.is_ipv6 { "ip" } else { "ip6" };
        self.hook == hook && self.family != other_family && self.table.drops(packet)
    }
}

/// The ways in which the packets of pods cross a host, each with its description. `peers` has the interfaces through which
/// the pods of other nodes are reached.
fn pod_packets<'a>(uplink: &'a str, peers: &'a BTreeSet<String>, is_ipv6: bool) -> Vec<(&'static str, Packet<'a>)> {
    let packet = |source, input, output, is_translated| Packet {
        connection: Connection { source, protocol: "tcp", port: 0, is_ipv6, is_translated },
        route: Some(Route { input, output }),
    };
    let mut packets = vec![
        ("traffic between this host's pods", packet(Source::Pods(None), BRIDGE, BRIDGE, false)),
        ("traffic from pods to other hosts", packet(Source::Pods(None), BRIDGE, uplink, false)),
        ("traffic to node ports", packet(Source::Anywhere, uplink, BRIDGE, true)),
    ];
    packets
        .extend(peers.iter().map(|peer| ("traffic from other nodes", packet(Source::Anywhere, peer, BRIDGE, false))));
    packets
}

/// The interfaces of the worker's routes to other nodes, in the output of `ip route`.
fn peer_interfaces(routes: &str) -> BTreeSet<String> {
    let devices = routes.lines().filter_map(|route| route.split(' ').skip_while(|word| *word != "dev").nth(1));
    devices.filter(|device| ![BRIDGE, "lo"].contains(device)).map(String::from).collect()
}

/// The connections that a firewall drops, and the remedy in that firewall's own terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// Such as `udp/10053 from pods, tcp/6444 from 10.0.0.2`.
    pub connections: String,
    /// Sentences, of which the last is `Run: ` and commands.
    pub remedy: String,
}

/// The input and forward chains of other programs.
pub struct Firewall(Vec<Filter>);

impl Firewall {
    pub async fn read() -> Result<Firewall, Error> {
        Firewall::of(&firewall::chains().await?).await
    }

    pub(crate) async fn of(chains: &[Chain]) -> Result<Firewall, Error> {
        let mut filters = Vec::new();
        for hook in [Hook::Input, Hook::Forward] {
            for chain in chains.iter().filter(|chain| chain.filters(hook.name()) && !chain.is_balsas()) {
                filters.push(Filter::read(hook, chain).await?);
            }
        }
        for (family, program) in firewall::legacy_programs() {
            let listing = run(program, &["-w", "2", "-S"], "").await?;
            filters
                .extend([Hook::Input, Hook::Forward].map(|hook| Filter::of_iptables(hook, family, &listing, program)));
        }
        Ok(Firewall(filters))
    }

    /// `None` if none of the connections is known to be dropped.
    pub fn check(&self, connections: &[Connection]) -> Option<Blocked> {
        let dropped_by = |filter: &Filter| {
            let is_dropped = |connection: &Connection| filter.drops(&Packet { connection: *connection, route: None });
            BTreeSet::from_iter(connections.iter().copied().filter(is_dropped))
        };
        let dropped = Vec::from_iter(self.0.iter().map(|filter| (&filter.manager, dropped_by(filter))));
        advice::of(&dropped)
    }

    /// `None` unless a forward chain is known to drop all traffic of pods in some direction. `uplink` is the interface that
    /// has the node's address.
    pub async fn check_forwarding(&self, uplink: &str, is_ipv6: bool) -> Result<Option<Blocked>, Error> {
        if self.0.iter().all(|filter| filter.hook != Hook::Forward) {
            return Ok(None);
        }
        let routes = run("ip", &["route", "show", "table", "all", "proto", netplan::host::ROUTE_PROTOCOL], "").await?;
        Ok(self.blocked_forwarding(uplink, &peer_interfaces(&routes), is_ipv6))
    }

    fn blocked_forwarding(&self, uplink: &str, peers: &BTreeSet<String>, is_ipv6: bool) -> Option<Blocked> {
        let packets = pod_packets(uplink, peers, is_ipv6);
        let all = self.0.iter().flat_map(|filter| packets.iter().map(move |(what, packet)| (filter, *what, packet)));
        let dropped = all.filter(|(filter, _, packet)| filter.drops(packet));
        advice::of_forwarding(&Vec::from_iter(dropped.map(|(filter, what, _)| (&filter.manager, what))))
    }
}

#[cfg(test)]
mod tests;
