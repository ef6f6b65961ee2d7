//! What this worker is told to run: heard from the masters, admitted, and kept (`kept`) for a restart without them.

use super::caches::is_uid;
use crate::assigned::assignment::Assignment;
use crate::assigned::kept::{self, Kept};
use crate::connection::inbox::Inbox;
use crate::{Shared, assigned::paths, connection::epoch, node, pod::broken, pod::sizes, volumes};
use objects::views::Pod;
use objects::{Event, Value, ValueExt};
use protos::dispatch as pb;
use serde_json::json;
use std::sync::Arc;
use stdx::contain::{self, Unit};
use tokio::sync::watch;

/// Masters of an earlier epoch than the last heard are not obeyed.
pub(crate) fn remember_epoch(shared: &Shared) {
    let epoch = epoch::kept(&shared.options.dir).unwrap_or_else(|why| {
        tracing::error!(%why, "the stored epoch is corrupt; accepting the epoch of the first master that responds");
        None
    });
    shared.connection.newest.lock().0 = epoch.unwrap_or(0);
}

/// Goes on with what an earlier worker here was told. Where that cannot be read, what runs is left alone
/// until the masters say what is to run.
pub(crate) fn resume(shared: &Arc<Shared>) {
    let Kept { assignments, damaged } = kept::read(&shared.options.dir, &shared.options.keys);
    if !damaged.is_empty() {
        let why = damaged.join("; ");
        tracing::error!(why, "stored pod assignments are corrupt; waiting for the pod list from a master");
        let message = format!(
            "Pod assignments stored on disk are corrupt: {why}. The affected pods are left untouched until a master \
             sends the assignments for this node"
        );
        shared.events.about_node(Event::warning("AssignmentsDamaged", &message));
    }
    let sandboxes = shared.worlds.borrow().clone();
    for assignment in assignments {
        // The assignment that a master sends has no hold.
        take(
            shared,
            Assignment {
                hold: super::boot::hold(&assignment, &sandboxes, shared.options.host.boot_wait),
                ..assignment
            },
        );
    }
    sizes::reconsider(shared);
}

/// Takes an assignment, and keeps it.
fn assign(shared: &Arc<Shared>, assignment: Assignment) {
    let uid = assignment.uid();
    if take(shared, assignment) {
        shared.pods.save(&uid);
    }
}

/// The status with which the cluster has ended a pod. Its controller then replaces it, so it must stop.
fn final_status(known: Pod, told: Pod) -> Option<Value> {
    let is_ended = told.status().phase().is_finished() && !known.status().phase().is_finished();
    is_ended.then(|| told.status().to_value())
}

/// Starts the task of a pod, or tells it the news; returns whether there was any. A new pod is admitted, or failed,
/// here.
fn take(shared: &Arc<Shared>, mut assignment: Assignment) -> bool {
    let uid = assignment.uid();
    let mut pods = shared.pods.lock();
    if let Some(sender) = pods.get(&uid) {
        sizes::hold_back(&mut assignment, &sender.borrow());
        sizes::decide(shared, &pods, &mut assignment);
        return sender.send_if_modified(|known| {
            // What was observed here is newer than what the cluster has of it, and each report makes a revision.
            let ended = final_status(Pod::of(&known.pod), Pod::of(&assignment.pod));
            for field in ["status", "metadata.resourceVersion"] {
                assignment.pod.set(field, known.pod.at(field).clone());
            }
            if let Some(status) = ended {
                Pod::edit(&mut assignment.pod).status().set(status);
            }
            assignment.stopped = known.stopped;
            assignment.evicted = known.evicted.clone();
            assignment.allocations = known.allocations.clone();
            assignment.interrupted = known.interrupted.clone();
            let is_news = *known != assignment;
            if is_news {
                *known = assignment;
            }
            is_news
        });
    }
    if !assignment.removed && !podlife::is_admitted(&assignment.pod) {
        let others = Vec::from_iter(pods.values().map(watch::Sender::borrow).filter(|other| other.holds_its_place()));
        let here = node::for_admission(&shared.node);
        // What runs was admitted by an earlier worker, whose word of it is lost.
        let verdict = match shared.worlds.borrow().iter().any(|sandbox| sandbox.uid == uid) {
            true => Ok(()),
            // The cause of a panic can be another pod, so this one is admitted.
            false => contain::run(Unit::Pod, || {
                podlife::admit(&assignment.pod, others.iter().map(|other| &other.pod), &here)
            })
            .unwrap_or(Ok(())),
        };
        podlife::seal(&mut assignment.pod, &verdict, shared.now());
        if let Err(rejection) = verdict {
            tracing::info!(pod = assignment.pod.text("metadata.name"), why = rejection.message, "pod admission denied");
            shared.events.about_pod(&assignment.pod, Event::warning(&rejection.reason, &rejection.message), "");
        }
    }
    let (sender, receiver) = watch::channel(assignment);
    pods.insert(uid.clone(), sender);
    let (tasks, shared) = (&shared.pod_tasks, shared.clone());
    tasks.spawn(async move {
        broken::live(&shared, receiver).await;
        shared.pods.lock().remove(&uid);
        shared.pods.save(&uid);
        shared.pods.remove_unused_objects();
    });
    true
}

/// Only the scheduler reads these, and they can take most of a pod's memory.
const SCHEDULER_FIELDS: [&str; 3] =
    ["spec.affinity.podAffinity", "spec.affinity.podAntiAffinity", "spec.topologySpreadConstraints"];

/// What a message says, as far as it can be read.
#[derive(Debug, Default)]
struct Heard {
    assignments: Vec<Assignment>,
    /// Every pod that is named, whether all of it could be read or not.
    present: Vec<String>,
    /// What could not be read.
    damaged: Vec<String>,
}

fn hear(changed: &[pb::Assignment], inbox: &Inbox) -> Heard {
    let mut heard = Heard::default();
    for item in changed {
        let mut pod = match serde_json::from_slice::<Value>(&item.pod) {
            Ok(pod) if !pod.text("metadata.uid").is_empty() => pod,
            Ok(_) => {
                heard.damaged.push("pod has no uid".into());
                continue;
            }
            Err(error) => {
                heard.damaged.push(format!("invalid pod: {error}"));
                continue;
            }
        };
        for field in SCHEDULER_FIELDS {
            pod.remove_at(field);
        }
        heard.present.push(pod.text("metadata.uid").into());
        let Some(shared) = inbox.resolve(&item.shared) else {
            heard.damaged.push(format!("missing object referenced by pod {}", pod.text("metadata.name")));
            continue;
        };
        match item.objects.iter().map(|bytes| serde_json::from_slice(bytes)).collect() {
            Ok(objects) => heard.assignments.push(Assignment { pod, objects, shared, ..Assignment::default() }),
            Err(error) => {
                heard.damaged.push(format!("invalid object referenced by pod {}: {error}", pod.text("metadata.name")))
            }
        }
    }
    // As they were made: of two that do not both fit, the elder has the place.
    let age = |a: &Assignment| (a.pod.text("metadata.creationTimestamp").to_string(), a.uid());
    heard.assignments.sort_by_key(age);
    heard
}

/// Acts on assignments from a session; older ones than those acted on are ignored.
pub(crate) async fn accept(shared: &Arc<Shared>, message: pb::Assignments, inbox: &Inbox) {
    let (epoch, revision) = *shared.connection.newest.lock();
    // A session opens with a linearizable read, which can be older only if the masters have lost writes.
    let is_reverted = message.complete && message.epoch == epoch && message.revision < revision;
    if is_reverted {
        let why = format!(
            "The masters have gone back from revision {revision} to {}, so their disks were reverted to older copies, \
             and writes were lost",
            message.revision
        );
        tracing::error!(why, "following masters that have lost writes");
        shared.events.about_node(Event::warning("MastersReverted", &why));
    }
    let is_new_epoch = message.epoch > epoch || is_reverted;
    {
        let mut newest = shared.connection.newest.lock();
        let order = (message.epoch, message.revision);
        if order < *newest && !is_reverted {
            tracing::warn!(?order, newest = ?*newest, "ignoring stale assignments");
            return;
        }
        *newest = order;
    }
    // Before anything is done for these masters: those they replaced are not to be obeyed any more. Looked at
    // with each session, as what is on disk may be older than the file, damaged, or was not to be written once.
    let is_kept = || epoch::kept(&shared.options.dir) == Ok(Some(message.epoch));
    if message.complete
        && !is_kept()
        && let Err(error) = epoch::keep(&shared.options.dir, message.epoch)
    {
        tracing::warn!(%error, "failed to save the cluster epoch to disk");
    }
    if !message.node_labels.is_empty() {
        let labels = message.node_labels.into_iter().map(|(key, value)| (key.into(), value.into()));
        *shared.node.labels.lock() = Some(labels.collect());
    }
    let Heard { assignments, present, damaged } = hear(&message.changed, inbox);
    for what in &damaged {
        tracing::error!(what, "cannot decode an assignment; its running containers are left unchanged");
        shared
            .events
            .about_node(Event::warning("AssignmentUnreadable", format!("Cannot decode an assignment: {what}")));
    }
    // A set with an unreadable pod does not say which pods are not in it: nobody is taken to be gone.
    let whole = message.complete && damaged.is_empty();
    let gone: Vec<String> = match message.complete {
        true if !whole => Vec::new(),
        true => shared.pods.lock().keys().filter(|uid| !present.contains(uid)).cloned().collect(),
        false => message.removed,
    };
    // Before anybody new is admitted: their places are free.
    for uid in gone {
        if let Some(sender) = shared.pods.lock().get(&uid) {
            sender.send_modify(|assignment| assignment.removed = true);
        }
        shared.pods.save(&uid);
    }
    assignments.into_iter().for_each(|assignment| assign(shared, assignment));
    if whole || !message.released.is_empty() {
        shared.pods.remove_unused_objects();
    }
    if is_new_epoch {
        // Each tells these masters how it is, also what the old ones have acknowledged.
        shared.pods.lock().values().for_each(|sender| sender.send_modify(|_| ()));
    }
    if whole {
        remove_strays(shared).await;
        crate::pod::twins::settle(shared, message.epoch);
        // A volume can have millions of files, and the session must not wait for them.
        let shared = shared.clone();
        drop(crate::tasks::off_thread(move || remove_leavings(&shared)));
    }
}

/// Sandboxes that belong to no assigned pod: left by a pod that went while we were away.
async fn remove_strays(shared: &Arc<Shared>) {
    shared.refresh().await;
    let worlds = shared.worlds.borrow().clone();
    for sandbox in worlds.iter() {
        if shared.pods.lock().contains_key(&sandbox.uid) {
            continue;
        }
        tracing::info!(pod = %sandbox.name, namespace = %sandbox.namespace, "stopping a pod that is no longer assigned");
        let pod = json!({
            "metadata": {"name": sandbox.name, "namespace": sandbox.namespace, "uid": sandbox.uid},
            "spec": {"containers": []},
        });
        assign(shared, Assignment { pod, removed: true, ..Assignment::default() });
    }
}

/// Volumes, logs and files of pods that nobody knows any more: of one whose clean-up was cut short, say.
fn remove_leavings(shared: &Shared) {
    for dir in [
        paths::volumes_dir(&shared.options.dir),
        paths::logs_dir(&shared.options.dir),
        paths::messages_dir(&shared.options.dir),
        kept::folder(&shared.options.dir),
    ] {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
            // A uid has no dots; a file that is damaged, or half written, has more of them.
            let uid = name.trim_start_matches('.').split('.').next().unwrap_or_default();
            if !is_uid(uid) || shared.pods.lock().contains_key(uid) || crate::logs::retention::is_retained(&path) {
                continue;
            }
            let removed = if path.is_symlink() && path.starts_with(paths::logs_dir(&shared.options.dir)) {
                runtime::host_logs::remove(&path)
            } else if path.is_dir() {
                volumes::remove(&path)
            } else {
                std::fs::remove_file(&path)
            };
            if let Err(error) = removed {
                tracing::warn!(%error, path = %path.display(), "failed to remove leftover pod files");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(pod: &str, objects: &[&str]) -> pb::Assignment {
        let objects = objects.iter().map(|text| text.as_bytes().to_vec().into()).collect();
        pb::Assignment { pod: pod.as_bytes().to_vec().into(), objects, shared: Vec::new() }
    }

    #[test]
    fn the_cluster_can_only_end_a_pod() {
        for (known, told, expected) in
            [("Running", "Pending", None), ("Running", "Failed", Some("Failed")), ("Succeeded", "Failed", None)]
        {
            let [known, told] = [known, told].map(|phase| json!({"status": {"phase": phase}}));
            assert_eq!(final_status(Pod::of(&known), Pod::of(&told)), expected.map(|phase| json!({"phase": phase})));
        }
    }

    #[test]
    fn only_the_node_affinity_of_a_pod_is_held() {
        let pod = r#"{"metadata": {"uid": "u"}, "spec": {"affinity": {"podAffinity": {}, "nodeAffinity": {}}}}"#;
        let heard = hear(&[told(pod, &[])], &Inbox::default());
        assert_eq!(*heard.assignments[0].pod.at("spec.affinity"), json!({"nodeAffinity": {}}));
    }

    #[test]
    fn what_cannot_be_read_is_told_and_counts_as_there_where_it_has_a_name() {
        let heard = hear(
            &[
                told(r#"{"metadata": {"uid": "young", "creationTimestamp": "2026-01-02T00:00:00Z"}}"#, &[]),
                told(r#"{"metadata": {"uid": "old", "creationTimestamp": "2026-01-01T00:00:00Z"}}"#, &["{}"]),
                told(r#"{"metadata": {"uid": "half"}}"#, &["{"]),
                told("{", &[]),
                told("{}", &[]),
            ],
            &Inbox::default(),
        );
        assert_eq!(heard.present, ["young", "old", "half"]);
        assert_eq!(heard.assignments.iter().map(Assignment::uid).collect::<Vec<_>>(), ["old", "young"]);
        assert_eq!(heard.damaged.len(), 3, "{:?}", heard.damaged);
    }

    #[test]
    fn only_a_uid_names_the_leftovers_of_a_pod() {
        assert!(is_uid(&stdx::Rng::new(1).uuid()));
        assert!(!["database", "", "lost+found", "postgres-data-base-back-up2026123101"].into_iter().any(is_uid));
    }
}
