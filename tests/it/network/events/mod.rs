//! A generator of ordinary events on a real cluster. The simulator has its counterpart, `sim --events`.
//!
//! `BALSA_EVENTS` sets the number of events of a soak run. `BALSA_EVENT_SECONDS` gives every event that length.

mod happen;
mod visitors;
mod zoo;

use super::lab::{Family, Lab, is_ready, items};
use super::probe::{Client, get};
use crate::cluster::{Cluster, wanted};
use crate::problems::operator::{self, Operator, REPORT_MAX};
use chaos_run::census;
use happen::{Event, Kind};
use objects::problem::Problem;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use stdx::Rng;
use testkit::eventually;

const PACE: Duration = Duration::from_millis(100);
/// Enough for one repetition of a SYN.
const REQUEST_MAX: Duration = Duration::from_millis(2_500);
const TOLERATED: Duration = Duration::from_secs(300);
/// The masters can act on an event for a few seconds after its end.
const AFTERMATH: Duration = Duration::from_secs(3);

/// The longest time for which a client of a healthy host may get no response.
fn outage_max(event: Event) -> Duration {
    match event.kind {
        Kind::FlushRules => Duration::from_secs(1),
        // If both replicas were on that host, they are replaced.
        _ if event.takes_the_host() => Duration::from_secs(12),
        _ => Duration::ZERO,
    }
}

fn request(to: SocketAddr, limit: Duration) -> bool {
    let stream = TcpStream::connect_timeout(&to, limit);
    stream.and_then(|stream| stream.set_read_timeout(Some(limit)).and_then(|()| get(stream, "zoo.test"))).is_ok()
}

struct Run<'a> {
    lab: &'a Lab,
    shared: &'a Path,
    /// See `zoo::create`.
    ports: [u16; 2],
    is_over: AtomicBool,
    operator: Operator,
}

impl Run<'_> {
    fn at(&self, host: u8, port: u16) -> SocketAddr {
        (self.lab.link_address(10 + host, Family::V4), port).into()
    }

    fn repeat(&self, mut check: impl FnMut() -> Option<String>) -> Option<String> {
        while !self.is_over.load(Ordering::Relaxed) {
            if let Some(wrong) = check() {
                return Some(wrong);
            }
            std::thread::sleep(PACE);
        }
        None
    }

    fn watch_requests(&self, app: &str, to: SocketAddr, limit: Duration) -> Option<String> {
        let mut failing_since = None;
        self.repeat(|| {
            let asked = Instant::now();
            failing_since = (!request(to, REQUEST_MAX)).then(|| failing_since.unwrap_or(asked));
            failing_since
                .filter(|since| asked - *since >= limit)
                .map(|since| format!("{app} has not responded for {:?}", since.elapsed()))
        })
    }

    /// Connects to the isolated pod from each other pod's network.
    fn watch_policy(&self, vault: SocketAddr) -> Option<String> {
        self.repeat(|| {
            let pids = [zoo::SITE, zoo::STORE, "bare"].into_iter().flat_map(|app| zoo::processes(self.lab, app));
            // The open file keeps the namespace of a pod that ends meanwhile.
            let mut networks = pids.filter_map(|pid| std::fs::File::open(format!("/proc/{pid}/ns/net")).ok());
            let connects = |network: std::fs::File| {
                let path = format!("/proc/{}/fd/{}", std::process::id(), std::os::fd::AsRawFd::as_raw_fd(&network));
                let stream =
                    Client::new("pod", Some(path.into())).enter(|| TcpStream::connect_timeout(&vault, PACE / 4));
                // After a boot, another pod can have the address.
                stream.and_then(|stream| get(stream, "zoo.test")).is_ok_and(|reply| reply["pod"] == zoo::VAULT)
            };
            networks.any(connects).then(|| "a denied connection has succeeded".into())
        })
    }

    fn watch_writers(&self) -> Option<String> {
        self.repeat(|| {
            zoo::STATEFUL
                .into_iter()
                .find(|app| zoo::processes(self.lab, app).len() > 1)
                .map(|app| format!("{app} runs twice"))
        })
    }

    /// Waits for a message about an event that has just taken effect. One host cannot report its own absence.
    fn watch_messages(&self, event: Event) -> Option<String> {
        let is_due = event.length > REPORT_MAX && event.needs_a_repair() && self.lab.workers.len() > 1;
        (is_due && !self.operator.is_told_within(REPORT_MAX, |problem| event.is_named_by(problem)))
            .then(|| "no message has named the host within 30 s".into())
    }

    /// The messages since the first `n_earlier` that blame something else, and the problems that do not end.
    fn false_alarms(&self, event: Event, n_earlier: usize) -> Vec<String> {
        let unresolved = self.operator.unresolved(|_| true).into_iter().map(|one| format!("it has not ended: {one}"));
        let sent = self.operator.sent().split_off(n_earlier);
        let is_lost_pod = |problem: &Problem| zoo::MORTAL.contains(&problem.object.name.as_str());
        let others = sent.iter().filter(|problem| !event.is_named_by(problem) && !is_lost_pod(problem));
        unresolved.chain(others.map(|one| format!("it does not name the cause: {}", operator::describe(one)))).collect()
    }

    fn wait_until_complete(&self, is_wanted: impl Fn(&str) -> bool) {
        eventually("the applications", || {
            let pods = self.lab.cluster.json(&["get", "pods"]);
            for (app, replicas) in zoo::all().filter(|(app, _)| is_wanted(app)) {
                let own =
                    Vec::from_iter(items(&pods["items"]).iter().filter(|pod| pod["metadata"]["labels"]["app"] == app));
                let counts =
                    [own.len(), own.iter().filter(|pod| is_ready(pod)).count(), zoo::processes(self.lab, app).len()];
                if counts != [replicas; 3] {
                    return Err(format!("{app}: pods, ready pods and processes are {counts:?}"));
                }
            }
            let mut ways = self.lab.workers.iter().flat_map(|host| self.ports.iter().map(|port| self.at(*host, *port)));
            ways.find(|to| !request(*to, REQUEST_MAX)).map_or(Ok(()), |to| Err(format!("{to} does not respond")))
        });
    }

    /// Returns what the applications saw go wrong.
    fn suffer(&self, event: Event) -> Vec<String> {
        let (lab, pods) = (self.lab, self.lab.cluster.json(&["get", "pods"]));
        let is_hit = |app: &str| zoo::host_of(&pods, app) == Some(event.host);
        let may_end =
            |app: &str| is_hit(app) && (event.kind == Kind::Boot || (event.length >= TOLERATED && app != zoo::STORE));
        let spared = zoo::STATEFUL.into_iter().filter(|app| !may_end(app));
        let before: BTreeMap<&str, BTreeSet<i32>> = spared.map(|app| (app, zoo::processes(lab, app))).collect();
        let entry = lab.workers.iter().copied().find(|host| (*host != event.host) == event.takes_the_host());
        let vault = (lab.pod_ips("vault-0")[0], 8080).into();
        self.is_over.store(false, Ordering::Relaxed);
        let mut wrong = std::thread::scope(|scope| {
            let mut watchers = vec![scope.spawn(|| self.watch_writers()), scope.spawn(|| self.watch_policy(vault))];
            for (app, port) in [zoo::SITE, zoo::STORE].into_iter().zip(self.ports) {
                let is_reachable = app == zoo::SITE || !(is_hit(app) && event.takes_the_host());
                let watch =
                    |host| scope.spawn(move || self.watch_requests(app, self.at(host, port), outage_max(event)));
                if is_reachable {
                    watchers.extend(entry.map(watch));
                }
            }
            let happened = scope.spawn(|| event.happen(lab, || self.watch_messages(event))).join();
            std::thread::sleep(AFTERMATH);
            self.is_over.store(true, Ordering::Relaxed);
            let silence = happened.unwrap();
            Vec::from_iter(watchers.into_iter().filter_map(|watcher| watcher.join().unwrap()).chain(silence))
        });
        self.wait_until_complete(|app| !zoo::MORTAL.contains(&app));
        wrong.extend(
            before
                .iter()
                .filter(|(app, pids)| zoo::processes(lab, app) != **pids)
                .map(|(app, _)| format!("{app} was stopped")),
        );
        for app in zoo::MORTAL.into_iter().filter(|app| before.get(app) != Some(&zoo::processes(lab, app))) {
            zoo::revive(lab, app, self.shared);
        }
        self.wait_until_complete(|_| true);
        wrong
    }
}

fn take_census(lab: &Lab) -> census::Hosts {
    let lists = census::RESOURCES.map(|resource| items(&lab.cluster.json(&["get", resource, "-A"])["items"]).to_vec());
    census::count(&dev_cluster::Cluster::open(&lab.cluster.dir).unwrap(), &lists).unwrap()
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect(name))
}

fn run(test: &str, n_hosts: u8, seed: u64, numbers: std::ops::Range<u64>, length_max_s: u64) {
    if !wanted(test) {
        return;
    }
    let start = |flags: &[&str]| Cluster::up_with(&[flags, &["--shared-hosts", "--worker-disk", "1536"]].concat());
    let Some(lab) = nix::unistd::geteuid().is_root().then(|| Lab::up_by("ipv4", n_hosts, n_hosts, start)).flatten()
    else {
        return testkit::skip(test, "needs root and the containerd runtime");
    };
    let (shared, mut rng) = (tempfile::tempdir().unwrap(), Rng::new(seed));
    let before = take_census(&lab);
    let run = Run {
        lab: &lab,
        shared: shared.path(),
        ports: zoo::create(&lab, shared.path()),
        is_over: AtomicBool::new(false),
        operator: Operator::of(&lab.cluster),
    };
    run.wait_until_complete(|_| true);
    let mut failures = Vec::from_iter(run.operator.sent().iter().map(operator::describe));
    for number in numbers {
        let mut event = Event::draw(number, lab.workers.len(), length_max_s, &mut rng);
        event.length = setting("BALSA_EVENT_SECONDS").map_or(event.length, Duration::from_secs);
        println!("seed {seed}: {event:?}");
        let n_earlier = run.operator.sent().len();
        let wrong = [run.suffer(event), run.false_alarms(event, n_earlier)].concat();
        failures.extend(wrong.iter().map(|what| format!("{event:?}: {what}")).inspect(|failure| println!("{failure}")));
    }
    assert!(failures.is_empty(), "seed {seed}:\n{}\n\n{}", failures.join("\n"), lab.warnings());
    zoo::delete(&lab);
    eventually("nothing to be left of the pods", || {
        let left = census::excess(&before, &take_census(&lab));
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
}

#[test]
fn a_sample_costs_nothing_exclusive() {
    run("network::events::a_sample_costs_nothing_exclusive", 3, 1, 0..6, 12);
}

fn run_fresh(test: &str, n_hosts: u8) {
    let seed = testkit::seed();
    let first = seed % 1_000;
    run(test, n_hosts, seed, first..first + setting("BALSA_EVENTS").unwrap_or(24), 45);
}

#[test]
fn fresh_seeds_on_one_host_exclusive() {
    run_fresh("network::events::fresh_seeds_on_one_host_exclusive", 1);
}

#[test]
fn fresh_seeds_on_three_hosts_exclusive() {
    run_fresh("network::events::fresh_seeds_on_three_hosts_exclusive", 3);
}
