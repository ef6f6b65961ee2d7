//! Keeps isolated pods closed while the worker's nftables rules are missing.
//!
//! A small table marks every packet to a pod. A `tc` filter on the ports of the bridge, which no flush of nftables
//! removes, drops the unmarked packets to isolated pods. It also drops the replies to what those pods send.
//!
//! The table is separate so that a worker of the previous release, which replaces only the main tables, keeps it.

use crate::Error;
use crate::command::{batch, run};
use crate::host::{Interface, interfaces};
use netplan::BRIDGE;
use netplan::nft::Family;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(crate) const TABLE: &str = "balsa_isolation";
/// It is set after all other rules, and the kernel clears it when the packet enters the pod.
const MARK: u32 = 0x20;
/// The ports share one list of filters, which has this number.
pub(crate) const BLOCK: u32 = 47_710;
const FILTER: &str = "protocol all pref 1";

/// A program of classic BPF, in the notation of `tc`. It compares the last 32 bits of an address.
fn program(isolated: &BTreeSet<IpAddr>) -> String {
    const LOAD_WORD: u16 = 0x20;
    const LOAD_HALF: u16 = 0x28;
    const LOAD_BYTE: u16 = 0x30;
    const JUMP: u16 = 0x05;
    const IF_EQUAL: u16 = 0x15;
    const IF_AT_LEAST: u16 = 0x35;
    const IF_ANY_BIT: u16 = 0x45;
    const PASS: (u16, u8, u8, u32) = (0x06, 0, 0, u32::MAX);
    const DROP: (u16, u8, u8, u32) = (0x06, 0, 0, 2);
    /// `SKF_AD_OFF` plus `SKF_AD_MARK`.
    const PACKET_MARK: u32 = 0xffff_f014;
    let drop_listed = |is_ipv4: bool| {
        let ends = isolated.iter().filter(move |address| address.is_ipv4() == is_ipv4);
        let ends = ends.map(|address| crate::claims::as_ipv6(*address).to_bits() as u32);
        Vec::from_iter(ends.flat_map(|end| [(IF_EQUAL, 0, 1, end), DROP]).chain([PASS]))
    };
    let v4 = [vec![(LOAD_WORD, 0, 0, 30)], drop_listed(true)].concat();
    // Link-local and multicast addresses also reach a pod. Neighbor discovery needs them.
    let link_local = vec![
        (LOAD_HALF, 0, 0, 38),
        (IF_AT_LEAST, 0, 4, 0xfe80),
        (LOAD_BYTE, 0, 0, 20),
        (IF_EQUAL, 0, 1, 58),
        PASS,
        DROP,
    ];
    let v6 = [link_local, vec![(LOAD_WORD, 0, 0, 50)], drop_listed(false)].concat();
    let start = vec![
        (LOAD_WORD, 0, 0, PACKET_MARK),
        (IF_ANY_BIT, 0, 1, MARK),
        PASS,
        (LOAD_HALF, 0, 0, 12),
        (IF_EQUAL, 3, 0, 0x0800),
        (IF_EQUAL, 1, 0, 0x86dd),
        PASS,
        (JUMP, 0, 0, v4.len() as u32),
    ];
    let all = [start, v4, v6].concat();
    let steps = all.iter().map(|(code, if_true, if_false, value)| format!(",{code} {if_true} {if_false} {value}"));
    format!("{}{}", all.len(), steps.collect::<String>())
}

fn table(is_wanted: bool) -> String {
    let of_family = |f: Family| {
        let mut script = format!("add table {f} {TABLE}\ndelete table {f} {TABLE}\n");
        if is_wanted {
            script += &format!(
                "add table {f} {TABLE}\nadd chain {f} {TABLE} mark_packets {{ type filter hook postrouting priority 400; }}\n\
                 add rule {f} {TABLE} mark_packets oifname \"{BRIDGE}\" meta mark set meta mark | {MARK:#x}\n"
            );
        }
        script
    };
    Family::ALL.map(of_family).concat()
}

/// The `tc` commands for the ports that lack the shared filters: those of the CNI plugin `bridge`, and those of pods that
/// the previous release has started. The latter have an ingress queue, whose filter moves to the new one.
async fn join_block(ports: &[Interface]) -> Result<Vec<String>, Error> {
    let (shown, mut lines) = (run("tc", &["qdisc", "show"], "").await?, Vec::new());
    let queues = shown.lines().filter_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
        ["qdisc", kind, "ffff:", "dev", port, ..] => Some((port, kind)),
        _ => None,
    });
    let queues = BTreeMap::from_iter(queues);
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
    Ok(lines)
}

#[derive(Default)]
pub(crate) struct Isolation {
    /// What the filter is known to protect. An earlier worker may have left one.
    filtered: Option<BTreeSet<IpAddr>>,
    has_table: bool,
}

impl Isolation {
    /// Whether the kernel has the rules that it should have.
    pub(crate) async fn is_intact(&self) -> bool {
        if !self.has_table {
            return true;
        }
        for family in Family::ALL {
            let listed = run("nft", &["list", "table", &family.to_string(), TABLE], "").await;
            if !listed.is_ok_and(|rules| rules.contains("meta mark set")) {
                return false;
            }
        }
        true
    }

    /// The commands to add to a transaction. The table goes only after the filter.
    pub(crate) async fn prepare(&mut self, isolated: &BTreeSet<IpAddr>, is_whole: bool) -> String {
        if isolated.is_empty() && self.filtered.as_ref() != Some(isolated) {
            // This fails if no port has the filter.
            run("tc", &["filter", "del", "block", &BLOCK.to_string()], "").await.ok();
            self.filtered = Some(BTreeSet::new());
        }
        let had_table = std::mem::replace(&mut self.has_table, !isolated.is_empty());
        if is_whole || had_table != self.has_table { table(self.has_table) } else { String::new() }
    }

    /// Call this once the transaction is in effect. After an error, the next inspection tries again.
    pub(crate) async fn complete(&mut self, isolated: &BTreeSet<IpAddr>, is_inspecting: bool) -> Result<(), Error> {
        if isolated.is_empty() || (self.filtered.as_ref() == Some(isolated) && !is_inspecting) {
            return Ok(());
        }
        self.filtered = Some(isolated.clone());
        let ports = interfaces(&["link", "show", "master", BRIDGE]).await?;
        let lines = join_block(&ports).await?;
        // A port can vanish with its pod meanwhile.
        let added = batch("tc", &lines).await.or_else(|error| {
            if ports.iter().all(|port| crate::host::has_interface(&port.ifname)) { Err(error) } else { Ok(()) }
        });
        let filter = format!(
            "filter replace block {BLOCK} {FILTER} handle 1 bpf direct-action bytecode \"{}\"",
            program(isolated)
        );
        if ports.is_empty() { Ok(()) } else { added.and(batch("tc", &[filter]).await) }
    }
}
