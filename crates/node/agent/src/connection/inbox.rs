//! Joins the parts of the assignments that one session receives, and holds its shared objects.

use crate::assigned::assignment::SharedObject;
use objects::Value;
use protos::dispatch as pb;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Inbox {
    /// By revision.
    objects: BTreeMap<u64, SharedObject>,
    /// The objects that the pods had when the session began, by ID. They are used instead of a second copy.
    earlier: BTreeMap<String, Arc<Value>>,
    /// The pods in the parts of a message that has not ended.
    changed: Vec<pb::Assignment>,
}

impl Inbox {
    pub(crate) fn new(earlier: BTreeMap<String, Arc<Value>>) -> Inbox {
        Inbox { earlier, ..Inbox::default() }
    }

    /// Returns the message that a part ends.
    pub(crate) fn join(&mut self, mut part: pb::Assignments) -> Option<pb::Assignments> {
        for pb::SharedObject { revision, json } in part.objects.drain(..) {
            let id = format!("{}-{revision}", part.epoch);
            // An object that cannot be parsed is reported with the pods that refer to it.
            let value = self.earlier.remove(&id).or_else(|| serde_json::from_slice(&json).ok().map(Arc::new));
            self.objects.extend(value.map(|value| (revision, SharedObject { id, value })));
        }
        self.changed.append(&mut part.changed);
        if part.more {
            return None;
        }
        self.earlier.clear();
        for revision in &part.released {
            self.objects.remove(revision);
        }
        Some(pb::Assignments { changed: std::mem::take(&mut self.changed), ..part })
    }

    /// The objects with these revisions; `None` if one is missing.
    pub(crate) fn resolve(&self, revisions: &[u64]) -> Option<Vec<SharedObject>> {
        revisions.iter().map(|revision| self.objects.get(revision).cloned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_end_together_and_an_object_is_held_once() {
        let earlier = Arc::new(Value::from("earlier"));
        let mut inbox = Inbox::new([("1-7".to_string(), earlier.clone())].into());
        let object = |revision| pb::SharedObject { revision, json: "{}".into() };
        let part = |objects, more| pb::Assignments {
            epoch: 1,
            objects,
            more,
            changed: vec![Default::default()],
            ..Default::default()
        };
        assert_eq!(inbox.join(part(vec![object(7)], true)), None);
        assert_eq!(inbox.join(part(vec![object(8)], false)).unwrap().changed.len(), 2);
        let resolved = inbox.resolve(&[7, 8, 8]).unwrap();
        assert!(Arc::ptr_eq(&resolved[0].value, &earlier) && Arc::ptr_eq(&resolved[1].value, &resolved[2].value));
        inbox.join(pb::Assignments { released: vec![7], ..Default::default() });
        assert!(inbox.resolve(&[7, 8]).is_none() && inbox.resolve(&[8]).is_some());
    }
}
