//! Interrupts the steps of moves on real workers, while a pod writes to both volumes.
//!
//! `BALSA_SEED` selects a sample. `BALSA_INTERRUPTIONS` is its size, or a text that the names of the cases must contain.

use super::Lab;
use super::moves::{node_of, start_set, status, store};
use crate::cluster::{Cluster, mark, processes};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use testkit::{assert_empty, eventually};
use volume_moves::Stage;
use volume_moves::steps::{Operation, Step};

const N_DEFAULT: usize = 6;
const WORKERS: [&str; 2] = ["worker-1", "worker-2"];
const CLAIMS: [&str; 2] = ["local", "sized"];
/// Appends a counter to both volumes, and reports it once it is synced. It repeats a counter that it could not write.
const WRITER: &str = r#"trap exit TERM; tag=$(cat /proc/sys/kernel/random/uuid); touch /local/log /sized/log; i=0
    while :; do
        next=$((i + 1))
        echo $next $tag >> /local/log && echo $next $tag >> /sized/log && sync /local/log /sized/log && i=$next && echo $i $tag >> /local/synced
        sleep 0.1
    done"#;

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Source,
    Target,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Interruption {
    Kill(End),
    Terminate(End),
    Crash(End),
    FillDisk(End),
    KillLeader,
    Cancel,
    DeletePodByForce,
    IoError,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    at: End,
    step: Step,
    interruption: Interruption,
}

fn cases() -> Vec<Case> {
    use Interruption::*;
    let mut interruptions = vec![KillLeader, Cancel, DeletePodByForce, IoError];
    interruptions.extend(
        [End::Source, End::Target].into_iter().flat_map(|end| [Kill(end), Terminate(end), Crash(end), FillDisk(end)]),
    );
    let mut cases = Vec::new();
    for (at, operation) in [(End::Source, Operation::Send), (End::Target, Operation::Receive)] {
        for &step in operation.steps().iter().chain(&[Step::Rename]) {
            cases.extend(interruptions.iter().map(|&interruption| Case { at, step, interruption }));
        }
    }
    cases
}

/// The complete lines of a writer: a counter, and the UUID of its container.
fn lines(text: &str) -> impl Iterator<Item = String> {
    text.lines().filter(|line| line.split_once(' ').is_some_and(|(_, tag)| tag.len() == 36)).map(String::from)
}

fn run(program: &str, arguments: &[&str], path: &Path) -> bool {
    Command::new(program).args(arguments).arg(path).stderr(std::process::Stdio::null()).status().unwrap().success()
}

/// A file system for the volumes of one worker, which the test can fill. Volumes leave 2 GiB of it free.
struct Disk(PathBuf);

impl Disk {
    fn mount(image: &Path, at: PathBuf) -> Disk {
        std::fs::create_dir_all(&at).unwrap();
        assert!(run("truncate", &["-s", "3G"], image) && run("mkfs.ext4", &["-q", "-m0", "-E", "nodiscard"], image));
        assert!(run("mount", &["-o", "loop", image.to_str().unwrap()], &at));
        Disk(at)
    }

    fn fill(&self) {
        assert!(!run("fallocate", &["-l", "4G"], &self.0.join("_filler")));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        run("umount", &["--lazy"], &self.0);
    }
}

struct Bench<'a> {
    cluster: &'a Cluster,
    faults: [PathBuf; 2],
    disks: [Disk; 2],
    /// The lines that the writer has reported as synced.
    synced: Mutex<BTreeSet<String>>,
}

impl Bench<'_> {
    fn handle(&self, claim: &str) -> String {
        self.cluster.object("pvc", claim)["spec"]["volumeName"].as_str().unwrap().into()
    }

    /// Fails if containers run on both workers at once. Returns the disks on which it has seen one.
    fn watch(&self, handle: &str, is_over: &AtomicBool) -> BTreeSet<u64> {
        // Each worker has its own disk.
        let disk = |pid: &String| Some(std::fs::metadata(format!("/proc/{pid}/root/local")).ok()?.dev());
        let mut seen = BTreeSet::new();
        while !is_over.load(Ordering::Relaxed) {
            let workers = BTreeSet::from_iter(processes(&[&format!("writer-{}", mark())]).iter().filter_map(disk));
            assert!(workers.len() < 2, "there are two writers");
            seen.extend(workers);
            for disk in &self.disks {
                let text = std::fs::read_to_string(disk.0.join(handle).join("synced")).unwrap_or_default();
                self.synced.lock().unwrap().extend(lines(&text));
            }
            // The interval between two samples.
            std::thread::sleep(Duration::from_millis(100));
        }
        seen
    }

    /// Waits until the pod writes again, and checks that no synced line is missing.
    fn check_writer(&self, node: &str) {
        let read = |claim: &str| {
            let output = self.cluster.run(&["exec", "app-0", "--", "cat", &format!("/{claim}/log")]);
            BTreeSet::from_iter(lines(&String::from_utf8_lossy(&output.stdout)))
        };
        let synced = self.synced.lock().unwrap().clone();
        assert!(!synced.is_empty());
        let written = eventually("the pod to write", || {
            let pod = self.cluster.object("pod", "app-0");
            let logs = if pod["spec"]["nodeName"] == node { CLAIMS.map(read) } else { Default::default() };
            if logs.iter().all(|log| log.difference(&synced).count() > 1) { Ok(logs) } else { Err(pod) }
        });
        for log in written {
            assert_eq!(Vec::from_iter(synced.difference(&log)), [""; 0], "synced writes are lost");
        }
    }

    fn interrupt(&self, interruption: Interruption, position: impl Fn(End) -> usize, go_on: impl Fn()) {
        let cluster = self.cluster;
        if !matches!(interruption, Interruption::FillDisk(_)) {
            go_on();
        }
        match interruption {
            Interruption::Kill(end) | Interruption::Terminate(end) | Interruption::Crash(end) => {
                let worker = WORKERS[position(end)];
                match interruption {
                    Interruption::Kill(_) => cluster.dev(&["kill", worker]),
                    Interruption::Crash(_) => cluster.dev(&["crash", worker]),
                    _ => cluster.dev(&["kill", worker, "--signal", "TERM"]),
                };
                let config = cluster.dir.join(format!("nodes/{worker}/config.yaml")).display().to_string();
                eventually("the worker's exit", || assert_empty(processes(&["worker --config", &config])));
                start_worker(cluster, worker, &self.faults[position(end)]);
            }
            Interruption::FillDisk(end) => {
                let disk = &self.disks[position(end)];
                disk.fill();
                self.disarm();
                // The duration of the fault.
                std::thread::sleep(Duration::from_secs(2));
                std::fs::remove_file(disk.0.join("_filler")).unwrap();
            }
            Interruption::KillLeader => cluster.replace_leader(),
            Interruption::Cancel => drop(cluster.kubectl(&["annotate", "pvc", "local", "balsa.dev/move-to-"], "")),
            Interruption::DeletePodByForce => {
                cluster.kubectl(&["delete", "pod", "app-0", "--force", "--ignore-not-found", "--wait=false"], "");
            }
            Interruption::IoError => {}
        }
    }

    fn disarm(&self) {
        for directory in &self.faults {
            std::fs::read_dir(directory).unwrap().flatten().for_each(|file| drop(std::fs::remove_file(file.path())));
        }
    }

    /// Only the volumes and their old copies remain.
    fn until_clean(&self) {
        let n_entries = |directory: PathBuf| std::fs::read_dir(directory).map_or(0, Iterator::count);
        eventually("the cleanup", || {
            let listed = self.cluster.json(&["get", "pv"])["items"].take();
            let is_discarded = |volume: &&Value| {
                volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete" && volume["status"]["phase"] != "Bound"
            };
            let volumes = listed.as_array().unwrap();
            let on_disks = WORKERS.map(|node| store(self.cluster, node).handles().unwrap()).concat();
            let names = BTreeSet::from_iter(
                volumes.iter().map(|volume| volume["metadata"]["name"].as_str().unwrap().to_string()),
            );
            assert!(volumes.iter().find(is_discarded).is_none());
            assert!(volumes.len() <= 4);
            assert_eq!(on_disks.len(), names.len());
            assert_eq!(names, BTreeSet::from_iter(on_disks));
            assert_eq!(self.disks.iter().map(|disk| n_entries(disk.0.clone()) - 1).sum::<usize>(), names.len());
            assert!(
                WORKERS
                    .iter()
                    .all(|node| n_entries(self.cluster.dir.join(format!("nodes/{node}/data/volume-jobs"))) == 0)
            );
        });
    }

    /// The crash removes the worker's mounts, and the kernel keeps its boot ID.
    fn crash_the_writers_host(&self) {
        eventually("a synced write", || !self.synced.lock().unwrap().is_empty());
        let node = node_of(self.cluster, "local");
        let position = usize::from(node == WORKERS[1]);
        self.interrupt(Interruption::Crash(End::Source), |_| position, || {});
        self.check_writer(&node);
    }

    fn run(&self, case: Case, rng: &mut stdx::Rng) {
        let cluster = self.cluster;
        let source = usize::from(node_of(cluster, "local") == WORKERS[1]);
        let position = |end: End| if end == End::Source { source } else { 1 - source };
        let (faults, target) = (&self.faults[position(case.at)], WORKERS[1 - source]);
        // A worker can still be reporting the disk that the previous case has filled.
        let has_room = || cluster.run(&["volume", "move", "local", "--to", target, "--dry-run"]).status.success();
        eventually("room on the target", has_room);
        let moment = if rng.chance(1, 3) { "after" } else { "before" };
        // A step is also interrupted while it runs.
        let delay = if rng.chance(1, 2) { Some(Duration::from_millis(rng.below(200))) } else { None };
        println!("{case:?} {moment} {delay:?}");
        let text = if case.interruption == Interruption::IoError { nix::libc::EIO.to_string() } else { "hold".into() };
        runtime::files::replace(&faults.join(format!("{:?}.{moment}", case.step)), text).unwrap();
        cluster.kubectl(
            &["annotate", "pvc", "local", &format!("balsa.dev/move-to={target}"), "balsa.dev/move-status-"],
            "",
        );
        eventually("the step", || faults.join("reached").exists());
        self.interrupt(case.interruption, position, || {
            delay.inspect(|delay| {
                self.disarm();
                std::thread::sleep(*delay);
            });
        });
        self.disarm();
        let ended = eventually("the end of the move", || {
            let status = status(cluster, "local");
            if status.phase.is_final() { Ok(status) } else { Err(format!("{status:?}")) }
        });
        let node = node_of(cluster, "local");
        let is_cancelled = case.interruption == Interruption::Cancel && ended.phase == Stage::Cancelled;
        assert!(ended.phase == Stage::Completed || is_cancelled, "{ended:?}");
        assert_eq!(
            [node.as_str(), &node_of(cluster, "sized")],
            [if is_cancelled { WORKERS[source] } else { target }; 2]
        );
        self.check_writer(&node);
        self.until_clean();
    }
}

fn start_worker(cluster: &Cluster, worker: &str, faults: &Path) {
    cluster.set_variable("BALSA_DEV_VOLUME_FAULTS", faults.to_str().unwrap());
    cluster.dev(&["start", worker]);
}

#[test]
fn a_sample_of_interrupted_moves_passes() {
    let Some(cluster) = crate::workloads::cluster("storage::move_interruptions", 3, 2) else { return };
    let scratch = tempfile::tempdir().unwrap();
    let faults = WORKERS.map(|worker| scratch.path().join(worker));
    let disks =
        WORKERS.map(|worker| Disk::mount(&scratch.path().join(format!("{worker}.img")), store(&cluster, worker).0));
    for (worker, faults) in WORKERS.iter().zip(&faults) {
        std::fs::create_dir(faults).unwrap();
        cluster.dev(&["kill", worker]);
        start_worker(&cluster, worker, faults);
    }
    CLAIMS.iter().for_each(|class| cluster.claim(class, (class, "16Mi"), json!({})));
    start_set(&cluster, "app", &CLAIMS, &format!("{WRITER} # writer-{}", mark()));
    eventually("the first write", || {
        cluster.run(&["exec", "app-0", "--", "test", "-s", "/local/synced"]).status.success()
    });
    let bench = Bench { cluster: &cluster, faults, disks, synced: Mutex::default() };

    let seed = testkit::seed();
    let (mut rng, mut cases) = (stdx::Rng::new(seed), cases());
    let asked = std::env::var("BALSA_INTERRUPTIONS").unwrap_or_else(|_| N_DEFAULT.to_string());
    let n_cases = asked.parse().unwrap_or_else(|_| {
        cases.retain(|case| asked.split(' ').all(|word| format!("{case:?}").contains(word)));
        cases.len()
    });
    assert!((1..=cases.len()).contains(&n_cases), "BALSA_INTERRUPTIONS must select 1 to {} cases", cases.len());
    let (handle, is_over) = (bench.handle("local"), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let watch = scope.spawn(|| bench.watch(&handle, &is_over));
        let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            bench.crash_the_writers_host();
            (0..n_cases).for_each(|_| bench.run(cases.swap_remove(rng.below(cases.len() as u64) as usize), &mut rng));
        }));
        is_over.store(true, Ordering::Relaxed);
        ran.unwrap();
        let has_moved = cluster.json(&["get", "pv"])["items"].as_array().unwrap().len() > CLAIMS.len();
        assert!(watch.join().unwrap().len() == 2 || !has_moved, "the watch tells the workers apart");
    });
    cluster.remove(&["statefulset,pvc", "--all"]);
    eventually("empty disks", || WORKERS.iter().all(|node| store(&cluster, node).handles().unwrap().is_empty()));
    assert_eq!(processes(&["balsa transfer-volume"]).iter().filter(|pid| is_of_this_test(pid)).count(), 0);
}

/// A helper has the environment of its worker.
fn is_of_this_test(pid: &str) -> bool {
    String::from_utf8_lossy(&std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default())
        .contains("BALSA_DEV_VOLUME_FAULTS")
}
