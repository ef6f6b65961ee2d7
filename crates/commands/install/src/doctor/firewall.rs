//! Looks for ports that an nftables ruleset does not accept. Rules are matched by port only, not by address or order.

use super::{Finding, Level};
use anyhow::{Result, bail};
use serde_json::Value;

pub(super) fn ruleset() -> Result<Value> {
    let output = std::process::Command::new("nft").args(["--json", "list", "ruleset"]).output()?;
    if !output.status.success() {
        bail!("{}", String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or_default());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn includes(ports: &Value, port: u16) -> bool {
    let range = ports["range"][0].as_u64().zip(ports["range"][1].as_u64());
    *ports == port
        || range.is_some_and(|(first, last)| (first..=last).contains(&port.into()))
        || items(&ports["set"]).any(|one| includes(one, port))
}

/// The input chains that drop this port or drop by default, in a table that has no accept rule for this port.
fn blockers(ruleset: &Value, protocol: &str, port: u16) -> Vec<String> {
    let all = |kind: &'static str| items(&ruleset["nftables"]).filter_map(move |entry| entry.get(kind));
    let is_blocker = |chain: &&Value| {
        let rules = || all("rule").filter(|rule| rule["family"] == chain["family"] && rule["table"] == chain["table"]);
        let has = |rule: &Value, key: &str| items(&rule["expr"]).any(|one| one.get(key).is_some());
        let drops_all =
            |rule: &Value| !has(rule, "match") && !has(rule, "xt") && (has(rule, "drop") || has(rule, "reject"));
        let names_port = |one: &Value| {
            let (left, right) = (&one["match"]["left"]["payload"], &one["match"]["right"]);
            left["field"] == "dport"
                && (left["protocol"] == protocol || left["protocol"] == "th")
                && includes(right, port)
        };
        let drops_port =
            |rule: &Value| (has(rule, "drop") || has(rule, "reject")) && items(&rule["expr"]).any(names_port);
        let drops = |rule: &Value| rule["chain"] == chain["name"] && (drops_all(rule) || drops_port(rule));
        chain["hook"] == "input"
            && (chain["policy"] == "drop" || rules().any(drops))
            && !rules().any(|rule| has(rule, "accept") && items(&rule["expr"]).any(names_port))
    };
    let name = |chain: &Value| ["family", "table", "name"].map(|key| chain[key].as_str().unwrap_or_default()).join(" ");
    all("chain").filter(is_blocker).map(name).collect()
}

pub(super) fn check(ports: &[(&str, u16)]) -> Finding {
    let ruleset = match ruleset() {
        Ok(ruleset) => ruleset,
        Err(error) => {
            let message = format!("cannot read the rules: {error:#}");
            return Finding::new(
                Level::Warning,
                "firewall",
                message,
                "Install nftables, and run this command as root.",
            );
        }
    };
    let (mut closed, mut commands) = (Vec::new(), Vec::new());
    for (protocol, port) in ports {
        let chains = blockers(&ruleset, protocol, *port);
        closed.extend((!chains.is_empty()).then(|| format!("{protocol}/{port}")));
        commands.extend(chains.iter().map(|chain| format!("nft insert rule {chain} {protocol} dport {port} accept")));
    }
    if closed.is_empty() {
        return Finding::ok("firewall", "no input chain blocks this member's ports");
    }
    Finding::new(
        Level::Warning,
        "firewall",
        format!("no rule accepts {}", closed.join(", ")),
        format!("Run: {}", commands.join("; ")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_port_without_an_accept_rule_is_blocked_by_a_dropping_chain() {
        let ruleset = |policy: &str, last: Value| {
            let rule = |expr: Value| json!({"rule": {"family": "inet", "table": "t", "chain": "in", "expr": expr}});
            let ports = json!({"left": {"payload": {"protocol": "tcp", "field": "dport"}}, "right": {"set": [22, {"range": [80, 90]}]}});
            let chain =
                json!({"chain": {"family": "inet", "table": "t", "name": "in", "hook": "input", "policy": policy}});
            json!({"nftables": [chain, rule(json!([{"match": ports}, {"accept": null}])), rule(json!([last]))]})
        };
        for closed in [ruleset("drop", json!({"counter": null})), ruleset("accept", json!({"reject": null}))] {
            let n = [("tcp", 22), ("tcp", 85), ("udp", 22), ("tcp", 6443)]
                .map(|(protocol, port)| blockers(&closed, protocol, port).len());
            assert_eq!(n, [0, 0, 1, 1]);
            assert_eq!(blockers(&closed, "tcp", 6443), ["inet t in"]);
        }
        assert!(blockers(&ruleset("accept", json!({"counter": null})), "tcp", 6443).is_empty());
    }
}
