//! Sends a worker the built-in volumes that it must create or delete, and records what it has done.

use crate::intake;
use front::Front;
use objects::storage::{SELECTED_NODE, TASK};
use objects::{Key, Record, Revision, ValueExt, registry};
use protos::dispatch as pb;
use state::{Op, View};

/// The pending task of a PersistentVolume, and the node that must perform it.
pub(crate) fn task_of(record: &Record) -> Option<(String, pb::VolumeTask)> {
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
pub(crate) struct Sent {
    position: Option<Revision>,
    tasks: Vec<pb::VolumeTask>,
}

impl Sent {
    /// The new list, if it differs from the last one. A session starts with an empty list.
    pub(crate) fn due(&mut self, view: &View, node: &str) -> Option<pb::VolumeTasks> {
        let kind = registry::PERSISTENT_VOLUME;
        let is_quiet = |position: Revision| view.events_after(kind, position).is_ok_and(|events| events.is_empty());
        if self.position.replace(view.revision()).is_some_and(is_quiet) {
            return None;
        }
        let own = view.list(kind, "", None).filter_map(|volume| task_of(volume)).filter(|(owner, _)| owner == node);
        let tasks: Vec<pb::VolumeTask> = own.map(|(_, task)| task).collect();
        (std::mem::replace(&mut self.tasks, tasks.clone()) != tasks).then_some(pb::VolumeTasks { tasks })
    }
}

pub(crate) async fn done(front: &Front, node: &str, task: &pb::VolumeTask) -> Result<(), store::Error> {
    let decide = |_: &View, record: &Record| {
        if task_of(record).is_none_or(|(owner, pending)| owner != node || pending != *task) {
            return Ok(None);
        }
        if task.delete {
            return Ok(Some(Op::Delete { key: record.key.clone(), assumed: record.header.revision }));
        }
        let mut volume = record.value();
        volume.object("metadata.labels").remove(TASK);
        Ok(api::change(record, volume))
    };
    intake::update(front, &Key::new(registry::PERSISTENT_VOLUME, "", &task.name), decide).await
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
