//! The events of the generator. Each host has a master and a worker.

use crate::network::lab::{Family, Lab};
use nix::sys::signal::{Signal, kill};
use std::time::Duration;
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
    Boot,
}

const KINDS: [Kind; 12] = [
    Kind::StopWorker,
    Kind::FlushRules,
    Kind::Cut,
    Kind::FreezeMaster,
    Kind::Boot,
    Kind::FlushWithoutWorker,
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
        matches!(self.kind, Kind::Cut | Kind::LinkDown | Kind::Boot | Kind::FlushWithoutWorker)
    }

    fn signal_runtime(self, lab: &Lab, signal: Signal) {
        let data = member::files::DataDir(lab.cluster.dir.join(format!("nodes/worker-{}/data", self.host)));
        let containerd = runtime::process_id::ProcessId::read(&data.run_dir().unwrap().join("containerd.pid")).unwrap();
        kill(nix::unistd::Pid::from_raw(containerd.pid), signal).unwrap();
    }

    /// Returns when the event is over, and all members run again.
    pub(super) fn happen(self, lab: &Lab) {
        let (worker, master) = (format!("worker-{}", self.host), format!("master-{}", self.host));
        let dev = |words: &[&str]| drop(lab.cluster.dev(words));
        let shell = |script: &str| drop(lab.shell(&master, script));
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
            Kind::Boot => dev(&["crash", &worker]),
        }
        std::thread::sleep(self.length);
        match self.kind {
            Kind::FreezeRuntime => self.signal_runtime(lab, Signal::SIGCONT),
            Kind::Cut => dev(&["heal"]),
            Kind::LinkDown => {
                // The kernel has removed the route with the link, and a network manager would restore it.
                shell(&format!("ip link set eth0 up; ip route add default via {}", lab.outside_ip(Family::V4)));
            }
            _ => {}
        }
        dev(&["up"]);
    }
}
