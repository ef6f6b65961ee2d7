//! A pod's files on the node: keeps its volumes current, measures them, and removes what the pod leaves behind.

use super::{Event, Task, WAKE_MAX_MS, last_words};
use crate::assigned::paths::{log_dir, log_file, messages_dir, volumes_dir};
use crate::assigned::sources::Sources;
use crate::volumes::usage;
use crate::{logs, node, tasks, volumes};
use objects::Timestamp;
use objects::views::Pod;
use podlife::World;
use std::io::ErrorKind;
use std::path::PathBuf;

/// The delay before volumes that could not be updated are tried again.
const REFRESH_AGAIN_MS: i64 = 10_000;

pub(super) struct Files {
    /// When the volumes are updated next.
    pub(super) refresh_at: Option<Timestamp>,
    /// Why some volumes were not updated.
    stale: Vec<String>,
    pub(super) is_measuring: bool,
}

impl Files {
    /// The first update is due at once, because an earlier worker process can have been killed before it.
    pub(super) fn new(now: Timestamp) -> Files {
        Files { refresh_at: Some(now), stale: Vec::new(), is_measuring: false }
    }
}

impl Task<'_> {
    pub(crate) fn volumes(&self) -> PathBuf {
        volumes_dir(&self.shared.options.dir).join(&self.uid)
    }

    pub(crate) fn message_file(&self, container: &str, attempt: u32) -> PathBuf {
        last_words::file(&messages_dir(&self.shared.options.dir).join(&self.uid), container, attempt)
    }

    pub(super) fn log_file(&self, container: &str, attempt: u32) -> PathBuf {
        log_dir(&self.shared.options.dir, &self.uid).join(log_file(container, attempt))
    }

    fn is_evicted(&self) -> bool {
        Pod::of(&self.assignment.pod).status().reason() == "Evicted"
    }

    /// Updates the files of ConfigMaps, Secrets and the pod's metadata, if that is due. Each failure is reported once.
    pub(super) fn refresh_volumes(&mut self, world: &World) {
        let now = self.shared.now();
        // A time that is too far ahead is from a clock that has been set back.
        if self.files.refresh_at.is_none_or(|at| (1..=WAKE_MAX_MS).contains(&at.since_ms(now))) {
            return;
        }
        if !self.shared.options.can_mount {
            self.files.refresh_at = None;
            return;
        }
        // Without a sandbox, the runtime may not have reported yet what runs.
        self.files.refresh_at = if self.is_alive() { Some(now.plus_ms(REFRESH_AGAIN_MS)) } else { None };
        let Some(sandbox) = &world.sandbox else { return };
        let sources = Sources {
            assignment: &self.assignment,
            host_ip: &self.shared.node.address(),
            pod_ip: sandbox.ips.first().map_or("", String::as_str),
            allocatable: &node::allocatable(&self.shared.options.node),
        };
        let stale = tasks::blocking(|| volumes::refresh(&sources, &self.place(&self.volumes())));
        for why in stale.iter().filter(|why| !self.files.stale.contains(why)) {
            tracing::warn!(pod = %self.uid, why, "failed to update a volume; keeping its previous contents");
            let message = format!("Failed to update a volume; keeping its previous contents: {why}");
            self.note("Warning", "FailedMount", message, "");
        }
        if stale.is_empty() {
            self.files.refresh_at = None;
        }
        self.files.stale = stale;
    }

    pub(super) fn can_measure(&self) -> bool {
        self.shared.options.can_mount && !self.files.is_measuring && !usage::limited(&self.assignment.pod).is_empty()
    }

    /// The volumes can be large, so another thread measures them.
    pub(super) fn measure(&mut self) {
        self.files.is_measuring = true;
        let (dir, names, events) = (self.volumes(), usage::limited(&self.assignment.pod), self.events.clone());
        tokio::task::spawn_blocking(move || drop(events.blocking_send(Event::Measured(usage::measure(&dir, &names)))));
    }

    /// A finished pod keeps its logs. Those of an evicted one count as a deleted pod's, which a full disk drops.
    pub(super) fn clean_finished(&self) {
        if self.is_evicted() { self.clean() } else { self.clean_volumes() }
    }

    /// Removes what the pod leaves on disk.
    pub(super) fn clean(&self) {
        self.clean_volumes();
        // What remains is removed with the other leftovers of pods.
        drop(tasks::blocking(|| runtime::tree::remove(&messages_dir(&self.shared.options.dir).join(&self.uid))));
        if logs::retention::retain(&self.shared.logs, Pod::of(&self.assignment.pod)) {
            return;
        }
        let logs = log_dir(&self.shared.options.dir, &self.uid);
        if let Err(error) = tasks::blocking(|| runtime::host_logs::remove(&logs))
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %logs.display(), "removing the logs of a pod failed");
        }
    }

    fn clean_volumes(&self) {
        self.shared.volumes.offers.withdraw(&self.uid);
        let dir = self.volumes();
        if dir.exists()
            && let Err(error) = tasks::blocking(|| volumes::remove(&dir))
        {
            tracing::warn!(%error, path = %dir.display(), "removing the volumes of a pod failed");
            self.note("Warning", "FailedUnmount", format!("Failed to remove the pod's volumes: {error}"), "");
        }
        volumes::transfers::clean_up(&self.shared.volumes, Pod::of(&self.assignment.pod));
        self.shared.volumes.mounts.wake();
    }

    /// Removes the logs and the termination message of a container that has been removed.
    pub(super) fn forget_attempt(&self, name: &str, attempt: u32) {
        let log = self.log_file(name, attempt);
        let rotated = logs::rotation::rotated(&log).into_iter().map(|(_, path)| path);
        let messages = [self.message_file(name, attempt), last_words::older(&log)];
        for path in rotated.chain([log.clone(), logs::shipping::position_file(&log)]).chain(messages) {
            if let Err(error) = std::fs::remove_file(&path)
                && error.kind() != ErrorKind::NotFound
            {
                tracing::warn!(%error, path = %path.display(), "failed to remove an old log file");
            }
        }
    }
}
