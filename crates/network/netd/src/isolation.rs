//! Keeps policies and encryption closed while the worker's nftables rules are missing.
//!
//! A small table marks every packet from or to a pod. Two `tc` filters, which no flush of nftables removes, drop the
//! unmarked packets of isolated pods. One is on the bridge's ports, and sees what pods receive. The other is on the
//! bridge's own interface, and sees what the host routes. It also keeps packets inside an encrypted pod network. The
//! module `host_replies` relies on the same mark.
//!
//! The table is separate so that a worker of the previous release, which replaces only the main tables, keeps it.

use crate::Error;
use crate::bpf::{self, Action, Field, ICMPV6, IPV6_NEXT_HEADER, PACKET_MARK, Program, Side};
use crate::command::{batch, exists, run};
use crate::host::{Interface, has_interface, interfaces};
use crate::host_replies::{Hosts, ReplyFilters};
use ipnet::{IpNet, Ipv6Net};
use netplan::BRIDGE;
use netplan::nft::Family;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

pub(crate) const TABLE: &str = "balsa_isolation";
/// It is set after the other rules of its hook, and the kernel clears it when the packet enters a pod.
const MARK: u32 = 0x20;
/// The ports share one list of filters, which has this number.
pub(crate) const BLOCK: u32 = 47_710;
const FILTER: &str = "protocol all pref 1";
/// The link-local and multicast addresses.
const ON_LINK: IpNet = IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(0xfe00, 0, 0, 0, 0, 0, 0, 0), 7));

/// What the filters enforce on unmarked packets.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Limits {
    /// The addresses of the pods that a policy isolates.
    pub(crate) isolated: BTreeSet<IpAddr>,
    /// The only destinations that pods may reach, if there is such a limit.
    pub(crate) destinations: Option<Vec<IpNet>>,
    /// Whether a pod's packet passes nftables before it reaches the bridge's own interface, which needs `br_netfilter`.
    pub(crate) covers_bridge: bool,
    /// Present if this host must not reply to other nodes' pods in plain text.
    pub(crate) hosts: Option<Hosts>,
}

impl Limits {
    /// Whether the bridge needs no filters.
    fn is_empty(&self) -> bool {
        self.isolated.is_empty() && self.destinations.is_none()
    }
}

fn drop_addresses(addresses: &BTreeSet<IpAddr>, side: Side, program: &mut Program) {
    for tests in Family::ALL.into_iter().filter_map(|family| side.is_among(addresses, family)) {
        program.add_rule(&tests, Action::Drop);
    }
}

/// With `br_netfilter`, the kernel sends the reset of a `reject` rule straight to the port, without a mark.
fn pass_resets(program: &mut Program) {
    const TCP: u32 = 6;
    const RST: u32 = 0x04;
    let has_no_options = Field::byte(14).is(0x45);
    let is_first_fragment = Field::half(20).masked(0x1fff).is(0);
    let is_reset = |flags: u32| Field::byte(flags).masked(RST).is(RST);
    let v4 = [bpf::is_ipv4(), Field::byte(23).is(TCP), has_no_options, is_first_fragment, is_reset(47)];
    program.add_rule(&v4, Action::Pass);
    program.add_rule(&[bpf::is_ipv6(), IPV6_NEXT_HEADER.is(TCP), is_reset(67)], Action::Pass);
}

/// These addresses also reach a pod or the host. Neighbour discovery needs them.
fn pass_only_discovery_on_link(program: &mut Program) {
    let is_on_link = Side::Destination.is_in(ON_LINK);
    program.add_rule(&[is_on_link.clone(), vec![IPV6_NEXT_HEADER.is(ICMPV6)]].concat(), Action::Pass);
    program.add_rule(&is_on_link, Action::Drop);
}

fn port_program(limits: &Limits) -> Program {
    let mut program = Program::default();
    program.add_rule(&[PACKET_MARK.masked(MARK).is(MARK)], Action::Pass);
    pass_only_discovery_on_link(&mut program);
    pass_resets(&mut program);
    drop_addresses(&limits.isolated, Side::Source, &mut program);
    drop_addresses(&limits.isolated, Side::Destination, &mut program);
    program.add_rule(&[], Action::Pass);
    program
}

/// Any mark counts here. The table leaves another program's mark unchanged, because routing rules can depend on it.
fn bridge_program(limits: &Limits) -> Program {
    let mut program = Program::default();
    program.add_rule(&[PACKET_MARK.is_not(0)], Action::Pass);
    pass_only_discovery_on_link(&mut program);
    drop_addresses(&limits.isolated, Side::Source, &mut program);
    if let Some(destinations) = &limits.destinations {
        for network in destinations {
            program.add_rule(&Side::Destination.is_in(*network), Action::Pass);
        }
        program.add_rule(&[bpf::is_ipv4()], Action::Drop);
        program.add_rule(&[bpf::is_ipv6()], Action::Drop);
    }
    program.add_rule(&[], Action::Pass);
    program
}

/// The packets that the table marks.
#[derive(Clone, Copy, Default, PartialEq)]
enum Marked {
    #[default]
    Nothing,
    Pods,
    PodsAndHost,
}

impl Marked {
    fn n_rules(self) -> usize {
        match self {
            Marked::Nothing => 0,
            Marked::Pods => 2,
            Marked::PodsAndHost => 3,
        }
    }
}

fn table(marked: Marked) -> String {
    let mut script = String::new();
    for f in Family::ALL {
        script += &format!("add table {f} {TABLE}\ndelete table {f} {TABLE}\n");
        if marked == Marked::Nothing {
            continue;
        }
        script += &format!(
            "add table {f} {TABLE}\n\
             add chain {f} {TABLE} from_pods {{ type filter hook prerouting priority 400; }}\n\
             add rule {f} {TABLE} from_pods iifname \"{BRIDGE}\" meta mark 0 meta mark set {MARK:#x}\n\
             add chain {f} {TABLE} to_pods {{ type filter hook postrouting priority 400; }}\n\
             add rule {f} {TABLE} to_pods oifname \"{BRIDGE}\" meta mark set meta mark | {MARK:#x}\n"
        );
        if marked == Marked::PodsAndHost {
            script += &format!("add rule {f} {TABLE} to_pods oifname != \"lo\" meta mark 0 meta mark set {MARK:#x}\n");
        }
    }
    script
}

/// The kind of each interface's queue for filters.
pub(crate) fn queues(shown: &str) -> BTreeMap<&str, &str> {
    let queues = shown.lines().filter_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
        ["qdisc", kind, "ffff:", "dev", interface, ..] => Some((interface, kind)),
        _ => None,
    });
    queues.collect()
}

async fn remove_filters() -> Result<(), Error> {
    if !exists("tc") {
        return Ok(());
    }
    let shown = run("tc", &["qdisc", "show"], "").await?;
    let mut lines = Vec::new();
    if shown.contains(&format!("egress_block {BLOCK}")) {
        lines.push(format!("filter del block {BLOCK}"));
    }
    if queues(&shown).contains_key(BRIDGE) {
        lines.push(format!("filter del dev {BRIDGE} ingress"));
    }
    batch("tc", &lines).await
}

/// The `tc` commands for the ports that lack the shared filters: those of the CNI plugin `bridge`, and those of pods that
/// the previous release has started. The latter have an ingress queue, whose filter moves to the new one.
async fn join_block(ports: &[Interface], queues: &BTreeMap<&str, &str>) -> Vec<String> {
    let mut lines = Vec::new();
    for port in ports.iter().map(|port| port.ifname.as_str()) {
        let add = format!("qdisc add dev {port} egress_block {BLOCK} clsact");
        match queues.get(port) {
            None => lines.push(add),
            Some(&"ingress") => {
                let filters = run("tc", &["filter", "show", "dev", port, "ingress"], "").await.unwrap_or_default();
                let Some(program) = filters.split('\'').nth(1) else { continue };
                let filter = format!("filter add dev {port} ingress {FILTER} bpf direct-action bytecode \"{program}\"");
                lines.extend([format!("qdisc del dev {port} ingress"), add, filter]);
            }
            Some(_) => {}
        }
    }
    lines
}

async fn write_filters(ports: &[Interface], limits: &Limits) -> Result<(), Error> {
    let shown = run("tc", &["qdisc", "show"], "").await?;
    let queues = queues(&shown);
    let replace = |place: String, program: Program| {
        format!("filter replace {place} {FILTER} handle 1 bpf direct-action bytecode \"{}\"", program.text())
    };
    let mut filters = Vec::new();
    if !ports.is_empty() {
        filters.push(replace(format!("block {BLOCK}"), port_program(limits)));
    }
    if limits.covers_bridge {
        if !queues.contains_key(BRIDGE) {
            filters.push(format!("qdisc add dev {BRIDGE} clsact"));
        }
        filters.push(replace(format!("dev {BRIDGE} ingress"), bridge_program(limits)));
    }
    // A port can vanish with its pod meanwhile.
    let added = batch("tc", &join_block(ports, &queues).await)
        .await
        .or_else(|error| if ports.iter().all(|port| has_interface(&port.ifname)) { Err(error) } else { Ok(()) });
    added.and(batch("tc", &filters).await)
}

/// The kernel deletes the shared list with its last port, and the last pod can end after `ports` were listed.
async fn install_filters(ports: &[Interface], limits: &Limits) -> Result<(), Error> {
    match write_filters(ports, limits).await {
        Err(_) if !ports.iter().any(|port| has_interface(&port.ifname)) => write_filters(&[], limits).await,
        written => written,
    }
}

#[derive(Default)]
pub(crate) struct Isolation {
    /// What the filters are known to enforce. An earlier worker may have left them.
    filtered: Option<Limits>,
    replies: ReplyFilters,
    marked: Marked,
}

impl Isolation {
    /// Whether the kernel has the rules that it should have.
    pub(crate) async fn is_intact(&self) -> bool {
        if self.marked == Marked::Nothing {
            return true;
        }
        for family in Family::ALL {
            let listed = run("nft", &["list", "table", &family.to_string(), TABLE], "").await;
            if !listed.is_ok_and(|rules| rules.matches("meta mark set").count() == self.marked.n_rules()) {
                return false;
            }
        }
        true
    }

    /// The commands to add to a transaction. The table goes only after the filters.
    pub(crate) async fn prepare(&mut self, limits: &Limits, is_whole: bool) -> String {
        if limits.is_empty() && self.filtered.as_ref() != Some(limits) {
            match remove_filters().await {
                Ok(()) => self.filtered = Some(limits.clone()),
                Err(error) => tracing::warn!(%error, "cannot remove the filters of the bridge; retrying"),
            }
        }
        let marked = if self.replies.prepare(limits.hosts.as_ref()).await {
            Marked::PodsAndHost
        } else if !limits.is_empty() || self.filtered.as_ref() != Some(limits) {
            Marked::Pods
        } else {
            Marked::Nothing
        };
        let before = std::mem::replace(&mut self.marked, marked);
        if is_whole || before != marked { table(marked) } else { String::new() }
    }

    /// Call this once the transaction is in effect. After an error, the next inspection tries again.
    pub(crate) async fn complete(&mut self, limits: &Limits, is_inspecting: bool) -> Result<(), Error> {
        let bridge = self.filter_bridge(limits, is_inspecting).await;
        bridge.and(self.replies.complete(limits.hosts.as_ref(), is_inspecting).await)
    }

    async fn filter_bridge(&mut self, limits: &Limits, is_inspecting: bool) -> Result<(), Error> {
        let is_current = self.filtered.as_ref() == Some(limits) && !is_inspecting;
        if limits.is_empty() || is_current || !has_interface(BRIDGE) {
            return Ok(());
        }
        self.filtered = Some(limits.clone());
        install_filters(&interfaces(&["link", "show", "master", BRIDGE]).await?, limits).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bpf::fixture::{UDP, frame, run};

    /// Each case has a source, a destination, and what happens while the rules are missing.
    fn check(program: &Program, cases: &[(&str, &str, Action)]) {
        for (source, destination, expected) in cases {
            let frame = frame(source, destination, UDP, 64, &[0xff; 20]);
            assert_eq!(run(program, &frame, 0), *expected, "{source} to {destination}");
            assert_eq!(run(program, &frame, 0x400 | MARK), Action::Pass, "{source} to {destination}, marked");
        }
    }

    /// Isolates every second pod.
    fn isolating(n_pods: usize) -> Limits {
        let addresses = |n| [format!("10.1.{}.{}", n / 256, n % 256), format!("fd00:1::{n:x}")];
        let pods = (2..).step_by(2).take(n_pods).flat_map(addresses);
        Limits { isolated: pods.map(|pod| pod.parse().unwrap()).collect(), ..Limits::default() }
    }

    #[test]
    fn an_isolated_pod_neither_sends_nor_receives_without_the_rules() {
        let sent = [
            ("10.1.0.2", "192.0.2.1", Action::Drop),
            ("10.1.0.3", "192.0.2.1", Action::Pass),
            ("fd00:1::1fe", "2001:db8::1", Action::Drop),
            ("fd00:2::2", "fd00:1::3", Action::Pass),
            ("fd00:1::3", "ff02::1", Action::Drop),
        ];
        let received = [
            ("10.2.0.2", "10.1.1.254", Action::Drop),
            ("10.2.0.2", "10.1.1.253", Action::Pass),
            ("fd00:2::3", "fd00:1::2", Action::Drop),
        ];
        let limits = isolating(255);
        check(&bridge_program(&limits), &sent);
        check(&port_program(&limits), &[&sent[..], &received].concat());
        let solicitation = frame("fd00:1::2", "ff02::1:ff00:1", 58, 255, &[135; 24]);
        assert_eq!(run(&port_program(&limits), &solicitation, 0), Action::Pass);
    }

    #[test]
    fn any_number_of_isolated_pods_fits_into_a_message_of_tc() {
        for n_pods in [1, 255, 256, 5_000] {
            let program = port_program(&isolating(n_pods));
            assert!(program.bytes().len() < 16_000, "{n_pods}");
            check(&program, &[("10.2.0.2", "10.1.0.2", Action::Drop), ("10.2.0.2", "10.2.0.3", Action::Pass)]);
        }
    }

    #[test]
    fn an_isolated_pod_receives_the_resets_of_its_host() {
        for (service, pod) in [("10.96.0.9", "10.1.0.2"), ("fd00:9::9", "fd00:1::2")] {
            for (flags, expected) in [(0x14, Action::Pass), (0x02, Action::Drop)] {
                let segment = [&[0; 12][..], &[0x50, flags], &[0; 6]].concat();
                assert_eq!(run(&port_program(&isolating(1)), &frame(service, pod, 6, 64, &segment), 0), expected);
            }
        }
    }

    #[tokio::test]
    async fn the_last_pod_can_end_while_the_filters_are_written() {
        if !nix::unistd::geteuid().is_root() {
            return testkit::skip("the_last_pod_can_end_while_the_filters_are_written", "needs root");
        }
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let links = [format!("link add {BRIDGE} type bridge"), format!("link add vethlast master {BRIDGE} type veth")];
        batch("ip", &links).await.unwrap();
        let ports = interfaces(&["link", "show", "master", BRIDGE]).await.unwrap();
        batch("ip", &["link del vethlast".into()]).await.unwrap();

        let limits = Limits { covers_bridge: true, ..isolating(1) };
        let refusal = write_filters(&ports, &limits).await.unwrap_err().to_string();
        assert!(refusal.contains("Block of given index"), "{refusal}");
        install_filters(&ports, &limits).await.unwrap();
        let shown = crate::command::run("tc", &["filter", "show", "dev", BRIDGE, "ingress"], "").await.unwrap();
        assert!(shown.contains("bytecode"), "{shown}");
    }

    #[test]
    fn no_packet_leaves_an_encrypted_pod_network_without_the_rules() {
        let destinations = ["10.224.0.0/12", "192.0.2.1/32", "fd00:100::/40"].map(|network| network.parse().unwrap());
        let program = bridge_program(&Limits { destinations: Some(destinations.into()), ..Limits::default() });
        let cases = [
            ("10.224.0.2", "10.239.255.2", Action::Pass),
            ("10.224.0.2", "192.0.2.1", Action::Pass),
            ("10.224.0.2", "192.0.2.2", Action::Drop),
            ("10.224.0.2", "10.240.0.2", Action::Drop),
            ("fd00:100::2", "fd00:100:ff::2", Action::Pass),
            ("fd00:100::2", "fd00:100:100::2", Action::Drop),
        ];
        check(&program, &cases);
        let routed_by_another_program = frame("10.224.0.2", "198.51.100.1", UDP, 64, &[0; 8]);
        assert_eq!(run(&program, &routed_by_another_program, 1), Action::Pass);
    }
}
