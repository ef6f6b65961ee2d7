//! The commands that allow dropped connections, and no others, for the program that manages the firewall.

use super::{Blocked, Connection, Source};
use netplan::BRIDGE;
use std::collections::BTreeSet;

#[derive(Debug)]
pub(super) enum Manager {
    Ufw,
    Firewalld,
    /// With the program that has the rules.
    Iptables(&'static str),
    /// With the family, the table and the name of the chain.
    Nftables(String),
}

impl Manager {
    fn command(&self, Connection { source, protocol, port, is_ipv6, .. }: Connection) -> String {
        match self {
            Manager::Ufw => {
                // The first matching rule decides. Hosts that are denied stay excluded from a public port.
                let allow = match source {
                    Source::Anywhere => "allow".into(),
                    Source::Pods(_) => format!("prepend allow in on {BRIDGE}"),
                    Source::Host(address) => format!("prepend allow from {address}"),
                };
                format!("ufw {allow} to any port {port} proto {protocol} comment balsa")
            }
            Manager::Firewalld => match source {
                Source::Anywhere => format!("firewall-cmd --permanent --add-port={port}/{protocol}"),
                Source::Pods(_) => format!("firewall-cmd --permanent --zone=trusted --add-interface={BRIDGE}"),
                Source::Host(address) => format!(
                    "firewall-cmd --permanent --add-rich-rule='rule family=ipv{} source address={address} \
                     port port={port} protocol={protocol} accept'",
                    if is_ipv6 { 6 } else { 4 }
                ),
            },
            Manager::Iptables(program) => {
                let from = match source {
                    Source::Anywhere => String::new(),
                    Source::Pods(_) => format!("-i {BRIDGE} "),
                    Source::Host(address) => format!("-s {address} "),
                };
                format!("{program} -I INPUT {from}-p {protocol} --dport {port} -j ACCEPT")
            }
            Manager::Nftables(chain) => {
                let from = match source {
                    Source::Anywhere => String::new(),
                    Source::Pods(_) => format!("iifname {BRIDGE} "),
                    Source::Host(address) => format!("{} saddr {address} ", if is_ipv6 { "ip6" } else { "ip" }),
                };
                format!("nft insert rule {chain} {from}{protocol} dport {port} accept")
            }
        }
    }

    /// What the commands leave to do, so that the rules survive a reboot.
    fn note(&self) -> Option<&'static str> {
        match self {
            Manager::Ufw | Manager::Firewalld => None,
            Manager::Iptables(_) => Some("Also add the rules to the saved ones, as in /etc/iptables. "),
            Manager::Nftables(_) => Some("Also add the rules to the saved ones, as in /etc/nftables.conf. "),
        }
    }
}

fn describe(Connection { source, protocol, port, .. }: &Connection) -> String {
    match source {
        Source::Anywhere => format!("{protocol}/{port}"),
        Source::Pods(_) => format!("{protocol}/{port} from pods"),
        Source::Host(address) => format!("{protocol}/{port} from {address}"),
    }
}

fn without_repetitions(items: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    items.filter(|item| seen.insert(item.clone())).collect()
}

/// `dropped` has the connections that each input chain drops.
pub(super) fn of(dropped: &[(&Manager, BTreeSet<Connection>)]) -> Option<Blocked> {
    let all = || dropped.iter().flat_map(|(manager, connections)| connections.iter().map(move |one| (*manager, one)));
    let mut commands = without_repetitions(all().map(|(manager, connection)| manager.command(*connection)));
    if commands.is_empty() {
        return None;
    }
    if all().any(|(manager, _)| matches!(manager, Manager::Firewalld)) {
        commands.push("firewall-cmd --reload".into());
    }
    let notes = without_repetitions(all().filter_map(|(manager, _)| manager.note()).map(String::from));
    Some(Blocked {
        connections: without_repetitions(all().map(|(_, connection)| describe(connection))).join(", "),
        remedy: format!("{}Run: {}", notes.concat(), commands.join("; ")),
    })
}
