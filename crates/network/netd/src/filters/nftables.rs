//! Reads the output of `nft --json list table`, which libnftables-json(5) describes.

use super::rules::{Action, Condition, Rule, Table, of_states, protocol_name};
use ipnet::IpNet;
use serde_json::Value;
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// The statements that neither match nor end a rule.
const NEUTRAL_STATEMENTS: [&str; 3] = ["counter", "log", "mangle"];

pub(super) fn parse(listing: &Value, entry: &str) -> Table {
    let mut table = Table { entry: entry.into(), ..Table::default() };
    for object in listing["nftables"].as_array().into_iter().flatten() {
        let flags = &object["table"]["flags"];
        if *flags == "dormant" || flags.as_array().is_some_and(|flags| flags.iter().any(|flag| flag == "dormant")) {
            return Table::default();
        }
        if object["chain"]["name"] == entry {
            table.drops_by_default = object["chain"]["policy"] == "drop";
        }
        if let (Some(chain), Some(statements)) = (object["rule"]["chain"].as_str(), object["rule"]["expr"].as_array()) {
            table.chains.entry(chain.into()).or_default().extend(rules(statements));
        }
    }
    table
}

/// A verdict map becomes one rule for each of its elements.
fn rules(statements: &[Value]) -> Vec<Rule> {
    let mut conditions = Vec::new();
    for statement in statements {
        if let Some(action) = action(statement) {
            // nft does not list the condition that the type of a rejection implies.
            match statement["reject"]["type"].as_str() {
                Some(ty @ ("icmp" | "icmpv6")) => conditions.push(Condition::IsIpv6(ty == "icmpv6")),
                Some("tcp reset") => conditions.push(Condition::Protocols(vec!["tcp".into()])),
                _ => {}
            }
            return vec![Rule { conditions, action }];
        }
        if let Some(map) = statement.get("vmap") {
            let Some(elements) = map["data"]["set"].as_array() else {
                return vec![Rule {
                    conditions: [conditions, vec![Condition::Unknown]].concat(),
                    action: Action::Accept,
                }];
            };
            let of_element = |element: &Value| Rule {
                conditions: [conditions.clone(), comparison(&map["key"], &element[0], false)].concat(),
                action: action(&element[1]).unwrap_or(Action::Continue),
            };
            return elements.iter().map(of_element).collect();
        }
        let test = &statement["match"];
        match test["op"].as_str() {
            Some(op @ ("==" | "in" | "!=")) => conditions.extend(comparison(&test["left"], &test["right"], op == "!=")),
            _ if NEUTRAL_STATEMENTS.iter().any(|name| statement.get(name).is_some()) => {}
            _ => conditions.push(Condition::Unknown),
        }
    }
    Vec::new()
}

fn action(statement: &Value) -> Option<Action> {
    let (name, argument) = statement.as_object()?.iter().next()?;
    let target = || argument["target"].as_str().map(String::from);
    match name.as_str() {
        "accept" | "queue" => Some(Action::Accept),
        "drop" | "reject" => Some(Action::Drop),
        "return" => Some(Action::Return),
        "jump" => target().map(Action::Jump),
        "goto" => target().map(Action::Goto),
        _ => None,
    }
}

/// The conditions of comparing `left` with `right`. A field of a header also requires that header.
fn comparison(left: &Value, right: &Value, is_negated: bool) -> Vec<Condition> {
    let header = match left["payload"]["protocol"].as_str() {
        None | Some("th" | "ether") => Condition::Constant(true),
        Some(version @ ("ip" | "ip6")) => Condition::IsIpv6(version == "ip6"),
        Some(protocol) => Condition::Protocols(vec![protocol.into()]),
    };
    vec![header, field_condition(left, right).unwrap_or(Condition::Unknown).negated_if(is_negated)]
}

fn field_condition(left: &Value, right: &Value) -> Option<Condition> {
    // The elements of a named set are not listed.
    if right.as_str().is_some_and(|name| name.starts_with('@')) {
        return None;
    }
    let values = right["set"].as_array().or(right.as_array()).map_or(std::slice::from_ref(right), Vec::as_slice);
    let texts = || values.iter().map(Value::as_str).collect::<Option<Vec<&str>>>();
    let is_ip = matches!(left["payload"]["protocol"].as_str(), Some("ip" | "ip6"));
    let field = left["payload"]["field"].as_str().or(left["meta"]["key"].as_str()).or(left["ct"]["key"].as_str())?;
    Some(match field {
        "dport" => Condition::Ports(values.iter().map(ports).collect::<Option<_>>()?),
        "saddr" if is_ip => Condition::Sources(values.iter().map(network).collect::<Option<_>>()?),
        "protocol" | "nexthdr" if is_ip => Condition::Protocols(texts()?.into_iter().map(protocol_name).collect()),
        "l4proto" => Condition::Protocols(texts()?.into_iter().map(protocol_name).collect()),
        "iif" | "iifname" => Condition::Interfaces(texts()?.into_iter().map(String::from).collect()),
        "oif" | "oifname" => Condition::Outputs(texts()?.into_iter().map(String::from).collect()),
        "nfproto" => Condition::IsIpv6(right.as_str()? == "ipv6"),
        "state" => of_states(texts()?.into_iter()),
        "status" if *right == "dnat" => Condition::IsTranslated,
        _ => return None,
    })
}

fn ports(value: &Value) -> Option<RangeInclusive<u16>> {
    let port = |value: &Value| u16::try_from(value.as_u64()?).ok();
    let (first, last) = value.get("range").map_or((value, value), |range| (&range[0], &range[1]));
    Some(port(first)?..=port(last)?)
}

fn network(value: &Value) -> Option<IpNet> {
    let Some(prefix) = value.get("prefix") else {
        return value.as_str()?.parse::<IpAddr>().ok().map(IpNet::from);
    };
    IpNet::new(prefix["addr"].as_str()?.parse().ok()?, u8::try_from(prefix["len"].as_u64()?).ok()?).ok()
}
