//! Reads the output of `iptables -S`.

use super::rules::{Action, Condition, Rule, Table, of_states, protocol_name};
use std::ops::RangeInclusive;

/// The extensions that match every packet unless they have an option.
const NEUTRAL_EXTENSIONS: [&str; 7] = ["tcp", "udp", "multiport", "conntrack", "state", "addrtype", "comment"];

pub(super) fn parse(listing: &str, entry: &str) -> Table {
    let mut table = Table { entry: entry.into(), ..Table::default() };
    // Chains are declared before any rule.
    for line in listing.lines() {
        match &Vec::from_iter(words(line))[..] {
            ["-P", chain, policy] if *chain == entry => table.drops_by_default = *policy == "DROP",
            ["-N", chain] => drop(table.chains.insert((*chain).into(), Vec::new())),
            ["-A", chain, options @ ..] => {
                let rule = rule(options, &table);
                table.chains.entry((*chain).into()).or_default().push(rule);
            }
            _ => {}
        }
    }
    table
}

/// A quoted text, such as a comment, is one word.
fn words(line: &str) -> impl Iterator<Item = &str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let is_separator = move |one: char| {
        is_quoted ^= one == '"' && !is_escaped;
        is_escaped = one == '\\' && !is_escaped;
        one == ' ' && !is_quoted
    };
    line.split(is_separator).filter(|word| !word.is_empty())
}

fn rule(mut options: &[&str], table: &Table) -> Rule {
    let mut conditions = Vec::new();
    let action = loop {
        let is_negated = options.first() == Some(&"!");
        match &options[usize::from(is_negated)..] {
            [] => break Action::Continue,
            ["-g", chain, ..] => break Action::Goto((*chain).into()),
            ["-j", "ACCEPT" | "NFQUEUE" | "QUEUE", ..] => break Action::Accept,
            ["-j", "DROP" | "REJECT", ..] => break Action::Drop,
            ["-j", "RETURN", ..] => break Action::Return,
            ["-j", chain, ..] if table.chains.contains_key(*chain) => break Action::Jump((*chain).into()),
            ["-j", ..] => break Action::Continue,
            [option, value, rest @ ..] if let Some(known) = condition(option, value) => {
                conditions.push(known.negated_if(is_negated));
                options = rest;
            }
            [_, rest @ ..] => {
                conditions.push(Condition::Unknown);
                options = rest;
            }
        }
    };
    Rule { conditions, action }
}

fn condition(option: &str, value: &str) -> Option<Condition> {
    Some(match option {
        "-p" => Condition::Protocols(vec![protocol_name(value)]),
        "-s" => Condition::Sources(vec![value.parse().ok()?]),
        "-i" => Condition::Interfaces(vec![value.into()]),
        "-o" => Condition::Outputs(vec![value.into()]),
        "--dport" | "--dports" => Condition::Ports(value.split(',').map(ports).collect::<Option<_>>()?),
        "--ctstate" | "--state" => of_states(value.split(',')),
        "--dst-type" if value.split(',').any(|ty| ty == "LOCAL") => Condition::IsToThisHost,
        "--dst-type" if !value.contains("UNICAST") => Condition::Constant(false),
        "--comment" => Condition::Constant(true),
        "-m" if NEUTRAL_EXTENSIONS.contains(&value) => Condition::Constant(true),
        _ => return None,
    })
}

fn ports(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once(':').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}
