//! The commands that allow dropped connections, and no others, for the program that manages the firewall.

use super::{Blocked, Connection, Source};
use netplan::{BRIDGE, SERVICE_MARK};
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

/// firewalld forwards nothing between zones without a policy. The pods get a zone of their own, because a policy for the
/// zone `trusted` would also open the host's other trusted networks.
fn firewalld_zone() -> String {
    let zone = [
        "--new-zone=balsa".into(),
        "--zone=balsa --set-target=ACCEPT".into(),
        format!("--zone=balsa --change-interface={BRIDGE}"),
    ];
    let settings = ["--add-ingress-zone=ANY", "--add-egress-zone=balsa", "--set-target=ACCEPT"];
    let policy =
        std::iter::once("--new-policy=to-balsa".into()).chain(settings.map(|flag| format!("--policy=to-balsa {flag}")));
    Vec::from_iter(zone.into_iter().chain(policy).map(|flags: String| format!("firewall-cmd --permanent {flags}")))
        .join("; ")
}

impl Manager {
    /// Accepts the traffic of pods, and that of node ports whose endpoint is on another node.
    fn forwarding_command(&self) -> String {
        match self {
            Manager::Ufw => {
                ["in", "out"].map(|way| format!("ufw route prepend allow {way} on {BRIDGE} comment balsa")).join("; ")
            }
            Manager::Firewalld => firewalld_zone(),
            Manager::Iptables(program) => {
                let of_services =
                    format!("-m conntrack --ctstate DNAT -m connmark --mark {SERVICE_MARK:#x}/{SERVICE_MARK:#x}");
                let rules = [format!("-i {BRIDGE}"), format!("-o {BRIDGE}"), of_services];
                rules.map(|rule| format!("{program} -I FORWARD {rule} -j ACCEPT")).join("; ")
            }
            Manager::Nftables(chain) => {
                let of_services = format!("ct status dnat ct mark and {SERVICE_MARK:#x} != 0");
                let rules = [format!("iifname {BRIDGE}"), format!("oifname {BRIDGE}"), of_services];
                rules.map(|rule| format!("nft insert rule {chain} {rule} accept")).join("; ")
            }
        }
    }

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
                Source::Pods(_) => firewalld_zone(),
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

/// Something that a firewall drops.
struct Dropped<'a> {
    manager: &'a Manager,
    description: String,
    command: String,
}

fn summarize(drops: &[Dropped]) -> Option<Blocked> {
    let mut commands = without_repetitions(drops.iter().map(|drop| drop.command.clone()));
    if commands.is_empty() {
        return None;
    }
    if drops.iter().any(|drop| matches!(drop.manager, Manager::Firewalld)) {
        commands.push("firewall-cmd --reload".into());
    }
    let notes = without_repetitions(drops.iter().filter_map(|drop| drop.manager.note()).map(String::from));
    Some(Blocked {
        connections: without_repetitions(drops.iter().map(|drop| drop.description.clone())).join(", "),
        remedy: format!("{}Run: {}", notes.concat(), commands.join("; ")),
    })
}

/// `dropped` has the connections that each input chain drops.
pub(super) fn of(dropped: &[(&Manager, BTreeSet<Connection>)]) -> Option<Blocked> {
    let drops = dropped.iter().flat_map(|(manager, connections)| {
        connections.iter().map(|one| Dropped { manager, description: describe(one), command: manager.command(*one) })
    });
    summarize(&Vec::from_iter(drops))
}

/// `dropped` describes the traffic that each forward chain drops.
pub(super) fn of_forwarding(dropped: &[(&Manager, &str)]) -> Option<Blocked> {
    let drops = dropped.iter().map(|(manager, what)| Dropped {
        manager,
        description: (*what).into(),
        command: manager.forwarding_command(),
    });
    summarize(&Vec::from_iter(drops))
}
