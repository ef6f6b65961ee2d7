//! Firewall rules in a form that does not depend on their program, and the verdict for a connection.

use super::{Connection, Source};
use ipnet::IpNet;
use netplan::BRIDGE;
use std::collections::HashMap;
use std::ops::RangeInclusive;

#[derive(Clone, Debug)]
pub(super) enum Condition {
    Protocols(Vec<String>),
    Ports(Vec<RangeInclusive<u16>>),
    Sources(Vec<IpNet>),
    /// A name can end with `+` or `*`, which match any rest.
    Interfaces(Vec<String>),
    /// The same for the interface through which the packet leaves.
    Outputs(Vec<String>),
    IsToThisHost,
    IsIpv6(bool),
    IsTranslated,
    /// The same for every new connection.
    Constant(bool),
    Not(Box<Condition>),
    Unknown,
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
    Continue,
}

pub(super) struct Rule {
    pub(super) conditions: Vec<Condition>,
    pub(super) action: Action,
}

#[derive(Default)]
pub(super) struct Table {
    /// The name of the chain with the hook.
    pub(super) entry: String,
    pub(super) drops_by_default: bool,
    pub(super) chains: HashMap<String, Vec<Rule>>,
}

/// A connection's first packet.
#[derive(Clone, Copy)]
pub(super) struct Packet<'a> {
    pub(super) connection: Connection,
    /// `None` if it is for this host. A forwarded packet stands for all protocols and ports.
    pub(super) route: Option<Route<'a>>,
}

/// The interfaces of a forwarded packet.
#[derive(Clone, Copy)]
pub(super) struct Route<'a> {
    pub(super) input: &'a str,
    pub(super) output: &'a str,
}

/// The ways in which a connection can leave a chain without being dropped.
#[derive(Clone, Copy, Default)]
struct Exits {
    can_be_accepted: bool,
    can_return: bool,
}

fn has_interface(patterns: &[String], name: &str) -> bool {
    let matches =
        |pattern: &String| pattern.strip_suffix(['+', '*']).map_or(pattern == name, |start| name.starts_with(start));
    patterns.iter().any(matches)
}

impl Condition {
    pub(super) fn negated_if(self, is_negated: bool) -> Condition {
        if is_negated { Condition::Not(Box::new(self)) } else { self }
    }

    /// `None` if that depends on something unknown.
    fn holds(&self, packet: &Packet) -> Option<bool> {
        let Packet { connection, route } = packet;
        match (self, connection.source) {
            (Condition::Protocols(_) | Condition::Ports(_), _) if route.is_some() => None,
            (Condition::Interfaces(names), _) if let Some(route) = route => Some(has_interface(names, route.input)),
            (Condition::Outputs(names), _) => Some(route.is_some_and(|route| has_interface(names, route.output))),
            (Condition::IsToThisHost, _) => Some(route.is_none()),
            (Condition::Protocols(names), _) => Some(names.iter().any(|name| name == connection.protocol)),
            (Condition::Ports(ranges), _) => Some(ranges.iter().any(|range| range.contains(&connection.port))),
            (Condition::Sources(networks), Source::Host(address) | Source::Pods(Some(address))) => {
                Some(networks.iter().any(|network| network.contains(&address)))
            }
            (Condition::Sources(networks), _) if networks.iter().all(|network| network.addr().is_loopback()) => {
                Some(false)
            }
            (Condition::Interfaces(names), Source::Pods(_)) => Some(has_interface(names, BRIDGE)),
            (Condition::Interfaces(names), _) if names.iter().all(|name| name == "lo" || name.starts_with("balsa")) => {
                Some(false)
            }
            (Condition::IsIpv6(is_ipv6), _) => Some(*is_ipv6 == connection.is_ipv6),
            (Condition::IsTranslated, _) => Some(connection.is_translated),
            (Condition::Constant(holds), _) => Some(*holds),
            (Condition::Not(inner), _) => inner.holds(packet).map(|holds| !holds),
            (Condition::Sources(_) | Condition::Interfaces(_) | Condition::Unknown, _) => None,
        }
    }
}

impl Table {
    /// Whether the connection is dropped whatever the unknown conditions are.
    pub(super) fn drops(&self, packet: &Packet) -> bool {
        let exits = self.exits(&self.entry, packet, &mut HashMap::new());
        // The worker appends accepting rules to a forward chain whose policy is `drop`.
        let drops_at_end = self.drops_by_default && packet.route.is_none();
        !exits.can_be_accepted && (drops_at_end || !exits.can_return)
    }

    /// `known` has the chains that were already visited. The kernel limits jumps to 16 levels, and rejects loops.
    fn exits<'a>(&'a self, chain: &'a str, packet: &Packet, known: &mut HashMap<&'a str, Exits>) -> Exits {
        if let Some(exits) = known.get(chain) {
            return *exits;
        }
        known.insert(chain, Exits { can_be_accepted: true, can_return: true });
        let (mut exits, mut reaches_end) = (Exits::default(), true);
        for rule in self.chains.get(chain).into_iter().flatten() {
            let results = Vec::from_iter(rule.conditions.iter().map(|condition| condition.holds(packet)));
            if results.contains(&Some(false)) {
                continue;
            }
            let (taken, continues) = match &rule.action {
                Action::Accept => (Exits { can_be_accepted: true, can_return: false }, false),
                Action::Return => (Exits { can_be_accepted: false, can_return: true }, false),
                Action::Drop => (Exits::default(), false),
                Action::Continue => (Exits::default(), true),
                Action::Goto(target) => (self.exits(target, packet, known), false),
                Action::Jump(target) => {
                    let inner = self.exits(target, packet, known);
                    (Exits { can_return: false, ..inner }, inner.can_return)
                }
            };
            exits.can_be_accepted |= taken.can_be_accepted;
            exits.can_return |= taken.can_return;
            if !continues && !results.contains(&None) {
                reaches_end = false;
                break;
            }
        }
        exits.can_return |= reaches_end;
        known.insert(chain, exits);
        exits
    }
}

/// The condition for a list of connection states.
pub(super) fn of_states<'a>(states: impl Iterator<Item = &'a str>) -> Condition {
    let states = Vec::from_iter(states.map(str::to_lowercase));
    let has = |wanted: &str| states.iter().any(|state| state == wanted);
    if has("dnat") && !has("new") { Condition::IsTranslated } else { Condition::Constant(has("new")) }
}

/// A protocol's name, given its name or its number.
pub(super) fn protocol_name(text: &str) -> String {
    match text {
        "6" => "tcp".into(),
        "17" => "udp".into(),
        name => name.into(),
    }
}
