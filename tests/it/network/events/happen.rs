//! The events of the generator. Each host has a master and a worker.

use super::visitors;
use crate::network::lab::{Family, Lab};
use crate::problems::operator;
use nix::sys::signal::{Signal, kill};
use objects::problem::Problem;
use std::time::{Duration, Instant};
use stdx::Rng;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    StopWorker,
    KillWorker,
    FreezeWorker,
    KillMaster,
    FreezeMaster,
    KillRuntime,
    FreezeRuntime,
    FlushRules,
    /// The firewall is reloaded while the worker is stopped.
    FlushWithoutWorker,
    Cut,
    LinkDown,
    /// As by a reload of the link's driver.
    RecreateLink,
    Boot,
    FillDisk,
    /// The worker stops while pods start that must run once.
    StopDuringStarts,
    /// The worker and containerd are killed while pods get their addresses.
    KillDuringStarts,
}

const KINDS: [Kind; 16] = [
    Kind::StopWorker,
    Kind::FlushRules,
    Kind::Cut,
    Kind::FillDisk,
    Kind::Boot,
    Kind::FlushWithoutWorker,
    Kind::StopDuringStarts,
    Kind::RecreateLink,
    Kind::KillDuringStarts,
    Kind::FreezeMaster,
    Kind::KillRuntime,
    Kind::LinkDown,
    Kind::KillMaster,
    Kind::FreezeWorker,
    Kind::KillWorker,
    Kind::FreezeRuntime,
];

#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    pub(super) kind: Kind,
    pub(super) host: u8,
    pub(super) length: Duration,
}

impl Event {
    /// The kinds take turns, so that a short run has many of them.
    pub(super) fn draw(number: u64, n_hosts: usize, length_max_s: u64, rng: &mut Rng) -> Event {
        let (host, length_s) = (1 + rng.below(n_hosts as u64) as u8, 1 + rng.below(length_max_s));
        Event { kind: KINDS[number as usize % KINDS.len()], host, length: Duration::from_secs(length_s) }
    }

    /// Whether no client can use the host meanwhile.
    pub(super) fn takes_the_host(self) -> bool {
        matches!(self.kind, Kind::Cut | Kind::LinkDown | Kind::RecreateLink | Kind::Boot | Kind::FlushWithoutWorker)
    }

    /// The worker itself restores its rules and restarts containerd.
    pub(super) fn needs_a_repair(self) -> bool {
        !matches!(self.kind, Kind::FlushRules | Kind::KillRuntime)
    }

    pub(super) fn is_named_by(self, problem: &Problem) -> bool {
        ["worker", "master"].iter().any(|role| {
            let member = format!("{role}-{}", self.host);
            operator::names(problem, &member) || problem.summary.contains(&member)
        })
    }

    fn signal_runtime(self, lab: &Lab, signal: Signal) {
        let data = member::files::DataDir(lab.cluster.dir.join(format!("nodes/worker-{}/data", self.host)));
        let containerd = runtime::process_id::ProcessId::read(&data.run_dir().unwrap().join("containerd.pid")).unwrap();
        kill(nix::unistd::Pid::from_raw(containerd.pid), signal).unwrap();
    }

    /// Returns when the event is over, and all members run again. `meanwhile` runs while it lasts.
    pub(super) fn happen<T>(self, lab: &Lab, meanwhile: impl FnOnce() -> T) -> T {
        let (worker, master) = (format!("worker-{}", self.host), format!("master-{}", self.host));
        let dev = |words: &[&str]| drop(lab.cluster.dev(words));
        let shell = |script: &str| drop(lab.shell(&master, script));
        let hardware_address =
            lab.shell(&master, "ip -brief link show eth0").split_whitespace().nth(2).unwrap().to_string();
        let runs = tempfile::tempdir().unwrap();
        match self.kind {
            Kind::StopWorker => dev(&["kill", &worker, "--signal", "TERM"]),
            Kind::KillWorker => dev(&["kill", &worker]),
            Kind::FreezeWorker => dev(&["pause", &worker]),
            Kind::KillMaster => dev(&["kill", &master]),
            Kind::FreezeMaster => dev(&["pause", &master]),
            Kind::KillRuntime => self.signal_runtime(lab, Signal::SIGKILL),
            Kind::FreezeRuntime => self.signal_runtime(lab, Signal::SIGSTOP),
            Kind::FlushRules => shell("nft flush ruleset"),
            Kind::FlushWithoutWorker => {
                dev(&["kill", &worker]);
                shell("nft flush ruleset");
            }
            Kind::Cut => dev(&["cut", &worker, &master]),
            Kind::LinkDown => shell("ip link set eth0 down"),
            Kind::RecreateLink => shell("ip link delete eth0"),
            Kind::Boot => dev(&["crash", &worker]),
            Kind::FillDisk => visitors::fill_disk(lab, self.host),
            Kind::StopDuringStarts => visitors::while_starting(lab, self.host, runs.path(), || {
                dev(&[
                    "kill",
                    &worker,
                    "--signal",
                    if self.length.as_secs().is_multiple_of(2) { "TERM" } else { "KILL" },
                ]);
            }),
            Kind::KillDuringStarts => visitors::while_starting(lab, self.host, runs.path(), || {
                dev(&["kill", &worker]);
                self.signal_runtime(lab, Signal::SIGKILL);
            }),
        }
        let end = Instant::now() + self.length;
        let seen = meanwhile();
        std::thread::sleep(end.saturating_duration_since(Instant::now()));
        // The kernel has removed the route with the link, and a network manager would restore it.
        let link_up = format!("ip link set eth0 up; ip route add default via {}", lab.outside_ip(Family::V4));
        match self.kind {
            Kind::FreezeRuntime => self.signal_runtime(lab, Signal::SIGCONT),
            Kind::Cut => dev(&["heal"]),
            Kind::LinkDown => shell(&link_up),
            Kind::RecreateLink => {
                let peer = format!("name eth0 address {hardware_address} netns {}", lab.cluster.namespace(&master));
                lab.shell("switch", &format!("ip link add {master} master br0 up type veth peer {peer}"));
                let address = lab.link_address(10 + self.host, Family::V4);
                shell(&format!("ip address add {address}/24 dev eth0; {link_up}"));
            }
            _ => {}
        }
        dev(&["up"]);
        match self.kind {
            Kind::FillDisk => visitors::free_disk(lab),
            Kind::StopDuringStarts => visitors::check_runs(lab, runs.path()),
            Kind::KillDuringStarts => visitors::delete_starters(lab),
            _ => {}
        }
        seen
    }
}
