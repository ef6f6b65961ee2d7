//! Reads the node's resolver configuration.

use std::net::IpAddr;
use std::path::Path;

/// systemd-resolved lists its upstream servers here, and only its loopback stub in /etc/resolv.conf.
const SYSTEMD_UPSTREAMS: &str = "/run/systemd/resolve/resolv.conf";
const SYSTEMD_STUB: [u8; 4] = [127, 0, 0, 53];

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Resolver {
    pub servers: Vec<IpAddr>,
    pub searches: Vec<String>,
    pub options: Vec<String>,
}

impl Resolver {
    pub fn parse(text: &str) -> Resolver {
        let mut resolver = Resolver::default();
        for line in text.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or("").split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    resolver.servers.extend(words.next().and_then(|word| word.parse::<IpAddr>().ok()))
                }
                Some("search" | "domain") => {
                    let domains = words.map(|domain| domain.trim_end_matches('.')).filter(|domain| !domain.is_empty());
                    resolver.searches = domains.map(String::from).collect();
                }
                Some("options") => resolver.options.extend(words.map(String::from)),
                _ => {}
            }
        }
        resolver
    }

    /// Reads a file; a missing one is empty. The servers behind systemd-resolved's stub are listed after the stub.
    pub fn read(path: &Path) -> Resolver {
        let read = |path: &Path| Resolver::parse(&std::fs::read_to_string(path).unwrap_or_default());
        let mut resolver = read(path);
        if resolver.servers.contains(&SYSTEMD_STUB.into()) {
            resolver.servers.extend(read(Path::new(SYSTEMD_UPSTREAMS)).servers);
        }
        resolver
    }
}
