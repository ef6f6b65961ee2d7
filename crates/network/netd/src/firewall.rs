//! The host's other firewall rules. A packet must be accepted by every forward chain, so a chain whose policy is
//! `drop`, as on every host with Docker, gets rules that accept pod traffic.

use crate::Error;
use crate::command::{exists, run};
use netplan::nft::{Item, TABLE};
use netplan::{BRIDGE, SERVICE_MARK, TUNNEL};
use serde::Deserialize;
use std::collections::BTreeSet;

const COMMENT: &str = "balsa worker";
/// Of the rules of feature level 4, one of which accepts every translated connection. After a rollback, that worker
/// adds its rules again only if it finds none with this comment.
const OLD_COMMENT: &str = "balsa pod network";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Chain {
    pub(crate) family: String,
    pub(crate) table: String,
    pub(crate) name: String,
    hook: String,
    policy: String,
}

impl Chain {
    /// Whether the chain sees the IP packets of this hook.
    pub(crate) fn filters(&self, hook: &str) -> bool {
        self.hook == hook && ["ip", "ip6", "inet"].contains(&self.family.as_str())
    }

    /// Whether a worker or a master has created the chain.
    pub(crate) fn is_balsas(&self) -> bool {
        [TABLE, crate::isolation::TABLE, "balsa_vip"].contains(&self.table.as_str())
    }
}

/// The family and the program of each filter table of legacy iptables, which `nft` does not list.
pub(crate) fn legacy_programs() -> Vec<(&'static str, &'static str)> {
    let mut programs = vec![("ip", "iptables-legacy"), ("ip6", "ip6tables-legacy")];
    programs.retain(|(family, program)| {
        let loaded =
            std::fs::read_to_string(format!("/proc/thread-self/net/{family}_tables_names")).unwrap_or_default();
        loaded.lines().any(|table| table == "filter") && exists(program)
    });
    programs
}

#[derive(Deserialize)]
struct Listing {
    nftables: Vec<Listed>,
}

#[derive(Deserialize)]
struct Listed {
    chain: Option<Chain>,
}

/// The chains of all nftables tables.
pub(crate) async fn chains() -> Result<Vec<Chain>, Error> {
    let listing: Listing = serde_json::from_str(&run("nft", &["--json", "list", "chains"], "").await?)
        .map_err(|error| Error::Invalid(format!("cannot read the output of `nft list chains`: {error}")))?;
    Ok(listing.nftables.into_iter().filter_map(|listed| listed.chain).collect())
}

/// The family and the name of each chain in the worker's own tables.
pub(crate) fn own(chains: &[Chain]) -> BTreeSet<(&str, &str)> {
    let ours = chains.iter().filter(|chain| chain.table == TABLE);
    ours.map(|chain| (chain.family.as_str(), chain.name.as_str())).collect()
}

/// Whether the kernel still has the planned chains. `nft flush ruleset` removes them.
pub(crate) fn has_all<'a>(present: &BTreeSet<(&str, &str)>, mut planned: impl Iterator<Item = &'a Item>) -> bool {
    planned.all(|item| matches!(item, Item::Chain(family, name) if present.contains(&(&family.to_string(), name))))
}

/// Adds the accepting rules where they are missing, and returns the failures. The old rules are removed once the
/// worker's own rules mark the connections of Services (`is_marking`).
pub(crate) async fn open_forwarding(chains: &[Chain], is_marking: bool) -> Vec<Error> {
    let mut results = Vec::new();
    for chain in chains.iter().filter(|chain| chain.filters("forward") && chain.policy == "drop") {
        // iptables rejects a table of its own that holds a rule it cannot translate.
        let program = if chain.family == "ip6" { "ip6tables-nft" } else { "iptables-nft" };
        results.push(match (chain.table.as_str(), chain.name.as_str()) {
            ("filter", "FORWARD") if chain.family != "inet" && exists(program) => {
                open_iptables(program, is_marking).await
            }
            _ => open_nftables(chain, is_marking).await,
        });
    }
    for (_, program) in legacy_programs() {
        results.push(open_iptables(program, is_marking).await);
    }
    results.into_iter().filter_map(Result::err).collect()
}

/// The arguments of the `iptables` calls for a chain that `iptables -S FORWARD` lists as `rules`.
fn iptables_changes(rules: &str, is_marking: bool) -> Vec<Vec<String>> {
    let command = |verb: &str, matches: &str, comment: &str| {
        let rule = matches.split(' ').chain(["-m", "comment", "--comment", comment, "-j", "ACCEPT"]);
        ["-w", "2", verb, "FORWARD"].into_iter().chain(rule).map(String::from).collect()
    };
    let has = |matches: &str, comment: &str| {
        rules.lines().any(|rule| rule == format!("-A FORWARD {matches} -m comment --comment \"{comment}\" -j ACCEPT"))
    };
    let of_pods = [format!("-i {BRIDGE}"), format!("-o {BRIDGE}"), format!("-i {TUNNEL}")];
    let translated = "-m conntrack --ctstate DNAT".to_string();
    // For a node port whose endpoint is on another node.
    let of_services = format!("{translated} -m connmark --mark {SERVICE_MARK:#x}/{SERVICE_MARK:#x}");
    let mut changes = Vec::new();
    if rules.contains("-P FORWARD DROP") {
        // Appended, so that the administrator's own rules come first.
        let missing = of_pods.iter().chain([&of_services]).filter(|matches| !has(matches, COMMENT));
        changes.extend(missing.map(|matches| command("-A", matches, COMMENT)));
    }
    let old = of_pods.iter().chain([&translated]).filter(|matches| is_marking && has(matches, OLD_COMMENT));
    changes.extend(old.map(|matches| command("-D", matches, OLD_COMMENT)));
    changes
}

async fn open_iptables(program: &str, is_marking: bool) -> Result<(), Error> {
    let rules = run(program, &["-w", "2", "-S", "FORWARD"], "").await?;
    for change in iptables_changes(&rules, is_marking) {
        run(program, &change.iter().map(String::as_str).collect::<Vec<_>>(), "").await?;
    }
    Ok(())
}

/// The script for a chain that `nft --handle list chain` lists as `rules`.
fn nftables_changes(Chain { family, table, name, .. }: &Chain, rules: &str, is_marking: bool) -> String {
    let handles = |comment: &str| {
        let end = format!(" accept comment \"{comment}\" # handle ");
        rules.lines().filter_map(|rule| rule.rsplit_once(&end)?.1.trim().parse().ok()).collect::<Vec<u64>>()
    };
    let wanted = [
        format!("iifname {{ \"{BRIDGE}\", \"{TUNNEL}\" }}"),
        format!("oifname \"{BRIDGE}\""),
        format!("ct status dnat ct mark & {SERVICE_MARK:#x} != 0"),
    ];
    let (present, mut lines) = (handles(COMMENT), Vec::new());
    let mut unwanted = if is_marking { handles(OLD_COMMENT) } else { Vec::new() };
    if present.len() != wanted.len() {
        unwanted.extend(present);
        lines.extend(
            wanted.map(|matches| format!("add rule {family} {table} {name} {matches} accept comment \"{COMMENT}\"\n")),
        );
    }
    lines.extend(unwanted.iter().map(|handle| format!("delete rule {family} {table} {name} handle {handle}\n")));
    lines.concat()
}

async fn open_nftables(chain: &Chain, is_marking: bool) -> Result<(), Error> {
    let rules = run("nft", &["--handle", "list", "chain", &chain.family, &chain.table, &chain.name], "").await?;
    let script = nftables_changes(chain, &rules, is_marking);
    if !script.is_empty() {
        run("nft", &["-f", "-"], &script).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wide_rule_goes_once_services_are_marked_and_other_rules_stay() {
        let chain = Chain { family: "ip".into(), table: "t".into(), name: "c".into(), ..Chain::default() };
        let rules = "tcp dport 22 accept comment \"like balsa pod network\" # handle 2\n\
            ct status dnat accept comment \"balsa pod network\" # handle 3\n";
        let added = nftables_changes(&chain, rules, false);
        assert!(
            added.ends_with("add rule ip t c ct status dnat ct mark & 0x2000 != 0 accept comment \"balsa worker\"\n")
        );
        assert!(!added.contains(OLD_COMMENT), "a worker that is rolled back would not add its rules");
        assert_eq!(nftables_changes(&chain, rules, true), added + "delete rule ip t c handle 3\n");
        assert_eq!(nftables_changes(&chain, &"x accept comment \"balsa worker\" # handle 4\n".repeat(3), true), "");
    }

    #[test]
    fn iptables_gets_the_same_changes() {
        let rules = "-P FORWARD DROP\n-A FORWARD -m conntrack --ctstate DNAT -j ACCEPT\n\
            -A FORWARD -i balsa0 -m comment --comment \"balsa worker\" -j ACCEPT\n\
            -A FORWARD -m conntrack --ctstate DNAT -m comment --comment \"balsa pod network\" -j ACCEPT\n";
        let changes: Vec<String> = iptables_changes(rules, true).iter().map(|words| words[2..].join(" ")).collect();
        assert_eq!(
            changes,
            [
                "-A FORWARD -o balsa0 -m comment --comment balsa worker -j ACCEPT",
                "-A FORWARD -i balsa-vxlan -m comment --comment balsa worker -j ACCEPT",
                "-A FORWARD -m conntrack --ctstate DNAT -m connmark --mark 0x2000/0x2000 -m comment --comment balsa worker -j ACCEPT",
                "-D FORWARD -m conntrack --ctstate DNAT -m comment --comment balsa pod network -j ACCEPT",
            ]
        );
        assert_eq!(iptables_changes(rules, false).len(), 3);
    }
}
