//! Decides where the proxy may connect for a namespace, apart from the namespace's own Services.
//!
//! NetworkPolicies admit connections from a pod's own node, and the proxy's come from there. So the proxy must not cross
//! a namespace boundary that has a policy, unless the Service at the destination allows that.

use crate::model::{Protocol, Service};
use crate::{Cluster, Local};
use compact_str::CompactString;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// The default allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Destinations {
    is_complete: bool,
    /// The pod and Service ranges.
    networks: Vec<IpNet>,
    nodes: BTreeSet<IpAddr>,
    load_balancers: BTreeSet<IpAddr>,
    exposed: Vec<Exposed>,
    isolated_ingress: BTreeSet<CompactString>,
    isolated_egress: BTreeSet<CompactString>,
}

/// Addresses outside the cluster's ranges that lead to the pods of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Exposed {
    namespace: CompactString,
    guests: CompactString,
    addresses: BTreeSet<IpAddr>,
    ports: BTreeSet<u16>,
    /// On every address of a node.
    node_ports: BTreeSet<u16>,
}

fn is_guest(guests: &str, namespace: &str) -> bool {
    guests.split(',').any(|guest| ["*", namespace].contains(&guest.trim()))
}

fn has_policy(cluster: &Cluster, namespace: &str, ty: &str) -> bool {
    let own = cluster.policies.range((namespace.into(), CompactString::default())..);
    let mut own = own.take_while(|(name, _)| name.0 == namespace);
    own.any(|(_, policy)| policy.policy_types.iter().any(|listed| listed == ty))
}

/// Whether the proxy may connect to a Service of the namespace `to` for the namespace `from`.
pub(crate) fn allows_service(cluster: &Cluster, from: &str, to: &str, service: &Service) -> bool {
    let is_isolated = has_policy(cluster, from, "Egress") || has_policy(cluster, to, "Ingress");
    from == to || !is_isolated || is_guest(&service.proxy_guests, from)
}

impl Exposed {
    fn of_service(namespace: &CompactString, service: &Service) -> Option<Exposed> {
        let external = service.external.as_deref();
        // The address of a Gateway leads to the proxy itself.
        if external.is_some_and(|external| external.is_gateway) {
            return None;
        }
        let ports = || service.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
        let addresses = external.iter().flat_map(|one| one.external_ips.iter().chain(&one.load_balancer_ips));
        let (addresses, node_ports) =
            (BTreeSet::from_iter(addresses.copied()), BTreeSet::from_iter(ports().filter_map(|port| port.node_port)));
        if addresses.is_empty() && node_ports.is_empty() {
            return None;
        }
        let (namespace, guests) = (namespace.clone(), service.proxy_guests.clone());
        Some(Exposed { namespace, guests, addresses, ports: ports().map(|port| port.port).collect(), node_ports })
    }
}

impl Destinations {
    pub(crate) fn of(cluster: &Cluster, local: &Local) -> Destinations {
        let externals = cluster.services.values().filter_map(|service| service.external.as_deref());
        let isolated = |ty: &str| {
            let policies =
                cluster.policies.iter().filter(|(_, one)| one.policy_types.iter().any(|listed| listed == ty));
            policies.map(|(name, _)| name.0.clone()).collect()
        };
        let mut exposed = Vec::new();
        if !cluster.policies.is_empty() {
            exposed.extend(cluster.services.iter().filter_map(|(name, service)| Exposed::of_service(&name.0, service)));
            for ((namespace, _), pod) in local.pods.iter().filter(|(_, pod)| !pod.host_ports.is_empty()) {
                let ports = pod.host_ports.iter().filter(|port| port.protocol == Protocol::Tcp);
                let node_ports = ports.map(|port| port.host_port).collect();
                exposed.push(Exposed { namespace: namespace.clone(), node_ports, ..Exposed::default() });
            }
        }
        Destinations {
            is_complete: true,
            networks: [&cluster.settings.pod_cidrs[..], &cluster.settings.service_cidrs[..]].concat(),
            nodes: cluster.nodes.values().flat_map(|node| node.addresses.iter().chain(&node.public).copied()).collect(),
            load_balancers: externals.flat_map(|external| external.load_balancer_ips.iter().copied()).collect(),
            exposed,
            isolated_ingress: isolated("Ingress"),
            isolated_egress: isolated("Egress"),
        }
    }

    /// Whether the proxy may connect to an address that a name outside the cluster resolved to. `is_local` returns
    /// whether this host has the address.
    pub fn allows(&self, from: &str, target: SocketAddr, is_local: impl Fn(IpAddr) -> bool) -> bool {
        let (address, port) = (target.ip().to_canonical(), target.port());
        let is_internal = self.networks.iter().any(|network| network.contains(&address));
        if !self.is_complete || is_internal || objects::destination::is_forbidden(address) {
            return false;
        }
        let is_closed = |exposed: &&Exposed| {
            let is_isolated = self.isolated_egress.contains(from) || self.isolated_ingress.contains(&exposed.namespace);
            exposed.namespace != from && is_isolated && !is_guest(&exposed.guests, from)
        };
        let has_target = |exposed: &Exposed| {
            (exposed.ports.contains(&port) && exposed.addresses.contains(&address))
                || (exposed.node_ports.contains(&port) && (self.nodes.contains(&address) || is_local(address)))
        };
        !self.exposed.iter().filter(is_closed).any(has_target)
    }

    /// Whether a node or a load balancer of the cluster has this address.
    pub fn is_own(&self, address: IpAddr) -> bool {
        self.nodes.contains(&address) || self.load_balancers.contains(&address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Dirty, HostPort, LocalPod};
    use objects::json;

    /// The namespace `closed` has an ingress policy, and `confined` an egress policy.
    fn cluster() -> Cluster {
        let mut cluster = Cluster::default();
        let exposed = |node_port: u16, address: &str, guests: &str| {
            let ports = json!([{"port": 80, "nodePort": node_port}]);
            json!({"ports": ports, "external": {"load_balancer_ips": [address]}, "proxy_guests": guests})
        };
        for (key, entry) in [
            ("settings", json!({"pod_cidrs": ["10.244.0.0/16"], "service_cidrs": ["10.96.0.0/16"]})),
            ("node/a", json!({"addresses": ["192.0.2.1"]})),
            ("service/closed/web", exposed(30_001, "192.0.2.81", "")),
            ("service/closed/login", exposed(30_002, "192.0.2.82", "other, friend")),
            ("service/open/web", exposed(30_003, "192.0.2.83", "")),
            ("networkpolicy/closed/p", json!({"policyTypes": ["Ingress"]})),
            ("networkpolicy/confined/p", json!({"policyTypes": ["Egress"]})),
        ] {
            cluster.set(key, Some(entry.to_string().as_bytes()), &mut Dirty::default()).unwrap();
        }
        cluster
    }

    #[test]
    fn a_service_is_closed_across_a_policy_unless_it_names_the_namespace() {
        let cluster = cluster();
        for (from, to, name, expected) in [
            ("closed", "closed", "web", true),
            ("team", "closed", "web", false),
            ("team", "closed", "login", false),
            ("friend", "closed", "login", true),
            ("team", "open", "web", true),
            ("confined", "open", "web", false),
        ] {
            let service = &cluster.services[&(to.into(), name.into())];
            assert_eq!(allows_service(&cluster, from, to, service), expected, "{from} to {to}/{name}");
        }
    }

    #[test]
    fn every_address_that_leads_to_a_pod_follows_the_same_rule() {
        let port = HostPort { protocol: Protocol::Tcp, host_ip: None, host_port: 900, pod_port: 80 };
        let pod = LocalPod { host_ports: vec![port], ..LocalPod::default() };
        let local = Local { pods: [(("closed".into(), "uid".into()), pod)].into(), ..Local::default() };
        let destinations = Destinations::of(&cluster(), &local);
        for (from, target, expected) in [
            ("team", "192.0.2.81:80", false),
            ("team", "[::ffff:192.0.2.81]:80", false),
            ("team", "192.0.2.1:30001", false),
            ("team", "172.17.0.1:30001", false),
            ("team", "192.0.2.1:900", false),
            ("closed", "192.0.2.1:900", true),
            ("friend", "192.0.2.82:80", true),
            ("team", "192.0.2.83:80", true),
            ("confined", "192.0.2.83:80", false),
            ("team", "192.0.2.1:443", true),
            ("team", "198.51.100.1:30001", true),
            ("open", "10.244.1.5:80", false),
            ("open", "10.96.0.1:443", false),
            ("open", "127.0.0.1:80", false),
        ] {
            let is_local = |address: IpAddr| address.to_string() == "172.17.0.1";
            assert_eq!(destinations.allows(from, target.parse().unwrap(), is_local), expected, "{from} to {target}");
        }
        assert!(!Destinations::default().allows("team", "198.51.100.1:80".parse().unwrap(), |_| false));
    }
}
