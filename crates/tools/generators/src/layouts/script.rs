//! The shell script that builds a topology from network namespaces. The caller's namespace is the Internet.

use crate::layouts::layout::{Link, Site};
use crate::layouts::topology::{API_PORT, BALANCED_PORT, Host, Network, ROUTER, Topology, VISITOR, with_prefix};
use std::net::{IpAddr, SocketAddr};

/// Above the minimum of IPv6, and below that of a tunnel with the usual MTU.
const SMALL_MTU: u16 = 1_380;

fn add_address(namespace: &str, address: IpAddr, device: &str, is_first: bool) -> String {
    // The kernel prefers the newest IPv6 address, unless it is deprecated.
    let options = match (address, is_first) {
        (IpAddr::V4(_), _) => "",
        (IpAddr::V6(_), true) => "nodad",
        (IpAddr::V6(_), false) => "nodad preferred_lft 0",
    };
    format!("on {namespace} ip address add {} dev {device} {options}", with_prefix(address))
}

/// `switch` is the command prefix for the namespace of `bridge`.
fn plug(namespace: &str, switch: &str, bridge: &str) -> String {
    format!(
        "ip netns add {namespace}; on {namespace} sysctl -qw net.ipv6.conf.default.accept_dad=0
        {switch} ip link add to-{namespace} type veth peer name eth0 netns {namespace}
        {switch} ip link set to-{namespace} master {bridge} up
        on {namespace} ip link set lo up; on {namespace} ip link set eth0 up"
    )
}

impl Topology {
    /// The lines of an /etc/hosts with the public names.
    pub fn hosts_file(&self) -> String {
        let line = |host: &Host| Some(format!("{} {}\n", host.public_address()?, host.public_name()));
        self.hosts.iter().filter_map(line).fold("127.0.0.1 localhost\n".to_string(), |file, line| file + &line)
    }

    pub fn script(&self) -> String {
        let mut lines = vec![
            r#"on() { namespace=$1; shift; nsenter --net="/run/netns/$namespace" "$@"; }"#.to_string(),
            "sysctl -qw net.ipv4.ip_forward=0 net.ipv6.conf.default.accept_dad=0".into(),
            "ip link set lo up; ip link add internet type bridge; ip link set internet up".into(),
        ];
        for &is_ipv4 in self.families() {
            lines.push(format!("ip address add {} dev internet", with_prefix(Network::outside(is_ipv4, VISITOR))));
        }
        for &network in &self.networks {
            lines.extend(self.router(network));
        }
        for &network in &self.networks {
            lines.extend(self.routes_to(network));
        }
        for host in &self.hosts {
            lines.push(plug(host.name, &format!("on {}", host.network.router()), "lan"));
            for &is_ipv4 in self.families() {
                let addresses = self.interface_addresses(host, is_ipv4).into_iter().enumerate();
                lines.extend(addresses.map(|(i, address)| add_address(host.name, address, "eth0", i == 0)));
                lines.push(format!(
                    "on {} ip route add default via {}",
                    host.name,
                    host.network.address(is_ipv4, ROUTER)
                ));
            }
        }
        lines.extend(self.impairment());
        lines.join("\n")
    }

    fn router(&self, network: Network) -> Vec<String> {
        let name = network.router();
        let mut lines = vec![
            plug(&name, "", "internet"),
            format!("on {name} ip link add lan type bridge; on {name} ip link set lan up"),
            format!("on {name} sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1"),
            // A switch has no firewall. The two settings exist only with br_netfilter.
            format!("on {name} sysctl -eqw net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0"),
            // NAT gives a pod's address to a late reply to a packet from before the switch. No host has sent that address.
            format!("on {name} ip route add blackhole 10.224.0.0/11"),
        ];
        for &is_ipv4 in self.families() {
            lines.push(add_address(&name, Network::outside(is_ipv4, network.number), "eth0", true));
            lines.push(add_address(&name, network.address(is_ipv4, ROUTER), "lan", true));
            lines.push(format!("on {name} ip route add default via {}", Network::outside(is_ipv4, VISITOR)));
        }
        let mut rules = Vec::new();
        if network.site.is_home() {
            rules = self.home_rules(network);
        } else if network.site == Site::OneToOne && self.is_ipv4() {
            for host in self.hosts.iter().filter(|host| host.network == network) {
                let Some(public) = host.public_address() else { continue };
                let (first, listed) = (host.first_address(true), self.address(host, true));
                lines.push(add_address(&name, public, "eth0", false));
                rules.push(format!("prerouting iifname eth0 ip daddr {public} dnat ip to {listed}"));
                rules.push(format!("postrouting oifname eth0 ip saddr {{ {first}, {listed} }} snat ip to {public}"));
            }
        }
        let rules = String::from_iter(rules.iter().map(|rule| format!("add rule inet router {rule}\n")));
        lines.push(format!(
            "on {name} nft -f - <<END
            table inet router {{
                chain prerouting {{ type nat hook prerouting priority -100; }}
                chain postrouting {{ type nat hook postrouting priority 100; }}
                chain input {{ type filter hook input priority 0; iifname eth0 meta l4proto {{ tcp, udp }} drop; }}
                chain forward {{ type filter hook forward priority 0; tcp flags syn tcp option maxseg size set rt mtu; }}
            }}\n{rules}END"
        ));
        lines
    }

    /// The public ports of a home router, each with its destination.
    fn forwards(&self, network: Network) -> Vec<(u16, SocketAddr)> {
        let first = &self.hosts[0];
        if network != first.network {
            return Vec::new();
        }
        let mut forwards = vec![(self.public_api().map_or(API_PORT, |(_, port)| port), self.private_api())];
        if first.is_worker && self.public_flag(first).is_some() {
            forwards.extend([80, BALANCED_PORT].map(|port| (port, (self.address(first, true), port).into())));
        }
        forwards
    }

    fn home_rules(&self, network: Network) -> Vec<String> {
        let (public, subnet) = (Network::outside(true, network.number), network.subnet(true));
        let ports = if network.site.keeps_ports() { "" } else { "fully-random" };
        let mut rules = vec![format!("postrouting meta nfproto ipv4 oifname eth0 masquerade {ports}")];
        let from = if network.site.has_hairpin() { "" } else { "iifname eth0" };
        for (port, to) in self.forwards(network) {
            rules.push(match to {
                SocketAddr::V4(_) => format!("prerouting {from} ip daddr {public} tcp dport {port} dnat ip to {to}"),
                SocketAddr::V6(_) => format!("forward ip6 daddr {} tcp dport {port} accept", to.ip()),
            });
        }
        rules.push(format!("postrouting oifname lan ip saddr {subnet} ct status dnat masquerade"));
        rules.push("forward iifname eth0 ct state new ct status & dnat == 0 drop".into());
        rules
    }

    fn routes_to(&self, network: Network) -> Vec<String> {
        let others =
            self.networks.iter().filter(|other| **other != network).map(|other| format!("on {}", other.router()));
        let mut lines = Vec::new();
        for prefix in others.chain([String::new()]) {
            for &is_ipv4 in self.families().iter().filter(|is_ipv4| !network.is_translated(**is_ipv4)) {
                let (subnet, router) = (network.subnet(is_ipv4), Network::outside(is_ipv4, network.number));
                lines.push(format!("{prefix} ip route add {subnet} via {router}"));
            }
        }
        lines
    }

    /// Damages the link of the worker `far`, at its switch.
    fn impairment(&self) -> Vec<String> {
        let (far, router) = (self.far(), self.far().network.router());
        let dropped = match self.layout.link {
            Link::Clean => return Vec::new(),
            Link::Slow => {
                let limit = "root tbf rate 2mbit burst 16k latency 100ms";
                return vec![format!(
                    "on {router} tc qdisc add dev to-far {limit}; on far tc qdisc add dev eth0 {limit}"
                )];
            }
            // On the masters' own network the host knows of it, and otherwise only its router does.
            Link::SmallMtu if far.network == self.networks[0] => {
                return vec![format!("on far ip link set eth0 mtu {SMALL_MTU}")];
            }
            Link::SmallMtu => {
                return vec![format!(
                    "on {router} ip link set eth0 mtu {SMALL_MTU}; ip link set to-{router} mtu {SMALL_MTU}"
                )];
            }
            Link::UdpBlocked => "",
            // The four types of WireGuard messages.
            Link::WireGuardDropped => "@th,64,32 { 0x01000000, 0x02000000, 0x03000000, 0x04000000 }",
            Link::Loss => "numgen random mod 100 < 30",
        };
        vec![format!(
            "on {router} nft -f - <<END
            table bridge link {{
                chain far {{ meta l4proto udp {dropped} drop; }}
                chain from {{ type filter hook prerouting priority 0; iifname to-far jump far; }}
                chain to {{ type filter hook postrouting priority 0; oifname to-far jump far; }}
            }}\nEND"
        )]
    }
}
