//! The nodes: their presence, conditions, disks and tunnels.

use super::{Context, disks};
use crate::facts::Master;
use crate::finding::{self, Finding, Found, HOUR_MS, MINUTE_MS, Standing, topic};
use crate::subjects;
use objects::kinds::node::{RUNTIME_UNAVAILABLE, Summary};
use objects::maintenance::DRAINED;
use objects::problem::{Affected, ObjectName, Severity};
use objects::views::Node;
use objects::{Key, Record, Timestamp, registry};
use state::{Event, View};
use std::collections::{BTreeMap, BTreeSet};

/// The leader needs 4 s to notice a silent node. A worker's restart takes less than both together.
const DOWN_HOLD_MS: i64 = 15_000;
/// A drain that is forgotten must not hide an outage for ever.
const MAINTENANCE_MAX_MS: i64 = 6 * HOUR_MS;
const FLAPPING_WINDOW_MS: i64 = 10 * MINUTE_MS;
const OUTAGES_MAX: usize = 4;
const FLAPPING: &str = "node-flapping";
/// Of the nodes that are down or cordoned, so many are considered as the cause of a pod's wait.
const CANDIDATES_MAX: usize = 16;
/// (condition, reason, predicate, remedy).
const CONDITIONS: [(&str, &str, &str, &str); 7] = [
    (RUNTIME_UNAVAILABLE, "RuntimeUnavailable", "cannot start containers", "Run `balsa doctor` on the host."),
    ("MemoryPressure", "MemoryPressure", "is short of memory", "Find the largest pods with `balsa top -A`."),
    ("PIDPressure", "PIDPressure", "is short of process IDs", "Find the pod that keeps starting processes."),
    ("NetworkUnavailable", "NetworkUnavailable", "has no pod network", "Run `balsa doctor` on the host."),
    (netplan::DNS_BLOCKED, "FirewallBlocksDNS", "drops the DNS queries of its pods", "Run the commands in the cause."),
    (netplan::PODS_BLOCKED, "FirewallBlocksPods", "drops the traffic of its pods", "Run the commands in the cause."),
    ("ClockSkew", "ClockSkew", "has a wrong clock", "Correct the clock, and run `timedatectl set-ntp true`."),
];

/// What the rules of other subjects need to know about all nodes.
#[derive(Default)]
pub(crate) struct Memory {
    /// Those that are not ready, or cordoned.
    unavailable: BTreeSet<Key>,
    /// When each has recently stopped being ready, on the clock `Facts::elapsed_ms`.
    outages_ms: BTreeMap<Key, Vec<i64>>,
}

fn is_ready(node: &Record) -> bool {
    Summary::of(node).ready == "True"
}

impl Memory {
    pub(crate) fn observe(&mut self, event: &Event, elapsed_ms: i64) {
        if event.key.kind == registry::NODE
            && let Some((old, new)) = event.old.as_ref().zip(event.new.as_ref())
            && !is_ready(new)
            && is_ready(old)
            && !Summary::of(new).is_cordoned
        {
            self.outages_ms.entry(event.key.clone()).or_default().push(elapsed_ms);
        }
    }

    pub(crate) fn update(&mut self, key: &Key, view: &View) {
        if view.get(key).is_some_and(|node| !is_ready(node) || Summary::of(node).is_cordoned) {
            self.unavailable.insert(key.clone());
        } else {
            self.unavailable.remove(key);
        }
    }

    pub(crate) fn forget_old(&mut self, elapsed_ms: i64) {
        self.outages_ms.retain(|_, times| {
            times.retain(|at_ms| elapsed_ms - at_ms < FLAPPING_WINDOW_MS);
            !times.is_empty()
        });
    }
}

pub(super) fn find<'a>(name: &str, context: &Context<'a>) -> Option<&'a Record> {
    context.view.get(&Key::new(registry::NODE, "", name)).map(AsRef::as_ref)
}

/// The problem of a node that is not ready.
pub(super) fn if_down(name: &str, context: &Context) -> Option<Key> {
    let node = find(name, context)?;
    (!is_ready(node)).then(|| finding::id_of(topic::NODE, &node.key))
}

/// The problems of a node that can keep pods from starting on it.
pub(super) fn obstacles(name: &str) -> [Key; 2] {
    [topic::NODE_DISK, topic::NODE_CONDITION].map(|topic| finding::id(topic, "", name))
}

pub(super) fn ready_since(node: &Record) -> Option<Timestamp> {
    node.view::<Node>().status().conditions().find("Ready").last_transition_time()
}

fn cordoned_at(node: Node) -> Option<Timestamp> {
    node.spec().taints().iter().find(|taint| taint.key() == "node.kubernetes.io/unschedulable")?.time_added()
}

/// The nodes that have become unavailable since that time.
pub(super) fn lost_since<'a>(since: Timestamp, context: &Context<'a>) -> impl Iterator<Item = &'a Record> {
    let nodes = context.nodes.unavailable.iter().take(CANDIDATES_MAX).filter_map(|key| context.view.get(key));
    let lost_at = |node: &Record| if is_ready(node) { cordoned_at(node.view()) } else { ready_since(node) };
    nodes.filter(move |node| lost_at(node) >= Some(since)).map(AsRef::as_ref)
}

pub(super) fn problem_of(node: &Record) -> Key {
    finding::id_of(topic::NODE, &node.key)
}

fn is_host_of(node: &Record, master: &Master) -> bool {
    let is_loopback = master.host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback());
    let has_address = || node.view::<Node>().status().addresses().iter().any(|one| one.address() == master.host);
    node.key.name == master.name || (!is_loopback && has_address())
}

/// The problem of the node that shares a master's host, if that is down or drained.
pub(super) fn on_host_of(master: &Master, context: &Context) -> Option<Key> {
    let mut nodes = context.nodes.unavailable.iter().filter_map(|key| context.view.get(key));
    let node = nodes.find(|node| is_host_of(node, master))?;
    (!is_ready(node) || is_drained(node)).then(|| finding::id_of(topic::NODE, &node.key))
}

/// The problem of the disk of the node that shares a master's host.
pub(super) fn short_disk_of(master: &Master, context: &Context) -> Option<Key> {
    let node = context.view.list(registry::NODE, "", None).find(|node| is_host_of(node, master))?;
    Some(finding::id_of(topic::NODE_DISK, &node.key))
}

/// `kubectl uncordon` leaves the annotation.
fn is_drained(node: &Record) -> bool {
    Summary::of(node).is_cordoned && node.annotation(DRAINED).is_some()
}

/// The workloads that have a pod on the node.
fn tenants(node: &Record, view: &View) -> Vec<Affected> {
    let pods = view.pods_of_node(&node.key.name).filter(|pod| super::pods::is_active(pod));
    let workloads = BTreeSet::from_iter(pods.map(|pod| subjects::top(pod, view)));
    workloads.iter().map(|key| Affected { object: ObjectName::from(key), reason: "PodOnNode".into() }).collect()
}

fn down(record: &Record, context: &Context) -> Finding {
    let name = &record.key.name;
    let ready = record.view::<Node>().status().conditions().find("Ready");
    let finding = if Summary::of(record).ready == "False" {
        let is_joining = context.age_ms(record) < 2 * MINUTE_MS;
        Finding::about(topic::NODE, &record.key, "NodeNotReady", "is not ready")
            .cause(ready.message())
            .remedy("Run `balsa doctor` on the host.")
            .after_ms(if is_joining { MINUTE_MS } else { DOWN_HOLD_MS })
    } else {
        Finding::about(topic::NODE, &record.key, "NodeDown", "is down")
            .cause("its worker sends no heartbeats")
            .remedy(format!(
                "Check the host, and run `systemctl status balsa-worker` on it. If it is lost, run `balsa node retire \
                 {name} --lost`."
            ))
            .after_ms(DOWN_HOLD_MS)
    };
    Finding { affects: tenants(record, context.view), ..finding.severity(Severity::Critical) }
}

fn availability(record: &Record, context: &Context) -> Option<Finding> {
    let is_cordoned = Summary::of(record).is_cordoned;
    if !is_cordoned {
        return (!is_ready(record)).then(|| down(record, context));
    }
    let name = &record.key.name;
    let end = cordoned_at(record.view()).unwrap_or(context.now).plus_ms(MAINTENANCE_MAX_MS);
    let planned_until = (end > context.now).then_some(end);
    if !is_ready(record) && (planned_until.is_none() || !is_drained(record)) {
        return Some(down(record, context));
    }
    let finding = if is_drained(record) {
        Finding::about(topic::NODE, &record.key, "NodeDrained", "is drained")
            .cause("an operator has run `balsa node drain`")
            .remedy(format!("When the work on the host is done, run `balsa node resume {name}`."))
            .after_ms(0)
    } else {
        let finding = Finding::about(topic::NODE, &record.key, "NodeCordoned", "is cordoned, and pods wait for it");
        let remedy = format!("When the work on the host is done, run `kubectl uncordon {name}`.");
        Finding { standing: Standing::OnlyRoot, ..finding.cause("an operator has cordoned it").remedy(remedy) }
    };
    Some(Finding { planned_until, ..finding.severity(Severity::Notice) })
}

fn flapping(record: &Record, context: &Context) -> Option<Finding> {
    context.nodes.outages_ms.get(&record.key).filter(|times| times.len() > OUTAGES_MAX)?;
    let finding = Finding::about(FLAPPING, &record.key, "NodeFlapping", "keeps losing contact")
        .cause(format!("it has stopped being ready more than {OUTAGES_MAX} times within 10 min"))
        .remedy("Check its network and its load. On a slow link, give it the label `balsa.dev/node-timeout=60s`.");
    Some(finding.after_ms(0).explained_by(if_down(&record.key.name, context)))
}

/// The open problem of a node whose outages this leader cannot count yet, because the last is recent and the leader is new.
fn earlier_flapping(record: &Record, context: &Context) -> Option<Key> {
    let id = finding::id_of(FLAPPING, &record.key);
    let is_uncounted = context.facts.elapsed_ms < FLAPPING_WINDOW_MS
        && context.view.get(&id).is_some()
        && context.now.since_ms(ready_since(record)?) < FLAPPING_WINDOW_MS;
    is_uncounted.then_some(id)
}

/// A pressure condition stays true for minutes after the pressure has ended.
fn conditions(record: &Record, is_relieved: bool) -> Option<Finding> {
    let conditions = record.view::<Node>().status().conditions();
    let holds = |ty: &str| conditions.is_true(ty) && !(is_relieved && ty.ends_with("Pressure"));
    let (ty, reason, predicate, remedy) = CONDITIONS.into_iter().find(|(ty, ..)| holds(ty))?;
    let finding = Finding::about(topic::NODE_CONDITION, &record.key, reason, predicate);
    Some(finding.cause(conditions.find(ty).message()).remedy(remedy))
}

fn largest_claim(node: &str, context: &Context) -> Option<String> {
    let find = |report: &metering::Report| {
        let claim = report.claims.iter().filter(|claim| claim.shares_disk).max_by_key(|claim| claim.space.used)?;
        Some(format!(
            "; the largest volume is {}/{}, with {}",
            claim.namespace,
            claim.name,
            disks::size(claim.space.used)
        ))
    };
    context.reported(node, find).flatten()
}

fn disk(record: &Record, is_relieved: bool, context: &Context) -> Option<Finding> {
    let name = &record.key.name;
    let space = context.reported(name, |report| report.disk).flatten();
    let mut shortage = space.and_then(|space| disks::shortage(space, disks::NODE_PERCENT_MAX));
    if !is_relieved && !Summary::of(record).is_untroubled {
        let pressure = record.view::<Node>().status().conditions().find("DiskPressure");
        if pressure.status().as_str() == "True" {
            let cause = shortage.map_or_else(|| pressure.message().into(), |measured| measured.cause);
            shortage = Some(disks::Shortage { is_full: true, cause });
        }
    }
    let mut shortage = shortage?;
    shortage.cause += &largest_claim(name, context).unwrap_or_default();
    let finding =
        shortage.finding(|reason, predicate| Finding::about(topic::NODE_DISK, &record.key, reason, predicate));
    Some(
        finding
            .remedy("Free space, or move a volume with `balsa volume move`. `balsa top volumes -A` lists their sizes."),
    )
}

/// Both ends report a broken path. The end with more broken paths is the cause.
fn tunnel(record: &Record, context: &Context) -> Option<Finding> {
    let name = record.key.name.as_str();
    let read = |report: &metering::Report| (report.unreachable.clone(), report.tunnel_error.clone());
    let (mut peers, error) = context.reported(name, read)?;
    let about = |reason, predicate| Finding::about(topic::TUNNEL, &record.key, reason, predicate);
    if !error.is_empty() {
        return Some(about("TunnelDown", "has no tunnel").cause(error).remedy("Run `balsa doctor` on the host."));
    }
    let n_own = peers.len();
    peers.retain(|peer| find(peer, context).is_some_and(is_ready));
    if peers.is_empty() {
        return None;
    }
    let is_worse = |peer: &&String| {
        let count = |report: &metering::Report| match report.tunnel_error.as_str() {
            "" => report.unreachable.len(),
            _ => usize::MAX,
        };
        (context.reported(peer, count).unwrap_or(0), peer.as_str()) > (n_own, name)
    };
    let roots = Vec::from_iter(peers.iter().filter(is_worse).map(|peer| finding::id(topic::TUNNEL, "", peer)));
    let finding = about("NetworkPathDown", "cannot reach other nodes through the encrypted network")
        .cause(format!("it has no path to {}", peers.join(", ")))
        .remedy("Run `balsa network status`, and `balsa doctor` on both hosts.");
    Some(finding.explained_by(roots))
}

pub(super) fn examine(record: &Record, context: &Context, found: &mut Found) {
    let own = |topic| finding::id_of(topic, &record.key);
    found.add(flapping(record, context));
    found.unknown.extend(earlier_flapping(record, context));
    found.add(availability(record, context));
    if Summary::of(record).ready == "Unknown" {
        return found.unknown.extend([topic::NODE_CONDITION, topic::NODE_DISK, topic::TUNNEL].map(own));
    }
    let is_relieved = context.reported(&record.key.name, |report| report.is_relieved).unwrap_or(false);
    let is_untroubled = Summary::of(record).is_untroubled;
    let own_faults = [
        if is_untroubled { None } else { conditions(record, is_relieved) },
        disk(record, is_relieved, context),
        tunnel(record, context),
    ];
    let root = if_down(&record.key.name, context);
    found.add(own_faults.into_iter().flatten().map(|finding| finding.explained_by(root.clone())));
}
