//! CSI drivers, `sized` volumes and backups, with real containers.

mod backups;
mod bucket;
mod consistency;
mod csi;
mod driver;
mod full_volumes;
mod interruptions;
mod maintenance;
mod move_interruptions;
mod moves;
mod plans;
mod repositories;
mod retirement;
mod s3;
mod sized;
mod transfers;
pub(crate) mod upgrade;

use crate::cluster::{Cluster, IMAGE, wanted};
use serde_json::{Value, json};
use testkit::eventually;

#[test]
fn sized_volumes_are_limited_copied_and_deleted() {
    let Some(cluster) = crate::workloads::cluster("sized_volumes_are_limited_copied_and_deleted", 1, 2) else { return };
    sized::volumes_are_copied_and_deleted(&cluster);
}

#[test]
fn data_is_kept_limited_copied_and_restored() {
    const TEST: &str = "storage::data_is_kept_limited_copied_and_restored";
    if !wanted(TEST) {
        return;
    }
    let cluster = Cluster::up_with(&["--masters", "1", "--workers", "2"]);
    if cluster.runtime() != "containerd" {
        return testkit::skip(TEST, "needs root and the containerd runtime");
    }
    let store = s3::Server::start(&cluster);
    backups::a_database_fills_grows_and_is_restored(&cluster, &store);
    backups::claims_share_a_new_repository(&cluster, &store);
    repositories::an_isolated_repository_admits_only_what_its_policy_does(&cluster, &store);
    csi::a_volume_survives_faults_and_moves(&cluster);
    backups::cluster_backups_are_uploaded(&cluster, &store);
}

#[test]
fn data_is_kept_with_a_faulty_repository() {
    let Some(cluster) = crate::workloads::cluster("data_is_kept_with_a_faulty_repository", 1, 1) else { return };
    let store = s3::Server::start(&cluster);
    repositories::an_unreadable_repository_is_never_replaced(&cluster, &store);
    repositories::a_restore_writes_only_into_its_volume(&cluster, &store);
    repositories::a_backup_that_leaves_a_file_out_displaces_nothing(&cluster, &store);
    repositories::backups_are_listed_and_a_check_finds_damage(&cluster, &store);
    repositories::a_damaged_backup_is_not_replaced_by_an_older_one(&cluster, &store);
    repositories::a_restore_that_does_not_fit_writes_nothing(&cluster, &store);
    repositories::backups_continue_after_the_last_one_is_damaged(&cluster, &store);
    repositories::the_second_hook_waits_for_that_of_a_killed_worker(&cluster, &store);
    repositories::restores_take_turns_in_a_sandbox_with_read_access(&cluster, &store);
}

#[test]
fn data_is_kept_in_one_bucket() {
    let Some(cluster) = crate::workloads::cluster("data_is_kept_in_one_bucket", 1, 2) else { return };
    bucket::claims_are_backed_up_and_restored(&cluster);
}

#[test]
fn data_is_kept_when_the_bucket_is_full() {
    let Some(cluster) = crate::workloads::cluster("data_is_kept_when_the_bucket_is_full", 1, 1) else { return };
    bucket::a_bucket_that_fills_during_a_backup_loses_nothing(&cluster);
}

#[test]
fn data_is_kept_when_hosts_are_lost() {
    let Some(cluster) = crate::workloads::cluster("data_is_kept_when_hosts_are_lost", 1, 3) else { return };
    bucket::the_newest_copy_survives_its_host(&cluster);
}

#[test]
fn data_is_kept_consistent_on_this_disk() {
    let Some(cluster) = crate::workloads::cluster("data_is_kept_consistent_on_this_disk", 1, 1) else { return };
    consistency::busy_databases_restore(&cluster, false);
}

#[test]
fn data_is_kept_consistent_on_xfs() {
    let Some(cluster) = crate::workloads::cluster("data_is_kept_consistent_on_xfs", 1, 1) else { return };
    consistency::busy_databases_restore(&cluster, true);
}

#[test]
fn data_is_kept_through_an_upgrade() {
    let Some(old) = crate::upgrade::older_binary("storage::data_is_kept_through_an_upgrade") else { return };
    let cluster = Cluster::up_by(&old, &["--masters", "1", "--workers", "1"]);
    upgrade::volumes_and_backups_keep_working(&cluster, &s3::Server::start(&cluster));
}

#[test]
fn data_is_kept_through_interruptions() {
    let Some(cluster) = crate::workloads::cluster("data_is_kept_through_interruptions", 1, 2) else { return };
    interruptions::a_sample_passes(&cluster);
}

/// A cluster, as these tests use it.
trait Lab {
    fn cluster(&self) -> &Cluster;

    fn store(&self, api_version: &str, kind: &str, name: &str, mut object: Value) {
        (object["apiVersion"], object["kind"], object["metadata"]["name"]) =
            (api_version.into(), kind.into(), name.into());
        self.cluster().kubectl(&["apply", "-f", "-"], &object.to_string());
    }

    fn claim(&self, name: &str, (class, size): (&str, &str), more: Value) {
        let spec = json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}});
        let mut claim = json!({"spec": spec});
        objects::patch::merge_patch(&mut claim, &more).unwrap();
        self.store("v1", "PersistentVolumeClaim", name, claim);
    }

    /// Creates a pod that sleeps, with the claim at /data.
    fn user(&self, name: &str, claim: &str, more: Value) {
        let mounts = json!([{"name": "data", "mountPath": "/data"}]);
        let container = json!({"name": "c", "image": IMAGE, "command": ["sleep", "9999"], "volumeMounts": mounts});
        let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": claim}});
        let mut pod =
            json!({"spec": {"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": [volume]}});
        objects::patch::merge_patch(&mut pod, &more).unwrap();
        self.store("v1", "Pod", name, pod);
    }

    fn patch(&self, object: &str, change: Value) {
        self.cluster().kubectl(&["patch", object, "--type=merge", "-p", &change.to_string()], "");
    }

    fn events(&self) -> String {
        self.cluster()
            .kubectl(&["get", "events", "-o", "custom-columns=O:.involvedObject.name,R:.reason,M:.message"], "")
    }

    /// Waits until the field at a JSON pointer has this value, and returns the object.
    fn until_field(&self, (kind, name): (&str, &str), pointer: &str, value: &str) -> Value {
        eventually(&format!("{kind} {name} to have {pointer} {value}"), || {
            let object = self.cluster().json(&["get", kind, name]);
            if object.pointer(pointer).is_some_and(|found| found == value) { Ok(object) } else { Err(object) }
        })
    }

    fn until_running(&self, pod: &str) -> Value {
        self.until_field(("pod", pod), "/status/phase", "Running")
    }

    fn until_event(&self, name: &str, part: &str) {
        let is_it = |line: &str| line.split(' ').next() == Some(name) && line.contains(part);
        eventually(&format!("an event about {name} with {part}"), || {
            let events = self.events();
            assert!(events.lines().any(is_it), "{events}");
        });
    }

    fn shell(&self, pod: &str, script: &str) -> String {
        self.cluster().ok(&["exec", pod, "--", "sh", "-c", script]).trim().into()
    }

    fn remove(&self, objects: &[&str]) {
        self.cluster().kubectl(&[&["delete", "--timeout=90s"], objects].concat(), "");
    }

    fn config(&self, member: &str) -> Value {
        std::fs::read_to_string(self.cluster().dir.join(format!("nodes/{member}/config.yaml")))
            .unwrap()
            .parse()
            .unwrap()
    }
}

impl Lab for Cluster {
    fn cluster(&self) -> &Cluster {
        self
    }
}
