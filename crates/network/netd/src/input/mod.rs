//! Decides whether the host's own firewall drops a connection to this host, and says how to allow it.
//!
//! `iptables` and `nftables` translate the input chains into `rules`. A condition that cannot be decided counts in favor
//! of the packet, so a reported port is certainly closed.

mod advice;
mod iptables;
mod nftables;
mod rules;

use crate::Error;
use crate::command::{exists, run};
use crate::firewall::{self, Chain};
use advice::Manager;
use rules::Table;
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

/// An input chain and the chains that it can reach.
struct Filter {
    /// `ip`, `ip6` or `inet`.
    family: String,
    table: Table,
    manager: Manager,
}

impl Filter {
    fn of_iptables(family: &str, listing: &str, program: &'static str) -> Filter {
        let table = iptables::parse(listing);
        let has_ufw = ["ufw-user-input", "ufw6-user-input"].iter().any(|name| table.chains.contains_key(*name));
        Filter {
            family: family.into(),
            table,
            manager: if has_ufw { Manager::Ufw } else { Manager::Iptables(program) },
        }
    }

    async fn read(chain: &Chain) -> Result<Filter, Error> {
        let Chain { family, table, name, .. } = chain;
        // nft does not show the arguments of iptables' extensions.
        let program = if family == "ip6" { "ip6tables-nft" } else { "iptables-nft" };
        if (table.as_str(), name.as_str()) == ("filter", "INPUT") && family != "inet" && exists(program) {
            return Ok(Filter::of_iptables(family, &run(program, &["-w", "2", "-S"], "").await?, program));
        }
        let listing = run("nft", &["--json", "--terse", "list", "table", family, table], "").await?;
        let listing = serde_json::from_str(&listing)
            .map_err(|error| Error::Invalid(format!("cannot read the output of `nft list table`: {error}")))?;
        let manager = if table == "firewalld" {
            Manager::Firewalld
        } else {
            Manager::Nftables(format!("{family} {table} {name}"))
        };
        Ok(Filter { family: family.clone(), table: nftables::parse(&listing, name), manager })
    }

    fn drops(&self, connection: &Connection) -> bool {
        let other_family = if connection.is_ipv6 { "ip" } else { "ip6" };
        self.family != other_family && self.table.drops(connection)
    }
}

/// The connections that a firewall drops, and the remedy in that firewall's own terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// Such as `udp/10053 from pods, tcp/6444 from 10.0.0.2`.
    pub connections: String,
    /// Sentences, of which the last is `Run: ` and commands.
    pub remedy: String,
}

/// The input chains of other programs.
pub struct Firewall(Vec<Filter>);

impl Firewall {
    pub async fn read() -> Result<Firewall, Error> {
        Firewall::of(&firewall::chains().await?).await
    }

    pub(crate) async fn of(chains: &[Chain]) -> Result<Firewall, Error> {
        let mut filters = Vec::new();
        for chain in chains.iter().filter(|chain| chain.filters("input") && !chain.is_balsas()) {
            filters.push(Filter::read(chain).await?);
        }
        for (family, program) in firewall::legacy_programs() {
            filters.push(Filter::of_iptables(family, &run(program, &["-w", "2", "-S"], "").await?, program));
        }
        Ok(Firewall(filters))
    }

    /// `None` if none of the connections is known to be dropped.
    pub fn check(&self, connections: &[Connection]) -> Option<Blocked> {
        let dropped_by =
            |filter: &Filter| BTreeSet::from_iter(connections.iter().copied().filter(|one| filter.drops(one)));
        let dropped = Vec::from_iter(self.0.iter().map(|filter| (&filter.manager, dropped_by(filter))));
        advice::of(&dropped)
    }
}

#[cfg(test)]
mod tests;
