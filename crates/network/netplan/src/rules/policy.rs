//! The rules that enforce NetworkPolicies for the pods of this node.
//!
//! An isolated pod has one chain for each direction, which returns for allowed connections and drops the others. Peers
//! are set elements, so a pod that starts or stops elsewhere changes no rule.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/network-policies.

use super::ranges::{self, Range};
use super::{Context, of_family, outside, proxy_peer};
use crate::model::{IpBlock, Name, Pod, Policy, PolicyPeer, PolicyPort, PolicyRule, Port, Protocol};
use crate::nft::{Family, Item, Items, digest_name};
use crate::planner::Contribution;
use crate::{BRIDGE, Changes, LocalPod};
use ipnet::IpNet;
use objects::selector::{Labels, Selector};
use objects::views::LabelSelector;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use stdx::contain::{self, Unit};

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
    chains: BTreeMap<ChainId<'a>, String>,
    /// By namespace.
    spent: BTreeMap<&'a str, Spent>,
}

/// All that a pod's chain depends on: the policies that select the pod, and its named ports.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ChainId<'a>(Vec<&'a Name>, Direction, Family, Vec<(&'a str, Protocol, u16)>);

/// What the policies of a namespace cost this node.
#[derive(Clone, Copy, Default)]
struct Spent {
    rules: usize,
    /// Comparisons of a peer or a named port with a pod.
    matches: usize,
    elements: usize,
}

/// `nft` needs about 5 KB of memory for a rule, and a quarter of that for an interval.
const RULES_MAX: usize = 10_000;
const ELEMENTS_PER_RULE: usize = 4;
/// Enough for 1,000 peers, and for 10 that select every pod, in a cluster of 50,000 pods.
const MATCHES_MAX: usize = 50_000_000;
const ELEMENTS_MAX: usize = 500_000;
/// Parsing a selector costs as much as this many comparisons with it.
const PARSE_COST: usize = 64;

/// How many ordinary selectors a large one counts for, beyond the first.
fn extra_weight(selector: LabelSelector) -> usize {
    let n_labels = selector.match_labels().keys().count();
    let expressions = selector.match_expressions().iter().map(|expression| 1 + expression.values().len());
    (n_labels + expressions.sum::<usize>()) / 4
}

/// The start of the name of each set of selected pods.
const PEERS: &str = "peers";

/// The pod addresses that these changes take out of a rule.
pub(crate) fn removed_peers<V>(changes: &Changes<Item, V>) -> impl Iterator<Item = IpAddr> {
    changes.iter().filter_map(|(item, change)| match item {
        Item::Element(_, set, address) if change.new.is_none() && set.starts_with(PEERS) => address.parse().ok(),
        _ => None,
    })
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

pub(crate) fn plan(context: Context, out: &mut Contribution) {
    if context.cluster.policies.is_empty() {
        return;
    }
    let dns = context.cluster.settings.dns.map(dns_pod);
    // A local pod is known here before the masters have stored its address.
    let known = context.local.pods.iter().filter(|(_, local)| !local.has_unknown_labels);
    let local = known.map(|(name, local)| (name.0.as_str(), &local.pod));
    let pods = context.cluster.pods.iter().map(|(name, pod)| (name.0.as_str(), pod)).chain(local);
    let pods = pods.chain(dns.iter().map(|pod| ("kube-system", pod))).collect();
    let mut compiler =
        Compiler { context, pods, compiled: BTreeMap::new(), chains: BTreeMap::new(), spent: BTreeMap::new() };
    let mut any_isolated = false;
    for ((namespace, _), local) in &context.local.pods {
        for address in local.pod.addresses.iter().filter(|address| context.has(Family::of(**address))) {
            for (direction, map) in [(Direction::Ingress, "isolated_ingress"), (Direction::Egress, "isolated_egress")] {
                let family = Family::of(*address);
                let chain = match contain::run(Unit::Network, || {
                    compiler.pod_chain(namespace, local, direction, family, out)
                }) {
                    Ok(Some(chain)) => chain,
                    Ok(None) => continue,
                    Err(panic) => {
                        out.problems
                            .push(format!("the NetworkPolicies of namespace {namespace} deny all traffic: {panic}"));
                        out.items.shared_chain(family, "policy", &["drop".into()])
                    }
                };
                out.items.element(family, map, address, format_args!("jump {chain}"));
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
        out.items.chain(Family::V6, "link_local", &lines);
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
    /// Adds the chain of a pod in one direction, and returns its name; `None` if no policy isolates the pod.
    fn pod_chain(
        &mut self,
        namespace: &'a str,
        LocalPod { pod, has_unknown_labels, .. }: &'a LocalPod,
        direction: Direction,
        family: Family,
        out: &mut Contribution,
    ) -> Option<String> {
        let ty = if direction == Direction::Ingress { "Ingress" } else { "Egress" };
        let spent = self.spent.entry(namespace).or_default();
        let isolates = |(_, policy): &(&Name, &Policy)| {
            if !policy.policy_types.iter().any(|listed| listed == ty) {
                return false;
            }
            if spent.matches <= MATCHES_MAX {
                spent.matches += PARSE_COST * extra_weight(LabelSelector::of(&policy.pod_selector));
            }
            // Past the budget, a policy selects every pod and allows nothing.
            spent.matches > MATCHES_MAX
                || *has_unknown_labels
                || Selector::from_object(&policy.pod_selector).is_none_or(|selector| selector.matches(&pod.labels))
        };
        let policies = self.context.cluster.policies.range((namespace.into(), "".into())..);
        let policies: Vec<(&Name, &Policy)> =
            policies.take_while(|(name, _)| name.0 == namespace).filter(isolates).collect();
        if policies.is_empty() {
            return None;
        }
        if *has_unknown_labels {
            return Some(out.items.shared_chain(family, "policy", &["drop".into()]));
        }
        let destination = (direction == Direction::Ingress).then_some(pod);
        let named_ports = destination
            .iter()
            .flat_map(|pod| &pod.named_ports)
            .map(|port| (port.name.as_str(), port.protocol, port.port));
        let id = ChainId(policies.iter().map(|(name, _)| *name).collect(), direction, family, named_ports.collect());
        if let Some(chain) = self.chains.get(&id) {
            return Some(chain.clone());
        }
        let mut lines = Vec::new();
        for (name, policy) in policies {
            let rules = if direction == Direction::Ingress { &policy.ingress } else { &policy.egress };
            for (i, rule) in rules.iter().enumerate() {
                let Some(allowed) =
                    self.rule_lines(RuleId(name, direction, i, family), rule, destination, &mut out.items)
                else {
                    out.problems.push(format!(
                        "NetworkPolicy {namespace}/{} denies some traffic that it should allow: the policies of its namespace are too large",
                        name.1
                    ));
                    break;
                };
                lines.extend(allowed);
            }
        }
        lines.push("drop".into());
        let chain = out.items.shared_chain(family, "policy", &lines);
        self.chains.insert(id, chain.clone());
        Some(chain)
    }

    /// The lines that allow the traffic of one rule; `None` if the namespace's budget does not cover them.
    fn rule_lines(
        &mut self,
        id: RuleId<'a>,
        rule: &PolicyRule,
        destination: Option<&Pod>,
        items: &mut Items,
    ) -> Option<Vec<String>> {
        let RuleId((namespace, _), _, _, family) = id;
        let mut spent = self.spent.get(namespace.as_str()).copied().unwrap_or_default();
        let is_new = !self.compiled.contains_key(&id);
        spent.rules += rule.ports.len() / ELEMENTS_PER_RULE;
        if is_new {
            let n_networks: usize =
                rule.peers.iter().filter_map(|peer| peer.ip_block.as_ref()).map(|block| 1 + block.except.len()).sum();
            let weigh = |peer: &PolicyPeer| {
                1 + extra_weight(LabelSelector::of(&peer.pod_selector))
                    + extra_weight(LabelSelector::of(&peer.namespace_selector))
            };
            let n_selectors: usize = rule.peers.iter().filter(|peer| peer.ip_block.is_none()).map(weigh).sum();
            let n_names = rule.ports.iter().filter(|port| port.port.is_string()).count();
            spent.rules += n_networks / ELEMENTS_PER_RULE;
            spent.matches = spent.matches.saturating_add((n_selectors + n_names).saturating_mul(self.pods.len()));
        }
        if spent.rules > RULES_MAX || spent.matches > MATCHES_MAX || spent.elements > ELEMENTS_MAX {
            return None;
        }
        let n_items = items.0.len();
        if is_new {
            let compiled = self.compile(id, rule, items);
            self.compiled.insert(id, compiled);
        }
        let (compiled, mut lines) = (self.compiled.get(&id)?, Vec::new());
        for port in port_matches(rule, destination, family, items) {
            lines.extend(compiled.peers.iter().map(|peer| format!("{peer}{port}return")));
        }
        lines.extend(compiled.named.iter().map(|named| format!("{named} return")));
        spent.rules += lines.len();
        spent.elements += items.0.len() - n_items;
        self.spent.insert(namespace, spent);
        Some(lines)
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
        let selected =
            rule.peers.iter().filter(|peer| peer.ip_block.is_none()).flat_map(|peer| self.selected(namespace, peer));
        // Many peers can select the same pod.
        let mut seen = BTreeSet::new();
        let selected: Vec<(&Pod, IpAddr)> =
            selected.filter(|pod| seen.insert(std::ptr::from_ref(*pod))).flat_map(of_pod).collect();
        let mut blocks: Vec<(IpNet, Vec<IpNet>)> =
            rule.peers.iter().filter_map(|peer| networks(peer.ip_block.as_ref()?)).collect();
        blocks.retain(|(cidr, _)| Family::of(cidr.addr()) == family);

        let mut peers = Vec::from_iter(rule.peers.is_empty().then(String::new));
        if rule.peers.iter().any(|peer| peer.ip_block.is_none()) {
            let set = digest_name(PEERS, &format!("{id:?}"));
            items.set(family, &set, format!("type {}", family.address_type()));
            selected.iter().for_each(|(_, address)| items.element(family, &set, address, ""));
            peers.push(format!("{other_end} @{set} "));
        }
        if direction == Direction::Ingress
            && rule.peers.iter().any(|peer| proxy_peer::is_selected(self.context, namespace, peer))
        {
            peers.extend(proxy_peer::matchers(family));
        }
        let allowed = |(cidr, except): &(IpNet, Vec<IpNet>)| {
            ranges::without(
                ranges::of_network(cidr),
                of_family(except, family).iter().map(ranges::of_network).collect(),
            )
        };
        let in_blocks = ranges::merged(blocks.iter().flat_map(allowed).collect());
        if blocks.iter().map(|(_, except)| 1 + except.len()).sum::<usize>() > ranges::INLINE_MAX {
            peers.push(format!("{other_end} @{} ", ranges::address_set(items, family, in_blocks.clone())));
        } else {
            for (cidr, except) in &blocks {
                peers.push(format!("{other_end} {cidr} {}", outside(&other_end, &of_family(except, family))));
            }
        }
        if direction == Direction::Ingress {
            peers.extend(proxy_peer::of_blocks(self.context, family, &in_blocks, items));
        }
        if direction == Direction::Ingress || !rule.ports.iter().any(|port| port.port.is_string()) {
            return Compiled { peers, named: None };
        }
        let set = digest_name("ports", &format!("{id:?}"));
        items.set(family, &set, format!("type {} . inet_proto . inet_service", family.address_type()));
        let in_block = |address: &IpAddr| {
            let (number, _) = ranges::of_network(&(*address).into());
            in_blocks
                .get(in_blocks.partition_point(|(_, last)| *last < number))
                .is_some_and(|(first, _)| *first <= number)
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
fn port_matches(rule: &PolicyRule, destination: Option<&Pod>, family: Family, items: &mut Items) -> Vec<String> {
    let mut matches = Vec::from_iter(rule.ports.is_empty().then(String::new));
    let (mut numbered, mut whole): (Vec<(Protocol, Range)>, BTreeSet<Protocol>) = Default::default();
    for port in &rule.ports {
        let protocol = port.protocol;
        match port.port.as_u64() {
            Some(first) => {
                numbered.push((protocol, (first.into(), first.max(port.end_port.unwrap_or(0).into()).into())))
            }
            None if port.port.is_null() => drop(whole.insert(protocol)),
            None => {
                let numbers = destination.into_iter().flat_map(|pod| resolve(port, pod));
                numbered.extend(numbers.map(|number| (protocol, (number.into(), number.into()))));
            }
        }
    }
    if numbered.len() <= ranges::INLINE_MAX {
        for (protocol, (first, last)) in numbered {
            let end = if last > first { format!("-{last}") } else { String::new() };
            matches.push(format!("{protocol} dport {first}{end} "));
        }
    } else {
        let mut by_protocol: BTreeMap<Protocol, Vec<Range>> = BTreeMap::new();
        numbered.into_iter().for_each(|(protocol, range)| by_protocol.entry(protocol).or_default().push(range));
        for (protocol, ports) in by_protocol {
            matches.push(format!("{protocol} dport @{} ", ranges::port_set(items, family, ports)));
        }
    }
    matches.extend(whole.into_iter().map(|protocol| format!("meta l4proto {protocol} ")));
    matches
}
