//! Interrupts the steps of volume operations on a real worker, with real disks and restic.
//!
//! `BALSA_SEED` selects a sample. `BALSA_INTERRUPTIONS` is its size, or a text that the names of the cases must contain.

use super::Lab;
use super::driver::{Driver, NAME};
use super::repositories::{back_up, restics, restoring, secret, start_backup, until_backup_ends};
use super::s3::{Fault, KEY, Server};
use crate::cluster::{Cluster, IMAGE, mark, processes};
use nix::libc::{EIO, ENOSPC};
use objects::volumes::SNAPSHOT_GROUP;
use objects::volumes::backup::VERIFY_NOW;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use testkit::{assert_empty, eventually};
use volume_moves::steps::{Operation, Step};

const N_DEFAULT: usize = 8;
/// The claims that have a writer. Each has a repository of the same name.
const SOURCES: [&str; 3] = ["sized", "local", "csi"];
/// Writes a counter to three files in turn, with fsync, and pauses between the hooks.
const WRITER: &str = r#"cd /data; i=$(cat 1 2>/dev/null || echo 100000000)
    while :; do
        for f in 1 2 3; do echo $i | dd of=$f conv=notrunc,fsync status=none; done; i=$((i + 1))
        while sleep 0.1; [ -e /tmp/pause ]; do touch /tmp/paused; done; rm -f /tmp/paused
    done"#;
const PAUSE: &str = "touch /tmp/pause; until [ -e /tmp/paused ]; do sleep 0.1; done";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Interruption {
    Terminate,
    Kill,
    Reboot,
    /// Deletes the object that asks for the operation.
    Withdraw,
    MovePod,
    DeleteSecret,
    Errno(i32),
    S3(Fault),
}

#[derive(Clone, Copy, Debug)]
struct Case {
    operation: Operation,
    source: &'static str,
    step: Step,
    interruption: Interruption,
}

fn cases() -> Vec<Case> {
    use Interruption::*;
    let mut cases = Vec::new();
    // A `local` volume is read in place only if its disk has no room for a copy.
    for operation in Operation::ALL.into_iter().filter(|operation| *operation != Operation::BackUpDirectory) {
        let mut all = vec![Terminate, Kill, Reboot, Withdraw, MovePod, Errno(EIO), Errno(ENOSPC)];
        if operation.steps().contains(&Step::OpenRepository) {
            all.extend([DeleteSecret, S3(Fault::Status(403)), S3(Fault::Status(500)), S3(Fault::Stall)]);
        }
        for &step in operation.steps() {
            let sources: &[&str] = match operation {
                Operation::BackUpCopy | Operation::Verify => &["sized", "local"],
                Operation::BackUpMount | Operation::Release => &["csi"],
                _ => &["sized"],
            };
            for &source in sources {
                cases.extend(all.iter().map(|&interruption| Case { operation, source, step, interruption }));
            }
        }
    }
    cases
}

/// Whether the counters are of one moment.
fn is_consistent(counters: &[u64]) -> bool {
    counters.len() == 3 && counters.is_sorted_by(|a, b| a >= b) && counters[0] <= counters[2] + 1
}

struct Bench<'a> {
    cluster: &'a Cluster,
    store: Server,
    faults: PathBuf,
}

impl Bench<'_> {
    fn worker_dir(&self, name: &str) -> PathBuf {
        self.cluster.dir.join("nodes/worker-1/data").join(name)
    }

    fn start_writer(&self, name: &str, node: &str) {
        let command = json!(["sh", "-c", WRITER, format!("writer-{}-{node}", mark())]);
        let container = json!({"name": "c", "image": IMAGE, "command": command, "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
        let hooks = json!({"balsa.dev/backup-before": PAUSE, "balsa.dev/backup-after": "rm -f /tmp/pause"});
        // A copy must be consistent by itself.
        let annotations = if name == "csi" { hooks } else { json!({}) };
        self.cluster.user(
            name,
            name,
            json!({"metadata": {"annotations": annotations}, "spec": {"nodeName": node, "containers": [container]}}),
        );
    }

    fn try_counters(&self, pod: &str) -> Option<Vec<u64>> {
        let printed = self.cluster.run(&["exec", pod, "--", "cat", "/data/1", "/data/2", "/data/3"]);
        let counters =
            String::from_utf8_lossy(&printed.stdout).lines().map(|line| line.parse().ok()).collect::<Option<Vec<_>>>();
        counters.filter(|all| all.len() == 3)
    }

    /// Waits until the writer has synced more than `earlier`, and returns how much.
    fn until_written(&self, pod: &str, earlier: u64) -> u64 {
        let mut previous = 0;
        let counters = eventually(&format!("the writer of {pod}"), || {
            let counters = self.try_counters(pod)?;
            let has_grown = previous > 0 && counters[2] > previous;
            previous = counters[2];
            (has_grown || counters[2] < earlier).then_some(counters)
        });
        assert!(counters[2] >= earlier, "{pod} has lost synced writes: {counters:?}, after {earlier}");
        counters[2]
    }

    fn set_up(&self) {
        self.cluster.store("storage.k8s.io/v1", "CSIDriver", NAME, json!({"spec": {"attachRequired": false}}));
        let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "16Mi"}, "storageClassName": "csi", "csi": {"driver": NAME, "volumeHandle": "csi"}});
        self.cluster.store("v1", "PersistentVolume", "csi", json!({"spec": spec}));
        super::sized::define(self.cluster, "VolumeSnapshot", "Namespaced");
        super::sized::define(self.cluster, "VolumeSnapshotContent", "Cluster");
        for name in SOURCES {
            secret(self.cluster, &self.store, name);
            self.cluster.claim(
                name,
                (name, "16Mi"),
                json!({"metadata": {"annotations": {"balsa.dev/backup-keep": "1"}}}),
            );
            self.start_writer(name, "worker-1");
        }
        for name in SOURCES {
            self.until_written(name, 0);
            assert_eq!(back_up(self.cluster, name).error, "");
        }
    }

    fn create_target(&self, size: &str, more: Value) {
        self.cluster.claim("target", ("sized", size), more);
        self.cluster.user("target", "target", json!({"spec": {"nodeName": "worker-1"}}));
    }

    fn delete(&self, objects: &[&str]) {
        self.cluster.kubectl(&[&["delete", "--wait=false", "--ignore-not-found"], objects].concat(), "");
    }

    /// Returns the trigger of a backup.
    fn start(&self, Case { operation, source, .. }: Case, arm: impl Fn()) -> String {
        let cluster = self.cluster;
        if matches!(operation, Operation::Delete | Operation::Expand | Operation::Unpublish) {
            self.create_target("16Mi", json!({}));
            cluster.until_running("target");
        }
        arm();
        match operation {
            Operation::Provision | Operation::Publish => self.create_target("16Mi", json!({})),
            Operation::Restore => self.create_target("16Mi", restoring("sized", "default/sized")),
            Operation::Clone => {
                self.create_target(
                    "32Mi",
                    json!({"spec": {"dataSource": {"kind": "PersistentVolumeClaim", "name": "sized"}}}),
                );
            }
            Operation::Snapshot => {
                let handle = cluster.json(&["get", "pvc", "sized"])["spec"]["volumeName"].take();
                super::sized::create_content(cluster, "target", "Delete", json!({"volumeHandle": handle}));
            }
            Operation::BackUpCopy | Operation::BackUpDirectory | Operation::BackUpMount => {
                return start_backup(cluster, source);
            }
            Operation::Verify => {
                let revision = cluster.json(&["get", "pvc", source])["metadata"]["resourceVersion"].take();
                cluster.patch(&format!("pvc/{source}"), json!({"metadata": {"annotations": {VERIFY_NOW: revision}}}));
            }
            Operation::Delete => self.delete(&["pod,pvc", "target"]),
            Operation::Expand => {
                cluster.patch("pvc/target", json!({"spec": {"resources": {"requests": {"storage": "32Mi"}}}}))
            }
            Operation::Unpublish => self.delete(&["pod", "target"]),
            Operation::Release => self.delete(&["pod", "csi"]),
            Operation::Send | Operation::Receive | Operation::Rename => unreachable!("`moves` interrupts these"),
        }
        String::new()
    }

    /// Ends the worker with all that it has started, and removes what no reboot keeps.
    fn reboot(&self) {
        let cluster = self.cluster;
        cluster.dev(&["kill", "worker-1"]);
        // Only the watchdog can thaw here what a reboot would.
        let store = self.worker_dir("persistent").display().to_string();
        eventually("the watchdog", || assert_empty(processes(&["thaw-on-exit", &store])));
        for pid in processes(&[&format!("writer-{}-worker-1", mark())]).into_iter().chain(restics(&self.store)) {
            nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid.parse().unwrap()), nix::sys::signal::SIGKILL).ok();
        }
        let kubelet = PathBuf::from(cluster.config("worker-1")["kubeletDir"].as_str().unwrap());
        for below in ["pods", "plugins"] {
            runtime::mounts::unmount_below(&kubelet.join(below)).unwrap();
        }
        let (ledger, boot) =
            (self.worker_dir("mounts.json"), std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap());
        std::fs::write(&ledger, std::fs::read_to_string(&ledger).unwrap().replace(boot.trim(), "earlier")).unwrap();
    }

    fn interrupt(&self, Case { operation, source, step, interruption }: Case, go_on: impl Fn()) {
        let cluster = self.cluster;
        let is_backup = operation.steps().contains(&Step::Upload);
        match interruption {
            Interruption::Terminate | Interruption::Kill | Interruption::Reboot => {
                go_on();
                if interruption == Interruption::Terminate {
                    cluster.dev(&["kill", "worker-1", "--signal", "TERM"]);
                    let config = cluster.dir.join("nodes/worker-1/config.yaml").display().to_string();
                    eventually("the worker's exit", || assert_empty(processes(&["worker --config", &config])));
                } else if interruption == Interruption::Kill {
                    cluster.dev(&["kill", "worker-1"]);
                } else {
                    self.reboot();
                }
                if interruption != Interruption::Reboot {
                    // Pods must run without their worker.
                    let (uid, volumes) =
                        (cluster.json(&["get", "pod", "sized"])["metadata"]["uid"].take(), self.worker_dir("volumes"));
                    let counter = || std::fs::read(volumes.join(uid.as_str().unwrap()).join("data/3")).unwrap();
                    let earlier = counter();
                    eventually("a write without the worker", || assert_ne!(counter(), earlier));
                }
                cluster.dev(&["start", "worker-1"]);
            }
            Interruption::Withdraw if is_backup => {
                cluster.patch(
                    &format!("pvc/{source}"),
                    json!({"metadata": {"annotations": {"balsa.dev/backup-now": null}}}),
                );
            }
            Interruption::Withdraw => self.delete(&["pod,pvc,volumesnapshotcontent", "target"]),
            Interruption::MovePod => {
                if matches!(step, Step::Freeze | Step::Copy | Step::Thaw) {
                    // No signal ends a write to a frozen file system, so the pod can stop only after the copy.
                    self.delete(&["pod", source]);
                    // The pod is stopping for this long while the step is held.
                    std::thread::sleep(Duration::from_secs(2));
                    drop(std::fs::remove_file(self.faults.join("reached")));
                }
                cluster.remove(&["--ignore-not-found", "pod", source]);
                self.start_writer(source, if source == "csi" { "worker-2" } else { "worker-1" });
            }
            Interruption::DeleteSecret => {
                cluster.remove(&["secret", source]);
                go_on();
                // The duration of the fault.
                std::thread::sleep(Duration::from_secs(1));
                secret(cluster, &self.store, source);
            }
            Interruption::S3(fault) => {
                self.store.inject(&[("", fault)]);
                go_on();
                // The duration of the fault.
                std::thread::sleep(Duration::from_secs(3));
                self.store.inject(&[]);
            }
            Interruption::Errno(_) => {}
        }
    }

    /// The repository has a backup, and each restores to one moment.
    fn check_repository(&self, name: &str) {
        let snapshots = self.store.keys(&format!("{name}/snapshots/"));
        assert!(!snapshots.is_empty());
        for key in snapshots {
            let target = tempfile::tempdir().unwrap();
            let mut restic = Command::new("restic");
            restic
                .args(["--no-cache", "--no-lock", "-q", "restore", key.rsplit('/').next().unwrap(), "--target"])
                .arg(target.path());
            restic.env("RESTIC_REPOSITORY", format!("s3:http://{}/bucket/{name}", self.store.address));
            restic.envs([("RESTIC_PASSWORD", "p"), ("AWS_ACCESS_KEY_ID", KEY), ("AWS_SECRET_ACCESS_KEY", "s")]);
            assert!(restic.status().unwrap().success(), "{key}");
            let read =
                |file| std::fs::read_to_string(target.path().join("data").join(file)).unwrap().trim().parse().unwrap();
            assert!(is_consistent(&["1", "2", "3"].map(read)), "{key}");
        }
    }

    /// A start that the worker's exit interrupts fails, and the pod is `Running` while its container waits for a restart.
    fn until_target_is_ready(&self) {
        eventually("the target's container", || {
            assert_eq!(self.cluster.json(&["get", "pod", "target"])["status"]["containerStatuses"][0]["ready"], true)
        });
    }

    fn finish(&self, Case { operation, source, interruption, .. }: Case, trigger: &str) {
        let cluster = self.cluster;
        if !trigger.is_empty() {
            let status = until_backup_ends(cluster, source, trigger);
            if !status.error.is_empty() {
                println!("  it says: {:.200}", status.error);
            }
            self.until_idle();
            return self.check_repository(source);
        }
        if interruption == Interruption::Withdraw {
            return;
        }
        match operation {
            Operation::Provision | Operation::Publish => {
                self.until_target_is_ready();
                cluster.shell("target", "grep ' /data ' /proc/mounts | grep -q loop && echo x > /data/file");
            }
            Operation::Restore | Operation::Clone | Operation::Snapshot => {
                if operation == Operation::Snapshot {
                    let source = json!({"apiGroup": SNAPSHOT_GROUP, "kind": "VolumeSnapshot", "name": "target"});
                    eventually("the snapshot", || {
                        assert_eq!(
                            cluster.json(&["get", "volumesnapshotcontent", "target"])["status"]["readyToUse"],
                            true
                        )
                    });
                    self.create_target("16Mi", json!({"spec": {"dataSource": source}}));
                }
                self.until_target_is_ready();
                let counters = self.try_counters("target").unwrap();
                assert!(is_consistent(&counters), "{counters:?}");
            }
            Operation::Verify => eventually("the end of the verification", || {
                cluster.json(&["get", "pvc", source])["metadata"]["labels"][objects::volumes::JOB].is_null()
            }),
            Operation::Expand => eventually("the expansion, or its cause", || {
                cluster.json(&["get", "pvc", "target"])["status"]["capacity"]["storage"] == "32Mi"
                    || cluster.events().contains("restart the pod")
            }),
            _ => {}
        }
    }

    fn until_idle(&self) {
        eventually("the end of every job", || {
            assert_empty(names(&self.worker_dir("volume-jobs")));
            assert_empty(restics(&self.store));
        });
    }

    /// Deletes what the case has made, and checks that nothing of it is left.
    fn clean_up(&self) {
        let cluster = self.cluster;
        cluster.remove(&["--ignore-not-found", "pod,pvc,volumesnapshotcontent,volumesnapshot", "target"]);
        let writer = cluster
            .try_kubectl(&["get", "pod", "csi", "-o", "jsonpath={.spec.nodeName}{.metadata.deletionTimestamp}"], "");
        if writer.as_deref() != Ok("worker-1") {
            cluster.remove(&["--ignore-not-found", "pod", "csi"]);
            self.start_writer("csi", "worker-1");
        }
        self.until_idle();
        let (store, pods) = (
            self.worker_dir("persistent"),
            PathBuf::from(cluster.config("worker-1")["kubeletDir"].as_str().unwrap()).join("pods"),
        );
        let n_devices = || {
            let backing = |device: &String| std::fs::read_to_string(format!("/sys/block/{device}/loop/backing_file"));
            names(Path::new("/sys/block"))
                .iter()
                .filter_map(|device| backing(device).ok())
                .filter(|file| Path::new(file).starts_with(&store))
                .count()
        };
        eventually("only the sources to be left", || {
            assert_eq!((names(&store).len(), n_devices(), names(&pods).len()), (2, 1, 3));
            assert_empty(names(&self.worker_dir("backup-hooks")));
        });
        assert_eq!(processes(&[&store.display().to_string()]), [""; 0]);
        cluster.kubectl(&["delete", "events", "--all"], "");
    }

    fn run(&self, case: Case, rng: &mut stdx::Rng) {
        let (source, reached) = (case.source, self.faults.join("reached"));
        let synced = self.until_written(source, 0);
        let moment = if rng.chance(1, 3) { "after" } else { "before" };
        let text = if let Interruption::Errno(number) = case.interruption { number.to_string() } else { "hold".into() };
        // A slow step is interrupted while it runs.
        let delay = if rng.chance(1, 2) { Some(Duration::from_millis(rng.below(400))) } else { None };
        println!("{case:?} {moment} {delay:?}");
        let arm = || runtime::files::replace(&self.faults.join(format!("{:?}.{moment}", case.step)), &text).unwrap();
        let trigger = self.start(case, arm);
        // The driver may be unable to grow a mounted ext4, so the later steps never come.
        let cannot_grow = || case.operation == Operation::Expand && self.cluster.events().contains("restart the pod");
        eventually("the step", || reached.exists() || cannot_grow());
        let go_on = || {
            if delay.is_some() || matches!(case.interruption, Interruption::DeleteSecret | Interruption::S3(_)) {
                drop(std::fs::remove_file(&reached));
                std::thread::sleep(delay.unwrap_or_default());
            }
        };
        self.interrupt(case, go_on);
        names(&self.faults).iter().for_each(|name| drop(std::fs::remove_file(self.faults.join(name))));
        self.finish(case, &trigger);
        self.clean_up();
        self.until_written(source, synced);
        if !trigger.is_empty() {
            self.cluster.until_running(source);
            let status = back_up(self.cluster, source);
            assert_eq!((status.error.as_str(), status.backups.len()), ("", 1), "{}", self.cluster.events());
            assert_eq!(self.store.keys(&format!("{source}/locks/")), [""; 0]);
        }
    }
}

fn names(directory: &Path) -> Vec<String> {
    match std::fs::read_dir(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        entries => entries.unwrap().map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned()).collect(),
    }
}

pub(super) fn a_sample_passes(cluster: &Cluster) {
    let (faults, data) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    cluster.set_variable("BALSA_DEV_VOLUME_FAULTS", faults.path().to_str().unwrap());
    cluster.dev(&["kill", "worker-1"]);
    cluster.dev(&["start", "worker-1"]);
    let _drivers = ["worker-1", "worker-2"].map(|node| {
        let driver = Driver {
            node: node.into(),
            data: data.path().into(),
            calls: Default::default(),
            broken: Default::default(),
        };
        driver.serve(Path::new(cluster.config(node)["kubeletDir"].as_str().unwrap()))
    });
    let bench = Bench { cluster, store: Server::start(cluster), faults: faults.path().into() };
    bench.set_up();

    let seed = testkit::seed();
    let (mut rng, mut cases) = (stdx::Rng::new(seed), cases());
    let asked = std::env::var("BALSA_INTERRUPTIONS").unwrap_or_else(|_| N_DEFAULT.to_string());
    let n = asked.parse().unwrap_or_else(|_| {
        cases.retain(|case| asked.split(' ').all(|word| format!("{case:?}").contains(word)));
        cases.len()
    });
    assert!(n > 0, "no case matches {asked}");
    for _ in 0..n {
        let case = cases.swap_remove(rng.below(cases.len() as u64) as usize);
        bench.run(case, &mut rng);
    }
    cluster.remove(&["pod,pvc", "--all"]);
    eventually("an empty store", || assert_empty(names(&bench.worker_dir("persistent"))));
}
