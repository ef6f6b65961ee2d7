//! Sends a worker the built-in volumes that it must create or delete, and records what it has done.

use crate::{Changes, jobs, transact};
use front::Front;
use objects::storage::{SELECTED_NODE, TASK};
use objects::{Key, Record, Revision, ValueExt, registry};
use protos::dispatch as pb;
use state::{Op, View};

/// The pending task of a PersistentVolume, and the node that must perform it.
pub fn task_of(record: &Record) -> Option<(String, pb::VolumeTask)> {
    let delete = record.header.labels.get(TASK)? == "delete";
    let volume = record.value();
    // The label alone is not enough: it can be left over from before a change of the policy, or be set by hand.
    let is_reclaimed = volume.text("spec.persistentVolumeReclaimPolicy") == "Delete"
        && volume.text("status.phase") == "Released"
        && !volume.text("spec.claimRef.uid").is_empty();
    if delete && !is_reclaimed {
        return None;
    }
    let (name, uid) = (record.key.name.to_string(), record.header.uid.to_string());
    let task = pb::VolumeTask { name, uid, handle: volume.text("spec.csi.volumeHandle").into(), delete };
    Some((volume.annotation(SELECTED_NODE)?.into(), task))
}

/// What one session has been sent.
#[derive(Default)]
pub struct Sent {
    position: Option<Revision>,
    sent: pb::VolumeTasks,
}

impl Sent {
    /// The new list, if it differs from the last one. A session starts with an empty list.
    pub fn due(&mut self, view: &View, node: &str) -> Option<pb::VolumeTasks> {
        let is_quiet = |position: Revision| {
            jobs::kinds(view).all(|kind| {
                view.events_after(kind, position).is_ok_and(|events| {
                    !events
                        .iter()
                        .flat_map(|event| [&event.old, &event.new])
                        .flatten()
                        .any(|record| may_have_work(record))
                })
            })
        };
        if self.position.replace(view.revision()).is_some_and(is_quiet) {
            return None;
        }
        let volumes = view.list(registry::PERSISTENT_VOLUME, "", None);
        let tasks =
            volumes.filter_map(|volume| task_of(volume)).filter(|(owner, _)| owner == node).map(|(_, task)| task);
        let jobs = jobs::of_node(view, node).map(|job| objects::json!(job).to_string().into());
        let due = pb::VolumeTasks { tasks: tasks.collect(), jobs: jobs.collect() };
        if std::mem::replace(&mut self.sent, due.clone()) == due { None } else { Some(due) }
    }
}

fn may_have_work(record: &Record) -> bool {
    record.header.labels.contains_key(TASK) || !jobs::nodes_of(record).is_empty()
}

pub async fn done(front: &Front, node: &str, task: &pb::VolumeTask) -> Result<(), String> {
    let decide = |changes: &mut Changes| {
        let Some(record) = changes.view.get(&Key::new(registry::PERSISTENT_VOLUME, "", &task.name)) else {
            return Ok(());
        };
        if task_of(record).is_none_or(|(owner, pending)| owner != node || pending != *task) {
            return Ok(());
        }
        if task.delete {
            changes.txn.ops.push(Op::Delete { key: record.key.clone(), assumed: record.header.revision });
        } else {
            let mut volume = record.value();
            volume.object("metadata.labels").remove(TASK);
            changes.update(record, volume);
        }
        Ok(())
    };
    transact(front, decide).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn only_a_released_volume_with_the_delete_policy_is_deleted() {
        for (policy, phase, claim, is_due) in [
            ("Delete", "Released", "u", true),
            ("Retain", "Released", "u", false),
            ("Delete", "Bound", "u", false),
            ("Delete", "Released", "", false),
        ] {
            let volume = json!({
                "metadata": {"name": "v", "labels": {TASK: "delete"}, "annotations": {SELECTED_NODE: "a"}},
                "spec": {"persistentVolumeReclaimPolicy": policy, "claimRef": {"uid": claim}},
                "status": {"phase": phase},
            });
            let record =
                Record::restore(Key::new(registry::PERSISTENT_VOLUME, "", "v"), Revision(1), volume.to_string().into())
                    .unwrap();
            assert_eq!(task_of(&record).is_some(), is_due, "{volume}");
        }
    }
}
