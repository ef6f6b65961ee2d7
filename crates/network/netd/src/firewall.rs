//! The host's other firewall rules. A packet must be accepted by every forward chain, so a chain whose policy is
//! `drop`, as on every host with Docker, gets rules that accept pod traffic.

use crate::Error;
use crate::command::{exists, run};
use netplan::nft::{Item, TABLE};
use netplan::{BRIDGE, TUNNEL};
use serde::Deserialize;
use std::collections::BTreeSet;

const COMMENT: &str = "balsa pod network";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Chain {
    family: String,
    table: String,
    name: String,
    hook: String,
    policy: String,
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

/// Whether the kernel still has the planned chains. `nft flush ruleset` removes them.
pub(crate) fn has_all<'a>(chains: &[Chain], mut planned: impl Iterator<Item = &'a Item>) -> bool {
    let ours = chains.iter().filter(|chain| chain.table == TABLE);
    let present: BTreeSet<(&str, &str)> = ours.map(|chain| (chain.family.as_str(), chain.name.as_str())).collect();
    planned.all(|item| matches!(item, Item::Chain(family, name) if present.contains(&(&family.to_string(), name))))
}

/// Adds the accepting rules where they are missing, and returns the failures.
pub(crate) async fn open_forwarding(chains: &[Chain]) -> Vec<Error> {
    let mut results = Vec::new();
    let is_filter = |chain: &&Chain| chain.hook == "forward" && ["ip", "ip6", "inet"].contains(&chain.family.as_str());
    for chain in chains.iter().filter(is_filter).filter(|chain| chain.policy == "drop") {
        // iptables rejects a table of its own that holds a rule it cannot translate.
        let program = if chain.family == "ip6" { "ip6tables-nft" } else { "iptables-nft" };
        results.push(match (chain.table.as_str(), chain.name.as_str()) {
            ("filter", "FORWARD") if chain.family != "inet" && exists(program) => open_iptables(program).await,
            _ => open_nftables(chain).await,
        });
    }
    for (program, tables) in [("iptables-legacy", "ip_tables_names"), ("ip6tables-legacy", "ip6_tables_names")] {
        let loaded = std::fs::read_to_string(format!("/proc/thread-self/net/{tables}")).unwrap_or_default();
        if loaded.lines().any(|table| table == "filter") && exists(program) {
            results.push(open_iptables(program).await);
        }
    }
    results.into_iter().filter_map(Result::err).collect()
}

async fn open_iptables(program: &str) -> Result<(), Error> {
    let rules = run(program, &["-w", "2", "-S", "FORWARD"], "").await?;
    if !rules.contains("-P FORWARD DROP") {
        return Ok(());
    }
    // The last one is for a node port whose endpoint is on another node.
    for matches in [&["-i", BRIDGE][..], &["-o", BRIDGE], &["-i", TUNNEL], &["-m", "conntrack", "--ctstate", "DNAT"]] {
        if !rules.lines().any(|rule| rule.contains(COMMENT) && rule.contains(&matches.join(" "))) {
            // Appended, so that the administrator's own rules come first.
            let accept = ["-m", "comment", "--comment", COMMENT, "-j", "ACCEPT"];
            run(program, &[&["-w", "2", "-A", "FORWARD"], matches, &accept].concat(), "").await?;
        }
    }
    Ok(())
}

async fn open_nftables(chain: &Chain) -> Result<(), Error> {
    let Chain { family, table, name, .. } = chain;
    if run("nft", &["list", "chain", family, table, name], "").await?.contains(COMMENT) {
        return Ok(());
    }
    let matches =
        [format!("iifname {{ \"{BRIDGE}\", \"{TUNNEL}\" }}"), format!("oifname \"{BRIDGE}\""), "ct status dnat".into()];
    let rules =
        matches.map(|matches| format!("add rule {family} {table} {name} {matches} accept comment \"{COMMENT}\"\n"));
    run("nft", &["-f", "-"], &rules.concat()).await.map(drop)
}
