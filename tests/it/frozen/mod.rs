//! The data that each release wrote opens with the binary under test. `tests/frozen/README.md` describes that data.

pub(crate) mod expected;
pub(crate) mod host;

use expected::{Objects, fixture, recorded};
use host::{Controllers, Host};
use objects::views::{Object, Pod};
use objects::volumes::backup;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use testkit::eventually;
use volume_moves::{Move, Phase, Stage};

const OBJECTS: &str = "objects.jsonl.xz";
const CLUSTER_SECRET: &str = "Secret kube-system/balsa-cluster";
/// What the pod `notes` prints: a file of its volume, a key of a ConfigMap, and a key of a Secret.
const NOTES_OUTPUT: &str = "found: worth keeping, hello from the log, test-password";

/// The first level whose fixture has each of these.
const STORED_FEED_SINCE: u32 = 2;
const VOLUME_BACKUP_SINCE: u32 = 4;
const PROJECT_SINCE: u32 = 5;
const RELEASES_SINCE: u32 = 6;
const MOVE_SINCE: u32 = 6;
const RECOVERY_KEY_SINCE: u32 = 7;

/// The recorded levels from `first` on.
fn levels(first: u32) -> impl Iterator<Item = u32> {
    (first..).take_while(|level| fixture(*level, OBJECTS).exists())
}

#[test]
fn every_earlier_level_is_recorded() {
    let version = testkit::output(Command::new(testkit::binary()).args(["version", "-o", "json"]), "").unwrap();
    let version: Value = serde_json::from_str(&version).unwrap();
    let current = version["featureLevel"].as_u64().unwrap();
    let missing = u64::from(levels(1).last().unwrap_or(0)) + 1;
    assert!(missing >= current, "level {missing} is not recorded; run `cargo xtask freeze`");
}

#[test]
fn a_masters_directory_opens() {
    for level in levels(1) {
        let Some(mut host) = Host::new("frozen::a_masters_directory_opens", level) else { return };
        host.unpack("master.tar.xz");
        check_master(&mut host, level);
        check_backup_of_level(&host, level);
    }
}

#[test]
fn a_backup_restores() {
    for level in levels(1) {
        let Some(mut host) = Host::new("frozen::a_backup_restores", level) else { return };
        host.restore_backup();
        check_master(&mut host, level);
    }
}

#[test]
fn a_worker_resumes_its_pods_without_a_master() {
    for level in levels(STORED_FEED_SINCE) {
        let Some(mut host) = Host::new("frozen::a_worker_resumes_its_pods_without_a_master", level) else { return };
        host.unpack("workers.tar.xz");
        host.start_worker(1, None);
        check_pods_run(&host, &recorded(level, OBJECTS));
    }
}

/// Level 1 did not store the node's pod network, so its pods can start only after the worker has reached a master.
#[test]
fn a_worker_of_level_1_resumes_its_pods_with_a_master() {
    let Some(mut host) = Host::new("frozen::a_worker_of_level_1_resumes_its_pods_with_a_master", 1) else { return };
    let recorded = recorded(1, OBJECTS);
    host.unpack("workers.tar.xz");
    host.start_worker(1, None);
    // The worker creates this directory for the pod's sandbox, so it has read the stored assignment.
    let logs = host.path("worker-1/logs").join(uid(&recorded["Pod shop/notes"]));
    eventually("the log directory", || logs.metadata().map_err(|error| format!("{}: {error}", logs.display())));
    host.kill("worker-1");

    host.unpack("master.tar.xz");
    host.start_master(1, Controllers::Paused);
    host.log_in();
    // The worker uses the token only if its certificate has expired.
    let token = eventually("a join token", || host.balsa(&["token", "create", "--name", "worker-1"]));
    host.start_worker(1, Some(token.trim()));
    check_pods_run(&host, &recorded);
}

#[test]
fn the_target_of_a_move_reads_its_journal_and_keeps_its_copy() {
    for level in levels(MOVE_SINCE) {
        let Some(mut host) = Host::new("frozen::the_target_of_a_move", level) else { return };
        host.unpack("workers.tar.xz");
        let journals = host.path("worker-2/volume-jobs");
        let volumes = host.path("worker-2/persistent");
        let copies = entries(&volumes);
        assert!(!entries(&journals).is_empty());
        assert_eq!(copies.len(), 1);

        host.start_worker(2, None);
        eventually("the journal to be removed", || entries(&journals).is_empty());
        check_no_damage(&host, "worker-2");
        assert_eq!(entries(&volumes), copies);
        assert_eq!(entries(&volumes.join(&copies[0])), ["zeros"]);
    }
}

#[test]
fn the_status_of_a_volume_backup_parses() {
    for level in levels(VOLUME_BACKUP_SINCE) {
        let recorded = recorded(level, OBJECTS);
        let status = backup::Status::of(&recorded["PersistentVolumeClaim shop/notes"]).unwrap();
        assert!(!status.id.is_empty(), "level {level}: {status:?}");
        assert!(status.succeeded_ms > 0, "level {level}: {status:?}");
        // Otherwise the request `balsa.dev/backup-now` would start another backup.
        assert_eq!(status.trigger, "1", "level {level}");
    }
}

#[test]
fn the_record_of_a_move_parses() {
    for level in levels(MOVE_SINCE) {
        let recorded = recorded(level, OBJECTS);
        let record = recorded.values().find_map(|object| Move::of(Object::of(object)).unwrap());
        let record = record.unwrap_or_else(|| panic!("level {level} has no readable record of a move"));
        assert_eq!(record.phase, Phase::Copying);
        assert_eq!(record.from, "worker-1");
        assert_eq!(record.to, "worker-2");
        assert_eq!(record.bytes_per_second, 1 << 20);
        assert!(recorded.contains_key(&format!("PersistentVolume /{}", record.volume)));

        let status = volume_moves::Status::of(Object::of(&recorded["PersistentVolumeClaim shop/archive"])).unwrap();
        assert_eq!(status.phase, Stage::Copying);
        assert_eq!(status.to, "worker-2");
    }
}

/// Before the level rises, the master saves a backup, which the key file next to its encryption key opens.
fn check_backup_of_level(host: &Host, level: u32) {
    let find = |directory: &str, is_wanted: &dyn Fn(&String) -> bool| {
        let name = eventually(directory, || entries(&host.path(directory)).into_iter().find(is_wanted));
        host.path(directory).join(name).display().to_string()
    };
    let file = find("master-1/backups", &|name| name.ends_with(&format!("-level{level}.backup")));
    let key = find("master-1", &|name| name.starts_with("recovery-") && name.ends_with(".key"));
    let summary = host.balsa_json(&["backup", "inspect", &file, "--identity", &key]).unwrap();
    assert!(summary["objects"]["secrets"].is_u64(), "{summary}");
}

/// Without controllers, every object must be as it was, including its status, revision and managed fields. The only
/// migration adds the recovery key to the cluster's Secret.
fn check_master(host: &mut Host, level: u32) {
    host.start_master(1, Controllers::Paused);
    host.log_in();
    let mut recorded = recorded(level, OBJECTS);
    let has_key = |served: &Objects| served[CLUSTER_SECRET]["data"]["backups.json"].is_string();
    let served = eventually("the stored objects", || {
        let served = expected::served(&host.kubeconfig(), &recorded).map_err(|error| error.to_string())?;
        if has_key(&served) { Ok(served) } else { Err("the cluster has no recovery key".to_string()) }
    });
    if level < RECOVERY_KEY_SINCE {
        let secret = recorded.get_mut(CLUSTER_SECRET).unwrap();
        secret["data"]["backups.json"] = served[CLUSTER_SECRET]["data"]["backups.json"].as_str().unwrap().into();
        secret["metadata"]["resourceVersion"] = served[CLUSTER_SECRET]["metadata"]["resourceVersion"].clone();
    }
    let mut differences = expected::differences(&recorded, &served);
    // The log deletes an object of the checkpoint. A later version may add objects of its own.
    for (name, object) in &served {
        if expected::is_from_user(object) && !recorded.contains_key(name) {
            differences.push(format!("{name} was not recorded"));
        }
    }
    assert!(differences.is_empty(), "level {level}:\n{}", differences.join("\n"));
    if level >= PROJECT_SINCE {
        check_project(host, level);
    }
}

fn check_project(host: &Host, level: u32) {
    let listed = host.balsa_json(&["app", "ps", "-n", "blog"]).unwrap();
    let service = &listed["services"][0];
    assert_eq!(service["service"], "web", "{listed}");
    assert_eq!(service["urls"], json!(["http://blog.example.com"]), "{listed}");
    if level < RELEASES_SINCE {
        return;
    }
    let history = host.balsa_json(&["app", "history", "-n", "blog"]).unwrap();
    let releases = history["releases"].as_array().unwrap();
    let summary = |release: &Value| json!([release["change"], release["state"], release["cannotBeRestored"]]);
    let summaries: Vec<Value> = releases.iter().map(summary).collect();
    assert_eq!(summaries, [json!(["deploy", "superseded", null]), json!(["variables", "current", null])]);
}

/// Every pod that ran on `worker-1` starts, and `notes` finds its files.
fn check_pods_run(host: &Host, recorded: &Objects) {
    let pods = recorded.iter().filter(|(name, _)| name.starts_with("Pod "));
    for (name, pod) in pods.filter(|(_, pod)| Pod::of(pod).spec().node_name() == "worker-1") {
        eventually(&format!("{name} to start"), || output_of(host, pod));
    }
    eventually("the pod to find its files", || {
        let output = output_of(host, &recorded["Pod shop/notes"]).unwrap_or_default();
        if output.contains(NOTES_OUTPUT) { Ok(()) } else { Err(format!("the pod printed {output:?}")) }
    });
    check_no_damage(host, "worker-1");
}

/// A worker continues without a file that it cannot parse, and only logs that.
fn check_no_damage(host: &Host, worker: &str) {
    for line in host.log(worker).lines() {
        assert!(!line.contains("damaged") && !line.contains("corrupt"), "{worker}: {line}");
    }
}

/// The log of a pod's only container. `None` until the container starts, because the fixtures have no logs.
fn output_of(host: &Host, pod: &Value) -> Option<String> {
    let container = pod["spec"]["containers"][0]["name"].as_str().unwrap();
    let logs = host.path("worker-1/logs").join(uid(pod)).join(container);
    let newest = entries(&logs).pop()?;
    std::fs::read_to_string(logs.join(newest)).ok()
}

fn uid(object: &Value) -> &str {
    object["metadata"]["uid"].as_str().unwrap()
}

/// The sorted names in a directory. A missing directory has none.
fn entries(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}
