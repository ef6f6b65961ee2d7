//! Volumes, backups and moves during an upgrade from the previous release.

use super::Lab;
use super::moves::{node_of, start_set, status};
use super::repositories::{back_up, claim_with_a_backup, restics, restoring, start_backup};
use super::s3::{Fault, Server};
use crate::cluster::{Cluster, processes};
use objects::volumes::{JOB, backup};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use testkit::eventually;
use volume_moves::Stage;

/// At the lowest rate, 1 MiB/s, the copy takes 400 s, and advances by one percent every 4 s.
const MOVED_BYTES: u64 = 400 << 20;
const CHECKSUM: &str = "md5sum /moved/file";

/// A backup of the claim `saved` and a move of the claim `moved`. Both run until `complete`.
pub(crate) struct RunningJobs<'a> {
    cluster: &'a Cluster,
    store: Server,
    /// The backup that was complete before the running one started.
    earlier_backup_id: String,
    /// The pod of `moved` on the source.
    pod: Value,
    checksum: String,
}

impl<'a> RunningJobs<'a> {
    pub(crate) fn start(cluster: &'a Cluster) -> RunningJobs<'a> {
        let store = Server::start(cluster);
        let earlier_backup_id = claim_with_a_backup(cluster, &store, "saved").id;
        cluster.shell("saved", "echo newer > /data/file");

        cluster.claim("moved", ("local", "1Gi"), json!({}));
        let pod = start_set(cluster, "app", &["moved"], "exec sleep 9999");
        assert_eq!(node_of(cluster, "moved"), "worker-1");
        cluster.shell("app-0", &format!("head -c {MOVED_BYTES} /dev/urandom > /moved/file"));
        let checksum = cluster.shell("app-0", CHECKSUM);

        cluster.kubectl(&["annotate", "pvc", "moved", "balsa.dev/move-to=worker-2", "balsa.dev/move-rate=1Mi"], "");
        store.inject(&[("PUT saved/data/", Fault::Stall)]);
        start_backup(cluster, "saved");
        RunningJobs { cluster, store, earlier_backup_id, pod, checksum }
    }

    /// Waits until the move has advanced, and restic is running. Both must resume after a restart of their workers.
    pub(crate) fn wait_for_progress(&self) {
        let before = status(self.cluster, "moved").percent;
        eventually("the move to advance", || {
            let status = status(self.cluster, "moved");
            assert!(status.phase == Stage::Copying && status.percent > before, "{status:?}");
        });
        eventually("a running backup", || {
            let uploading = processes(&["/restic --no-cache backup"]);
            assert!(restics(&self.store).iter().any(|pid| uploading.contains(pid)), "{}", self.cluster.events());
        });
        assert_eq!(backup::Status::of(&self.saved_claim()).unwrap().id, self.earlier_backup_id);
    }

    /// Lets both jobs complete, and checks their data.
    pub(crate) fn complete(&self) {
        let cluster = self.cluster;
        assert_eq!(status(cluster, "moved").phase, Stage::Copying);
        self.store.inject(&[]);
        cluster.kubectl(&["annotate", "--overwrite", "pvc", "moved", "balsa.dev/move-rate=50Mi"], "");

        eventually("the end of the backup", || {
            let claim = self.saved_claim();
            let status = backup::Status::of(&claim).unwrap();
            assert!(status.id != self.earlier_backup_id && status.error.is_empty(), "{status:?}");
            assert!(claim["metadata"]["labels"][JOB].is_null(), "{status:?}");
        });
        assert_eq!(restore(cluster, "restored", "local", "saved"), "newer");

        eventually("the end of the move", || {
            let status = status(cluster, "moved");
            assert_eq!(status.phase, Stage::Completed, "{status:?}");
        });
        assert_eq!(cluster.ready("app-0", &self.pod)["spec"]["nodeName"], "worker-2");
        assert_eq!(cluster.shell("app-0", CHECKSUM), self.checksum);
    }

    fn saved_claim(&self) -> Value {
        self.cluster.json(&["get", "pvc", "saved"])
    }
}

/// The master is upgraded by hand first, and then the worker.
pub(super) fn volumes_and_backups_keep_working(cluster: &Cluster, store: &Server) {
    claim_with_a_backup(cluster, store, "oldest");
    crate::upgrade::by_hand(cluster, &["master-1"]);
    claim_with_a_backup(cluster, store, "mixed");
    assert_eq!(restore(cluster, "by-old-worker", "sized", "oldest"), "precious");

    // A worker of level 4 kept no journal, and could leave a volume frozen, and a part of its copy.
    let data = cluster.dir.join("nodes/worker-1/data");
    let uid = cluster.json(&["get", "pod", "by-old-worker"])["metadata"]["uid"].take();
    let mount = data.join("volumes").join(uid.as_str().unwrap()).join("data/");
    let part = data.join("persistent/gone_new1");
    cluster.dev(&["kill", "worker-1"]);
    assert!(Command::new("fsfreeze").arg("--freeze").arg(mount).status().unwrap().success());
    std::fs::write(&part, "").unwrap();
    cluster.dev(&["start", "worker-1"]);
    cluster.shell("by-old-worker", "echo thawed > /data/other");
    eventually("the sweep", || !part.exists());
    let pods = Path::new(cluster.config("worker-1")["kubeletDir"].as_str().unwrap()).join("pods");
    eventually("a directory for each pod", || assert_eq!(std::fs::read_dir(&pods).unwrap().count(), 3));

    assert_eq!(restore(cluster, "local", "local", "oldest"), "precious");
    assert_eq!(restore(cluster, "sized", "sized", "mixed"), "precious");
    assert_eq!(back_up(cluster, "oldest").backups.len(), 2);
    cluster.remove(&["pod,pvc", "--all"]);
    eventually("the removal of the last volume", || assert_eq!(std::fs::read_dir(&pods).unwrap().count(), 0));
}

/// Restores the newest backup of the claim `source` into a new claim, and returns the text of its file.
fn restore(cluster: &Cluster, name: &str, class: &str, source: &str) -> String {
    cluster.claim(name, (class, "16Mi"), restoring(source, &format!("default/{source}")));
    cluster.user(name, name, json!({}));
    cluster.until_running(name);
    cluster.shell(name, "cat /data/file")
}
