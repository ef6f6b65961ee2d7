//! Whom faults are done to, and how: the members of a `balsa dev` cluster, or machines that an operator's
//! own commands kill, start and cut.

use super::commands::Commands;
use super::{accidents, bits};
use anyhow::{Context, Result, bail};
use chaos::scenario::{LEAKS, STAYS_UP};
use chaos::{Fault, Planned, Scenario};
use cli_support::text::quote;
use dev_cluster::Cluster;
use dev_cluster::blocks::Block;
use dev_cluster::disk::{self, Disk};
use member::exit::Cause;
use nix::sys::signal::Signal;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(super) enum Target {
    Dev(Cluster),
    /// The commands, and every member's address by its name.
    Machines(Commands, BTreeMap<String, String>),
}

/// A fault that stands, with what ending it needs.
pub(super) struct Harm {
    names: Vec<String>,
    fault: Fault,
    disks: Vec<Disk>,
    stalls: Option<(Arc<AtomicBool>, std::thread::JoinHandle<Result<()>>)>,
}

/// Why a fault did not come to stand, and whether all that was done of it could be undone.
pub(super) struct NotDone {
    pub(super) why: String,
    pub(super) undone: bool,
}

/// Does it for each, whatever comes of it for the others; what failed is told together.
fn each(names: &[String], one: impl Fn(&str) -> Result<()>) -> Result<()> {
    let failed: Vec<String> = names.iter().filter_map(|name| Some(format!("{:#}", one(name).err()?))).collect();
    if !failed.is_empty() {
        bail!("{}", failed.join("; "));
    }
    Ok(())
}

/// What is cut off is written down in one file.
static CUTTING: Mutex<()> = Mutex::new(());

/// Whether these last words tell of storage.
fn ended_of_storage(last_words: &str) -> bool {
    matches!(Cause::logged_in(last_words), Some(Cause::DiskFull | Cause::Storage))
}

/// Refuses faults of disks that no development cluster has.
pub(super) fn check_disks(scenario: &Scenario) -> Result<()> {
    let is_of_workers = |target: &chaos::Target| match target {
        chaos::Target::Word(word) => word.starts_with("worker"),
        some => some.to_string().ends_with("workers"),
    };
    let wrong = |rule: &chaos::Rule| rule.fault.needs_disk() && is_of_workers(&rule.target);
    match scenario.faults.iter().position(wrong) {
        Some(i) => {
            let name = scenario.faults[i].fault.name();
            bail!("faults[{i}]: {name} cannot target workers, because only masters have dedicated disks")
        }
        None => Ok(()),
    }
}

impl Target {
    /// Refuses, before anything starts, what cannot be done here.
    pub(super) fn check(&self, scenario: &Scenario, masters: &[String]) -> Result<()> {
        if !self.sees_for_itself() && scenario.names(STAYS_UP) {
            bail!(
                "invariants: {STAYS_UP} requires a development cluster, because member exits are not monitored on \
                 your own hosts; remove it from `invariants`"
            );
        }
        if self.sees_for_itself() {
            check_disks(scenario)?;
        }
        if scenario.names(LEAKS) && !self.has_containers() {
            bail!("invariants: {LEAKS} requires a development cluster with containerd; remove it from `invariants`");
        }
        if scenario.limits.memory_growth.is_some() && !matches!(self, Target::Dev(cluster) if cluster.has_hosts()) {
            bail!("limits.memoryGrowth: requires a development cluster that was created as root; remove the limit");
        }
        let mut probes = scenario.application.iter().flat_map(|application| &application.probes);
        if !self.has_containers()
            && let Some(i) = probes.position(|probe| probe.from.is_some())
        {
            bail!("application.probes[{i}].from: requires a development cluster with containerd; remove `from`");
        }
        if let Target::Dev(cluster) = self {
            if scenario.cluster.shared_hosts && cluster.on_hosts_of(masters).len() == masters.len() {
                bail!(
                    "cluster.sharedHosts: no host has both roles; create the cluster with `balsa dev up --shared-hosts`"
                );
            }
            if scenario.cluster.encrypted && !cluster.is_encrypted() {
                bail!("cluster.encrypted: the network is not encrypted; run `balsa network encryption on`");
            }
        }
        for (i, rule) in scenario.faults.iter().enumerate() {
            let (fault, name) = (rule.fault, rule.fault.name());
            match self {
                Target::Machines(..) if fault.is_accident() || fault.is_of_tunnels() => {
                    bail!("faults[{i}]: {name} requires a development cluster; remove it, or omit --commands")
                }
                Target::Machines(commands, _) => {
                    for (field, command) in commands.of(fault).into_iter().flatten() {
                        if command.is_none() {
                            bail!("faults[{i}]: {name} requires a {field:?} command in the --commands file");
                        }
                    }
                }
                Target::Dev(cluster) => {
                    if fault == Fault::Cut && !cluster.has_hosts() {
                        bail!(
                            "faults[{i}]: cannot partition this cluster, because its members share the loopback \
                             interface; create the cluster with `balsa dev up` as root to give each member its own \
                             network namespace"
                        );
                    }
                    if matches!(fault, Fault::ChangedAddress | Fault::Crash) && !cluster.has_hosts() {
                        bail!("faults[{i}]: {name} requires network namespaces; create the cluster as root");
                    }
                    if fault.is_of_tunnels() && !cluster.is_encrypted() {
                        bail!(
                            "faults[{i}]: {name} requires workers with an encrypted network; run `balsa network encryption on`"
                        );
                    }
                    let without = masters.iter().find(|name| !disk::has(cluster, name));
                    if let (true, Some(without)) = (fault.needs_disk(), without) {
                        bail!(
                            "faults[{i}]: {name} requires a dedicated disk for each master, but {without} has none; \
                             as root, create the cluster with `balsa dev up --master-disk 512`"
                        );
                    }
                }
            }
        }
        Ok(())
    }

    /// The members that a fault of these members hits.
    pub(super) fn hit(&self, fault: Fault, names: &[String]) -> Vec<String> {
        match self {
            Target::Dev(cluster) if fault.is_of_hosts() => cluster.on_hosts_of(names),
            // The commands for other faults may act on a member's ports alone.
            Target::Machines(_, addresses) if fault == Fault::Crash => {
                let hosts: Vec<&str> = names.iter().filter_map(|name| addresses.get(name)).map(|at| host(at)).collect();
                addresses.iter().filter(|(_, at)| hosts.contains(&host(at))).map(|(name, _)| name.clone()).collect()
            }
            _ => names.to_vec(),
        }
    }

    /// Starts members that have ended after their harm was healed, as a service manager would: on machines of
    /// their own the system does so. Tells who ended by itself, with its last words: not those whose storage was
    /// harmed (`may_end`) and who say that they ended of it.
    pub(super) fn start_ended(
        &self,
        names: &[String],
        may_end: impl Fn(&str) -> bool,
        by_itself: impl Fn(&str, &str),
    ) -> Result<()> {
        let Target::Dev(cluster) = self else { return Ok(()) };
        cluster.reap();
        for name in names.iter().filter(|name| !cluster.runs(name)) {
            let last_words = cluster.log_tail(name);
            if may_end(name) && ended_of_storage(&last_words) {
                eprintln!("{name} exited with a storage error; restarting it");
            } else {
                eprintln!("{name} exited unexpectedly; restarting it");
                by_itself(name, &last_words);
            }
            cluster.start(name)?;
        }
        Ok(())
    }

    /// Whether it knows by itself that a member was taken away: it did that, and to a process of its own.
    pub(super) fn sees_for_itself(&self) -> bool {
        matches!(self, Target::Dev(_))
    }

    /// Whether the pods are containers on this host.
    pub(super) fn has_containers(&self) -> bool {
        matches!(self, Target::Dev(cluster) if cluster.has_containers())
    }

    /// Of these, who has ended; `None` where that cannot be known.
    pub(super) fn ended(&self, names: &[String]) -> Option<Vec<String>> {
        let Target::Dev(cluster) = self else { return None };
        cluster.reap();
        Some(names.iter().filter(|name| !cluster.runs(name)).cloned().collect())
    }

    /// The commands with which a fault of these is ended by hand.
    pub(super) fn remedies(&self, fault: Fault, names: &[String]) -> Vec<String> {
        match self {
            Target::Dev(cluster) => {
                let of = |name: &String| by_hand(fault, name, &cluster.dir, &cluster.data(name).0);
                names.iter().flat_map(of).collect()
            }
            Target::Machines(commands, addresses) => {
                let address = |name: &String| addresses.get(name).map_or("", String::as_str);
                commanded(fault, names, addresses)
                    .iter()
                    .filter_map(|name| commands.ends(fault, name, address(name)))
                    .collect()
            }
        }
    }

    /// Does what a fault says. When it fails, what was done is undone.
    pub(super) fn harm(&self, fault: &Planned, names: &[String]) -> Result<Harm, NotDone> {
        let mut harm = Harm { names: names.to_vec(), fault: fault.fault, disks: Vec::new(), stalls: None };
        if let Err(error) = self.begin(fault, &mut harm) {
            return Err(match self.end(harm, |_, _| {}) {
                Ok(()) => NotDone { why: format!("{error:#}"), undone: true },
                Err(and) => {
                    NotDone { why: format!("{error:#}; reverting the fault also failed: {and:#}"), undone: false }
                }
            });
        }
        Ok(harm)
    }

    fn begin(&self, fault: &Planned, harm: &mut Harm) -> Result<()> {
        let names = harm.names.clone();
        let cluster = match self {
            Target::Dev(cluster) => cluster,
            Target::Machines(commands, addresses) => {
                let names = commanded(fault.fault, &names, addresses);
                return names.iter().try_for_each(|name| commands.harm(fault, name, address_of(addresses, name)?));
            }
        };
        let signal = |signal: Signal| cluster.signal_all(&names, signal);
        if fault.fault.needs_disk() {
            for name in &names {
                harm.disks.push(Disk::of(cluster, name)?);
            }
        }
        match fault.fault {
            Fault::MissingDisk | Fault::RevertedSnapshot | Fault::Clone | Fault::ChangedAddress => {
                // Their descriptors would keep the file systems busy.
                harm.disks.clear();
                names.iter().try_for_each(|name| accidents::begin(cluster, fault.fault, name))?;
            }
            // Nobody is harmed: the leader does it.
            Fault::Transfer => {}
            Fault::KillPod | Fault::Drain => {}
            Fault::BlockedPaths => each(&names, |name| cluster.block(name, Some(Block::DirectPaths)))?,
            Fault::BlockedRelay => each(&names, |name| cluster.block(name, Some(Block::Relays)))?,
            Fault::Crash => drop(cluster.crash(&names)?),
            Fault::Kill => signal(Signal::SIGKILL)?,
            Fault::Stop => signal(Signal::SIGTERM)?,
            Fault::Pause => signal(Signal::SIGSTOP)?,
            Fault::Cut => {
                let _cutting = CUTTING.lock();
                cluster.cut(&names)?;
            }
            Fault::FullDisk => harm.disks.iter().try_for_each(Disk::fill)?,
            Fault::PowerCut => {
                harm.disks.iter().try_for_each(Disk::cut_power)?;
                names.iter().try_for_each(|name| kill_if_it_runs(cluster, name))?;
            }
            Fault::FailingDisk => harm.disks.iter().try_for_each(Disk::cut_power)?,
            Fault::SlowDisk => {
                let stall = Duration::from_millis(fault.stall_ms.unwrap_or(0));
                harm.stalls = Some(stall_again_and_again(std::mem::take(&mut harm.disks), stall));
            }
            Fault::ClockSkew => {
                signal(Signal::SIGKILL)?;
                let seconds = fault.seconds.unwrap_or(0).to_string();
                for name in &names {
                    cluster.start_with(name, &[(cli_support::CLOCK_SKEW, &seconds)])?;
                }
            }
            Fault::BitFlip => {
                signal(Signal::SIGKILL)?;
                for name in &names {
                    bits::flip(&cluster.own_data(name)?, fault.bits.unwrap_or(0), fault.draw)?;
                    cluster.start(name)?;
                }
            }
        }
        if fault.fault != Fault::Cut {
            cluster.reap();
        }
        Ok(())
    }

    /// Heals what a fault has done, and starts whoever ended of it: each member, whatever comes of the others. Tells
    /// who ended by itself under a fault that ends nobody, or of damage without naming the remedy, with its last words.
    pub(super) fn end(&self, harm: Harm, by_itself: impl Fn(&str, &str)) -> Result<()> {
        let Harm { names, fault, disks, stalls } = harm;
        let cluster = match self {
            Target::Dev(cluster) => cluster,
            Target::Machines(commands, addresses) => {
                let names = commanded(fault, &names, addresses);
                return each(&names, |name| commands.end(fault, name, address_of(addresses, name)?));
            }
        };
        if matches!(fault, Fault::Pause | Fault::Cut | Fault::SlowDisk | Fault::ClockSkew) || fault.is_of_tunnels() {
            cluster.reap();
            names.iter().filter(|name| !cluster.runs(name)).for_each(|name| by_itself(name, &cluster.log_tail(name)));
        }
        if fault == Fault::BitFlip {
            cluster.reap();
            let ended = names.iter().filter(|name| !cluster.runs(name)).map(|name| (name, cluster.log_tail(name)));
            let mute = ended.filter(|(_, last_words)| !bits::names_remedy(last_words));
            mute.for_each(|(name, last_words)| {
                by_itself(name, &format!("storage is corrupt, but no repair procedure was logged: {last_words}"))
            });
        }
        let let_go = match fault {
            Fault::Cut => {
                let _cutting = CUTTING.lock();
                cluster.heal(&names).map(drop)
            }
            Fault::BlockedPaths | Fault::BlockedRelay => each(&names, |name| cluster.block(name, None)),
            Fault::SlowDisk => match stalls {
                Some((stop, thread)) => {
                    stop.store(true, Ordering::Relaxed);
                    // A thread that panics ends the process.
                    thread.join().unwrap_or(Ok(()))
                }
                None => Ok(()),
            },
            Fault::FullDisk => disks.iter().map(Disk::free).fold(Ok(()), Result::and),
            // Their descriptors keep the file systems busy.
            Fault::PowerCut | Fault::FailingDisk => {
                drop(disks);
                Ok(())
            }
            Fault::Kill | Fault::Stop | Fault::Pause | Fault::ClockSkew | Fault::BitFlip | Fault::Transfer => Ok(()),
            Fault::KillPod | Fault::Drain | Fault::Crash => Ok(()),
            Fault::MissingDisk | Fault::RevertedSnapshot | Fault::Clone | Fault::ChangedAddress => Ok(()),
        };
        let healed = each(&names, |name| heal(cluster, fault, name).with_context(|| format!("restoring {name}")));
        match (let_go, healed) {
            (Err(error), Err(and)) => Err(error.context(format!("recovery also failed ({and:#}) after this error"))),
            (let_go, healed) => let_go.and(healed),
        }
    }
}

/// The commands that heal one member of a development cluster in `dir`, in their order; its data is in `data`.
fn by_hand(fault: Fault, name: &str, dir: &Path, data: &Path) -> Vec<String> {
    let (dir, data) = (quote(&dir.to_string_lossy()), quote(&data.to_string_lossy()));
    let dev = |verb: &str| format!("balsa dev {verb} {name} --dir {dir}");
    // It may have ended already.
    let kill = format!("{} || true", dev("kill"));
    let first = match fault {
        Fault::Kill | Fault::Stop | Fault::Pause | Fault::Transfer | Fault::KillPod | Fault::Drain => vec![],
        Fault::Crash => vec![],
        Fault::Cut | Fault::BlockedPaths | Fault::BlockedRelay => vec![dev("heal")],
        // Between two stalls it is not frozen.
        Fault::SlowDisk => vec![format!("fsfreeze --unfreeze {data} || true")],
        Fault::FullDisk => vec![format!("rm -f {data}/{}", disk::FILLER)],
        Fault::PowerCut | Fault::FailingDisk => vec![kill, format!("umount {data}")],
        Fault::ClockSkew => vec![kill],
        Fault::MissingDisk | Fault::ChangedAddress => vec![kill, dev("heal")],
        Fault::Clone => vec![dev("heal")],
        Fault::BitFlip | Fault::RevertedSnapshot => vec![kill, format!("find {data} -xdev -mindepth 1 -delete")],
    };
    first.into_iter().chain([dev("start")]).collect()
}

/// Heals one member of a development cluster, and starts it if it has ended.
fn heal(cluster: &Cluster, fault: Fault, name: &str) -> Result<()> {
    match fault {
        Fault::Kill | Fault::Stop | Fault::Cut | Fault::SlowDisk | Fault::FullDisk | Fault::Transfer => {}
        Fault::KillPod | Fault::Drain | Fault::BlockedPaths | Fault::BlockedRelay | Fault::Crash => {}
        Fault::MissingDisk | Fault::RevertedSnapshot | Fault::Clone | Fault::ChangedAddress => {
            accidents::revert(cluster, fault, name)?
        }
        // It may have ended itself.
        Fault::Pause if !cluster.runs(name) => {}
        Fault::Pause => drop(cluster.signal(name, Signal::SIGCONT)?),
        Fault::PowerCut | Fault::FailingDisk => {
            kill_if_it_runs(cluster, name)?;
            cluster.reap();
            disk::remount(cluster, name)?;
        }
        Fault::ClockSkew => kill_if_it_runs(cluster, name)?,
        Fault::BitFlip => {
            // Nobody may have read the damage yet; an operator who knows of it does the same.
            kill_if_it_runs(cluster, name)?;
            cluster.reap();
            bits::empty(&cluster.own_data(name)?)?;
        }
    }
    cluster.reap();
    cluster.start(name).map(drop)
}

/// A member whose disk fails ends by itself, perhaps just before it is killed.
pub(super) fn kill_if_it_runs(cluster: &Cluster, name: &str) -> Result<()> {
    match cluster.runs(name).then(|| cluster.signal(name, Signal::SIGKILL)) {
        Some(Err(error)) if cluster.runs(name) => Err(error),
        Some(Ok(_) | Err(_)) | None => Ok(()),
    }
}

/// A master's address has a port, and a worker's has none.
fn host(address: &str) -> &str {
    if address.parse::<std::net::IpAddr>().is_ok() { address } else { member::config::host_of(address) }
}

/// The members for which an operator's command runs. A host with both roles crashes and boots once.
fn commanded(fault: Fault, names: &[String], addresses: &BTreeMap<String, String>) -> Vec<String> {
    let mut hosts = std::collections::BTreeSet::new();
    let mut is_first = |name: &String| addresses.get(name).is_none_or(|address| hosts.insert(host(address)));
    names.iter().filter(|name| fault != Fault::Crash || is_first(name)).cloned().collect()
}

fn address_of<'a>(addresses: &'a BTreeMap<String, String>, name: &str) -> Result<&'a str> {
    addresses.get(name).map(String::as_str).with_context(|| format!("the cluster reports no address for {name}"))
}

/// A disk between two stalls: long enough for what waited to be written.
const BREATH: Duration = Duration::from_millis(5);

/// Freezes the disks for `stall`, lets them go for a breath, and again, until told to stop.
fn stall_again_and_again(disks: Vec<Disk>, stall: Duration) -> (Arc<AtomicBool>, std::thread::JoinHandle<Result<()>>) {
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = stop.clone();
    let thread = std::thread::spawn(move || {
        while !stopped.load(Ordering::Relaxed) {
            freeze(&disks)?;
            std::thread::sleep(stall);
            thaw(&disks)?;
            std::thread::sleep(BREATH);
        }
        Ok(())
    });
    (stop, thread)
}

/// Freezes them all, or none.
fn freeze(disks: &[Disk]) -> Result<()> {
    for (i, disk) in disks.iter().enumerate() {
        if let Err(error) = disk.freeze() {
            return match thaw(&disks[..i]) {
                Ok(()) => Err(error),
                Err(and) => Err(error.context(format!("other disks remain frozen ({and:#}) after this error"))),
            };
        }
    }
    Ok(())
}

/// Thaws each, whatever comes of the others; tells the first that failed.
fn thaw(disks: &[Disk]) -> Result<()> {
    disks.iter().map(Disk::thaw).fold(Ok(()), Result::and)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fault_can_be_healed_by_hand() {
        let of =
            |fault| by_hand(fault, "master-1", Path::new("/a b"), Path::new("/a b/nodes/master-1/data")).join("\n");
        let start = "balsa dev start master-1 --dir '/a b'";
        for fault in Fault::ALL {
            assert!(of(fault).ends_with(start), "{}", of(fault));
        }
        assert_eq!(of(Fault::Kill), start);
        assert_eq!(
            of(Fault::PowerCut),
            format!("balsa dev kill master-1 --dir '/a b' || true\numount '/a b/nodes/master-1/data'\n{start}")
        );
        assert_eq!(of(Fault::FullDisk), format!("rm -f '/a b/nodes/master-1/data'/filler\n{start}"));
    }

    #[test]
    fn whoever_ends_of_storage_is_known_by_the_last_words() {
        let ended = ["x cause=disk-full\nerror: x", "x cause=storage", "x cause=diverged", "panicked", "killed"];
        assert_eq!(ended.map(ended_of_storage), [true, true, false, false, false]);
    }

    #[test]
    fn a_crash_takes_both_members_of_a_host_with_one_command() {
        let members = [("m1", "10.0.0.1:6443"), ("m2", "[fd00::2]:6443"), ("w1", "10.0.0.1"), ("w2", "fd00::2")];
        let addresses = BTreeMap::from(members.map(|(name, address)| (name.to_string(), address.to_string())));
        let target = Target::Machines(Commands::default(), addresses.clone());
        assert_eq!(target.hit(Fault::Kill, &["w1".into()]), ["w1"]);
        for [master, worker] in [["m1", "w1"], ["m2", "w2"]] {
            let hit = target.hit(Fault::Crash, &[worker.into()]);
            assert_eq!(hit, [master, worker]);
            assert_eq!(commanded(Fault::Crash, &hit, &addresses), [master]);
        }
    }
}
