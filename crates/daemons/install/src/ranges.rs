//! Chooses pod and Service ranges that hide none of the site's own networks.

use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use std::path::Path;

/// In the order of preference. The first is the default of `podNetwork`.
const POD_RANGES: [&str; 6] =
    ["10.224.0.0/11", "10.192.0.0/11", "10.160.0.0/11", "172.24.0.0/14", "100.112.0.0/12", "198.19.0.0/16"];
/// The same for `serviceNetwork`.
const SERVICE_RANGES: [&str; 4] = ["10.96.0.0/16", "172.30.0.0/16", "198.18.0.0/16", "10.97.0.0/16"];
/// A shorter prefix is a default route, or a VPN's replacement for one.
const PREFIX_MIN: u8 = 8;

/// A network that this host reaches, and how it is known.
pub(crate) struct Used {
    network: IpNet,
    source: &'static str,
}

/// The values for the configuration. `None` stands for the default.
#[derive(Debug, PartialEq)]
pub(crate) struct Ranges {
    pub(crate) pods: Option<String>,
    pub(crate) services: Option<String>,
}

pub(crate) fn of_site() -> Result<Vec<Used>> {
    let routes = cli_support::multi_thread("routes", 1)?.block_on(netd::foreign_routes());
    let routes = routes.context("listing the routes of this host")?;
    let servers = netd::resolv::Resolver::read(Path::new("/etc/resolv.conf")).servers;
    let routes = routes.into_iter().map(|network| Used { network, source: "the route to" });
    Ok(routes
        .chain(servers.into_iter().map(|server| Used { network: server.into(), source: "the DNS server" }))
        .collect())
}

fn overlap(a: &IpNet, b: &IpNet) -> bool {
    a.contains(&b.network()) || b.contains(&a.network())
}

fn parse(ranges: &str) -> impl Iterator<Item = IpNet> {
    ranges.split(',').filter_map(|text| text.trim().parse().ok())
}

fn first_free<'a>(candidates: &[&'a str], taken: &[IpNet]) -> Option<&'a str> {
    let is_free = |candidate: &&str| !parse(candidate).any(|range| taken.iter().any(|used| overlap(&range, used)));
    candidates.iter().copied().find(is_free)
}

/// `given` is the value of `--pod-network`. It may lie within a wider route, because its user knows that it is free.
pub(crate) fn choose(given: Option<&str>, site: &[Used]) -> Result<Ranges> {
    let site = Vec::from_iter(site.iter().filter(|used| used.network.prefix_len() >= PREFIX_MIN));
    let mut taken = Vec::from_iter(site.iter().map(|used| used.network));
    let pods = match given {
        Some(given) => given,
        None => first_free(&POD_RANGES, &taken)
            .context("this host has routes to all default pod networks; specify an unused one with --pod-network")?,
    };
    for range in parse(pods) {
        if let Some(Used { network, source }) = site.iter().find(|used| range.contains(&used.network)) {
            bail!("the pod network {range} would hide {source} {network}; specify an unused one with --pod-network");
        }
    }
    let has_ipv4 = parse(pods).any(|range| range.addr().is_ipv4());
    let default_services = first_free(&SERVICE_RANGES, &Vec::from_iter(parse(pods)));
    taken.extend(parse(pods));
    let mut services = None;
    if has_ipv4 {
        let free = first_free(&SERVICE_RANGES, &taken).context(
            "this host has routes to all default Service ranges; set `serviceNetwork` in a configuration file, and pass \
             that with --config",
        )?;
        // The order of the families is that of the pod network.
        let of_family = |range: IpNet| if range.addr().is_ipv4() { free } else { "fd00:10:96::/112" };
        let mut all = Vec::from_iter(parse(pods).map(of_family));
        all.dedup();
        services = (Some(free) != default_services).then(|| all.join(","));
    }
    Ok(Ranges { pods: (given.is_some() || pods != POD_RANGES[0]).then(|| pods.into()), services })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranges_avoid_the_routes_and_the_dns_servers_of_the_site() {
        for (given, site, expected) in [
            (None, "0.0.0.0/0, 0.0.0.0/1, 192.168.1.0/24", "- -"),
            (None, "10.240.0.53/32", "10.192.0.0/11 -"),
            (None, "10.96.3.0/24", "- 172.30.0.0/16"),
            (None, "10.0.0.0/8, 172.16.0.0/12", "100.112.0.0/12 198.18.0.0/16"),
            (Some("10.8.0.0/16"), "10.0.0.0/8", "10.8.0.0/16 172.30.0.0/16"),
            (Some("fd00:1::/48,10.8.0.0/16"), "10.96.0.0/24", "fd00:1::/48,10.8.0.0/16 fd00:10:96::/112,172.30.0.0/16"),
            (Some("10.8.0.0/16"), "10.8.1.0/24", "the pod network 10.8.0.0/16 would hide the route to 10.8.1.0/24"),
        ] {
            let site = Vec::from_iter(parse(site).map(|network| Used { network, source: "the route to" }));
            let shown = match choose(given, &site) {
                Ok(Ranges { pods, services }) => [pods, services].map(|one| one.unwrap_or("-".into())).join(" "),
                Err(error) => error.to_string(),
            };
            assert!(shown.starts_with(expected), "{shown}, and not {expected}");
        }
    }
}
