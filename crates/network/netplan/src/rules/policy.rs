//! The rules that enforce NetworkPolicies for the pods of this node.
//!
//! An isolated pod has one chain for each direction, which returns for allowed connections and drops the others. Peers
//! are set elements, so a pod that starts or stops elsewhere changes no rule.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/network-policies.

use super::{Context, of_family, outside};
use crate::BRIDGE;
use crate::model::{IpBlock, Name, Pod, PolicyPeer, PolicyPort, PolicyRule, Port, Protocol};
use crate::nft::{Family, Items, digest_name};
use ipnet::IpNet;
use objects::selector::{Labels, Selector};
use std::collections::BTreeMap;
use std::net::IpAddr;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Direction {
    Ingress,
    Egress,
}

/// One rule of one policy, in one direction and family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RuleId<'a>(&'a Name, Direction, usize, Family);

/// The part of a rule that is the same for every pod that the policy selects.
struct Compiled {
    /// Alternative matches for the other end of the connection.
    peers: Vec<String>,
    /// For egress: the match for the named ports of the destinations.
    named: Option<String>,
}

struct Compiler<'a> {
    context: Context<'a>,
    /// All pods, with their namespaces.
    pods: Vec<(&'a str, &'a Pod)>,
    compiled: BTreeMap<RuleId<'a>, Compiled>,
}

/// The DNS server as a peer: it has the namespace, label and ports of a cluster DNS pod.
fn dns_pod(address: IpAddr) -> Pod {
    let port = |name: &str, protocol| Port { name: name.into(), protocol, port: 53, ..Port::default() };
    Pod {
        labels: [("k8s-app".into(), "kube-dns".into())].into(),
        addresses: vec![address],
        named_ports: vec![port("dns", Protocol::Udp), port("dns-tcp", Protocol::Tcp)],
    }
}

pub(crate) fn plan(context: Context, items: &mut Items) {
    if context.cluster.policies.is_empty() {
        return;
    }
    let dns = context.cluster.settings.dns.map(dns_pod);
    // A local pod is known here before the masters have stored its address.
    let local = context.local.pods.iter().map(|(name, local)| (name.0.as_str(), &local.pod));
    let pods = context.cluster.pods.iter().map(|(name, pod)| (name.0.as_str(), pod)).chain(local);
    let pods = pods.chain(dns.iter().map(|pod| ("kube-system", pod))).collect();
    let mut compiler = Compiler { context, pods, compiled: BTreeMap::new() };
    let mut any_isolated = false;
    for ((namespace, _), local) in &context.local.pods {
        for address in local.pod.addresses.iter().filter(|address| context.has(Family::of(**address))) {
            for (direction, map) in [(Direction::Ingress, "isolated_ingress"), (Direction::Egress, "isolated_egress")] {
                let family = Family::of(*address);
                let Some(lines) = compiler.pod_chain(namespace, &local.pod, direction, family, items) else { continue };
                let chain = items.shared_chain(family, "policy", &lines);
                items.element(family, map, address, format_args!("jump {chain}"));
                any_isolated = true;
            }
        }
    }
    if any_isolated {
        // Pods on one bridge have link-local addresses, even in an IPv4 cluster. Those must not bypass the policies.
        let lines = [
            "type filter hook forward priority -15".into(),
            "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept".into(),
            format!("iifname \"{BRIDGE}\" ip6 saddr fe80::/10 drop"),
            format!("iifname \"{BRIDGE}\" ip6 daddr fe80::/10 drop"),
        ];
        items.chain(Family::V6, "link_local", &lines);
    }
}

fn networks(block: &IpBlock) -> Option<(IpNet, Vec<IpNet>)> {
    let except = block.except.iter().map(|text| text.trim().parse().ok()).collect::<Option<_>>()?;
    Some((block.cidr.trim().parse::<IpNet>().ok()?.trunc(), except))
}

/// The numbers that a named port of a policy has in a pod.
fn resolve<'a>(port: &'a PolicyPort, pod: &'a Pod) -> impl Iterator<Item = u16> + 'a {
    let is_it = |named: &&Port| port.port.as_str() == Some(&named.name) && port.protocol == named.protocol;
    pod.named_ports.iter().filter(is_it).map(|named| named.port)
}

impl<'a> Compiler<'a> {
    /// The chain of a pod in one direction; `None` if no policy isolates it.
    fn pod_chain(
        &mut self,
        namespace: &str,
        pod: &Pod,
        direction: Direction,
        family: Family,
        items: &mut Items,
    ) -> Option<Vec<String>> {
        let (mut lines, mut is_isolated) = (Vec::new(), false);
        let policies = self.context.cluster.policies.range((namespace.into(), "".into())..);
        for (name, policy) in policies.take_while(|(name, _)| name.0 == namespace) {
            let (ty, rules) = match direction {
                Direction::Ingress => ("Ingress", &policy.ingress),
                Direction::Egress => ("Egress", &policy.egress),
            };
            let selects =
                Selector::from_object(&policy.pod_selector).is_none_or(|selector| selector.matches(&pod.labels));
            if !selects || !policy.policy_types.iter().any(|listed| listed == ty) {
                continue;
            }
            is_isolated = true;
            for (i, rule) in rules.iter().enumerate() {
                let id = RuleId(name, direction, i, family);
                if !self.compiled.contains_key(&id) {
                    let compiled = self.compile(id, rule, items);
                    self.compiled.insert(id, compiled);
                }
                let compiled = &self.compiled[&id];
                for port in port_matches(rule, (direction == Direction::Ingress).then_some(pod)) {
                    lines.extend(compiled.peers.iter().map(|peer| format!("{peer}{port}return")));
                }
                lines.extend(compiled.named.iter().map(|named| format!("{named} return")));
            }
        }
        lines.push("drop".into());
        is_isolated.then_some(lines)
    }

    /// The pods that the selectors of a peer match. An `ipBlock` peer has no selectors and matches none.
    fn selected(&self, namespace: &str, peer: &PolicyPeer) -> Vec<&'a Pod> {
        let (pods, namespaces) =
            (Selector::from_object(&peer.pod_selector), Selector::from_object(&peer.namespace_selector));
        let none = Labels::new();
        let in_namespace = |own: &str| match &namespaces {
            Some(selector) => selector.matches(self.context.cluster.namespaces.get(own).unwrap_or(&none)),
            None => own == namespace && pods.is_some(),
        };
        let matches = |pod: &Pod| pods.as_ref().is_none_or(|selector| selector.matches(&pod.labels));
        self.pods.iter().filter(|(own, pod)| in_namespace(own) && matches(pod)).map(|(_, pod)| *pod).collect()
    }

    fn compile(&self, id: RuleId, rule: &PolicyRule, items: &mut Items) -> Compiled {
        let RuleId((namespace, _), direction, _, family) = id;
        let other_end = format!("{family} {}", if direction == Direction::Ingress { "saddr" } else { "daddr" });
        let of_pod = |pod: &'a Pod| {
            pod.addresses
                .iter()
                .filter(move |address| Family::of(**address) == family)
                .map(move |address| (pod, *address))
        };
        let selected = rule.peers.iter().flat_map(|peer| self.selected(namespace, peer));
        let selected: Vec<(&Pod, IpAddr)> = selected.flat_map(of_pod).collect();
        let mut blocks: Vec<(IpNet, Vec<IpNet>)> =
            rule.peers.iter().filter_map(|peer| networks(peer.ip_block.as_ref()?)).collect();
        blocks.retain(|(cidr, _)| Family::of(cidr.addr()) == family);

        let mut peers = Vec::from_iter(rule.peers.is_empty().then(String::new));
        if rule.peers.iter().any(|peer| peer.ip_block.is_none()) {
            let set = digest_name("peers", &format!("{id:?}"));
            items.set(family, &set, format!("type {}", family.address_type()));
            selected.iter().for_each(|(_, address)| items.element(family, &set, address, ""));
            peers.push(format!("{other_end} @{set} "));
        }
        for (cidr, except) in &blocks {
            peers.push(format!("{other_end} {cidr} {}", outside(&other_end, &of_family(except, family))));
        }
        if direction == Direction::Ingress || !rule.ports.iter().any(|port| port.port.is_string()) {
            return Compiled { peers, named: None };
        }
        let set = digest_name("ports", &format!("{id:?}"));
        items.set(family, &set, format!("type {} . inet_proto . inet_service", family.address_type()));
        let in_block = |address: &IpAddr| {
            blocks
                .iter()
                .any(|(cidr, except)| cidr.contains(address) && !except.iter().any(|hole| hole.contains(address)))
        };
        let others = self.pods.iter().flat_map(|(_, pod)| of_pod(pod));
        for (pod, address) in others.filter(|(_, address)| rule.peers.is_empty() || in_block(address)).chain(selected) {
            for port in &rule.ports {
                for number in resolve(port, pod) {
                    items.element(family, &set, format_args!("{address} . {} . {number}", port.protocol), "");
                }
            }
        }
        Compiled { peers, named: Some(format!("{other_end} . meta l4proto . th dport @{set}")) }
    }
}

/// Alternative matches for the ports of a rule. Named ports are resolved in `destination`, if that is known.
fn port_matches(rule: &PolicyRule, destination: Option<&Pod>) -> Vec<String> {
    let mut matches = Vec::from_iter(rule.ports.is_empty().then(String::new));
    for port in &rule.ports {
        let protocol = port.protocol;
        match (port.port.as_u64(), port.end_port) {
            _ if port.port.is_null() => matches.push(format!("meta l4proto {protocol} ")),
            (Some(first), Some(last)) if u64::from(last) > first => {
                matches.push(format!("{protocol} dport {first}-{last} "))
            }
            (Some(number), _) => matches.push(format!("{protocol} dport {number} ")),
            (None, _) => {
                let numbers = destination.into_iter().flat_map(|pod| resolve(port, pod));
                matches.extend(numbers.map(|number| format!("{protocol} dport {number} ")));
            }
        }
    }
    matches
}
