//! Runs a section of docs/guides/encrypted-network.md: a server behind 1:1 NAT, and two workers behind a home router.

use super::hosts::Host;
use super::{follow, on_hosts};
use crate::{binary, package, root};
use anyhow::{Context, Result, bail};
use std::path::Path;

const SECTION: &str = "## A rented server and workers at home";
/// The provider translates one address, and admits only the ports that the guide names.
const PROVIDER: &str = "
    add rule router prerouting iifname eth0 tcp dport { 80, 443, 6443 } dnat to 172.31.0.5
    add rule router prerouting iifname eth0 udp dport { 6443, 51871 } dnat to 172.31.0.5
    add rule router postrouting oifname eth0 masquerade
";
const HOME: &str = "add rule router postrouting oifname eth0 masquerade fully-random";

/// Boots a router without hairpin, whose own network is `lan`.0/24.
fn boot_router(dir: &Path, internet: &Host, name: &'static str, [public, lan]: [&str; 2], rules: &str) -> Result<Host> {
    let router = Host::boot(dir, name)?;
    router.connect(internet, public)?;
    router.run(&format!(
        "ip link add link0 type bridge; ip address add {lan}.1/24 dev link0; ip link set link0 up
        sysctl -qw net.ipv4.ip_forward=1
        nft -f - <<END
        table ip router {{
            chain prerouting {{ type nat hook prerouting priority -100; }}
            chain postrouting {{ type nat hook postrouting priority 100; }}
            chain input {{ type filter hook input priority 0; iifname eth0 drop; }}
        }}\n{rules}\nEND"
    ))?;
    Ok(router)
}

fn check(dir: &Path, hosts: &mut Vec<Host>, internet: &Host) -> Result<()> {
    let guide = std::fs::read_to_string(root().join("docs/guides/encrypted-network.md"))?;
    let section = guide
        .split_once(SECTION)
        .and_then(|(_, rest)| rest.split("\n## ").next())
        .context("the guide has other sections")?;
    let deb = package::build_deb(&binary(), dir)?;
    internet.run("ip link add link0 type bridge; ip link set link0 up")?;
    let provider = boot_router(dir, internet, "provider", ["203.0.113.10", "172.31.0"], PROVIDER)?;
    let home = boot_router(dir, internet, "home", ["203.0.113.20", "192.168.1"], HOME)?;
    for (name, router, lan, number) in [
        ("server", &provider, "172.31.0", 5),
        ("worker-1", &home, "192.168.1", 11),
        ("worker-2", &home, "192.168.1", 12),
    ] {
        let host = hosts.push_mut(Host::boot(dir, name)?);
        host.connect(router, &format!("{lan}.{number}"))?;
        host.run(&format!("ip route add default via {lan}.1; apt-get install -y {}", deb.display()))?;
    }
    let printed = follow(section, hosts)?;
    let shown = section.split("```").filter_map(|part| part.strip_prefix("text\n")).flat_map(str::lines);
    if let Some(line) = testkit::missing_line(shown, &printed) {
        bail!("the guide shows {line:?}, but its last block printed:\n{printed}");
    }
    Ok(())
}

#[test]
fn a_rented_server_serves_the_site_of_workers_at_home() {
    on_hosts("a_rented_server_serves_the_site_of_workers_at_home", check);
}
