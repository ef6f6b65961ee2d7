//! The marks on a node that is being emptied. `resume` removes only what the drain has set. Pure.

use crate::application::Application;
use anyhow::{Context, Result};
use objects::maintenance::DRAINED;
use objects::views::{Node, Object};
use objects::{Value, json};
use serde::{Deserialize, Serialize};
use volume_moves::RETIRING;

const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The value of `DRAINED`: how things were before the first run.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    was_cordoned: bool,
    was_excluded: bool,
    pub(crate) applications: Vec<Application>,
}

pub(crate) fn is_drained(node: &Value) -> bool {
    Object::of(node).annotation(DRAINED).is_some()
}

impl Record {
    pub(crate) fn new(node: &Value, applications: Vec<Application>) -> Record {
        let was_excluded = Object::of(node).label(EXCLUDED).is_some();
        Record { was_cordoned: Node::of(node).spec().unschedulable(), was_excluded, applications }
    }

    pub(crate) fn of(node: &Value) -> Result<Option<Record>> {
        let node = Object::of(node);
        objects::stored::parse(DRAINED, node.annotation(DRAINED)).with_context(|| format!("node {}", node.name()))
    }

    /// The patch that cordons the node, and withdraws its addresses.
    pub(crate) fn start(&self, node: &Value) -> Value {
        let label = Object::of(node).label(EXCLUDED).unwrap_or("true");
        let annotations = json!({DRAINED: json!(self).to_string(), RETIRING: "true"});
        json!({"metadata": {"labels": {EXCLUDED: label}, "annotations": annotations}, "spec": {"unschedulable": true}})
    }

    /// The patch that undoes `start`, except for the record.
    pub(crate) fn reopen(&self) -> Value {
        let labels = if self.was_excluded { json!({}) } else { json!({EXCLUDED: null}) };
        let spec = if self.was_cordoned { json!({}) } else { json!({"unschedulable": null}) };
        json!({"metadata": {"labels": labels, "annotations": {RETIRING: null}}, "spec": spec})
    }

    pub(crate) fn removal() -> Value {
        json!({"metadata": {"annotations": {DRAINED: null}}})
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::patch::merge_patch;

    #[test]
    fn a_drain_is_undone_and_a_cordon_of_the_user_stays() {
        for spec in [json!({}), json!({"unschedulable": true})] {
            let original = json!({"metadata": {"labels": {}, "annotations": {}}, "spec": spec});
            let mut node = original.clone();
            merge_patch(&mut node, &Record::new(&original, Vec::new()).start(&original)).unwrap();
            let record = Record::of(&node).unwrap().unwrap();
            merge_patch(&mut node, &record.reopen()).unwrap();
            merge_patch(&mut node, &Record::removal()).unwrap();
            assert_eq!(node, original);
        }
    }
}
