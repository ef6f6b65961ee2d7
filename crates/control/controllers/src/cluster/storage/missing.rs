//! A claim whose volume is not on its node: it follows its data to another node, or it is `Lost`.

use super::COMPONENT;
use crate::workloads::workload::{remove_annotation, set_annotation};
use crate::{Context, Plan};
use api::move_plan::{self, is_lost};
use objects::storage::SELECTED_NODE;
use objects::views::PersistentVolume;
use objects::volumes::moves::{FOUND_ON, MISSING, is_moving};
use objects::{Event, Key, Record, json};
use std::sync::Arc;

pub(super) const CONDITION: &str = "DataMissing";

/// A cluster that was restored from before a move has the volume on its old node.
fn follow(claim: &Arc<Record>, stored: &Arc<Record>, node: &str, context: &Context, plan: &mut Plan) {
    let mut volume = stored.value();
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    PersistentVolume::edit(&mut volume).spec().node_affinity().set(json!({"required": {"nodeSelectorTerms": [term]}}));
    set_annotation(&mut volume, SELECTED_NODE, node);
    remove_annotation(&mut volume, MISSING);
    remove_annotation(&mut volume, FOUND_ON);
    let mut object = claim.value();
    set_annotation(&mut object, SELECTED_NODE, node);
    let mut together = Plan::default();
    together.update(stored, volume);
    together.put(claim.key.kind, Some(claim), object);
    // These pods wait for a mount that cannot succeed.
    let pods = move_plan::pods_of(&claim.key.namespace, std::slice::from_ref(&claim.key), context.view);
    for pod in pods.into_iter().filter(|pod| pod.header.node_name.is_some() && pod.header.controller().is_some()) {
        together.delete(pod, None);
    }
    plan.together(together, Vec::new());
    let message = format!("The volume's data is on node {node}, and not on its recorded node");
    plan.tell(claim, COMPONENT, Event::normal("VolumeFound", message), context);
}

/// For a claim whose volume has the annotation `MISSING`.
pub(super) fn reconcile(claim: &Arc<Record>, volume: &Arc<Record>, context: &Context, plan: &mut Plan) {
    let found_on = volume.annotation(FOUND_ON).unwrap_or_default().split(',');
    let holders = Vec::from_iter(found_on.filter(|node| !is_lost(node, context.view)));
    if let ([node], false) = (&holders[..], is_moving(volume.view())) {
        return follow(claim, volume, node, context, plan);
    }
    if claim.header.phase.as_deref() != Some("Lost") {
        let Key { namespace, name, .. } = &claim.key;
        let node = volume.annotation(SELECTED_NODE).unwrap_or_default();
        let message =
            format!("Node {node} does not have the volume's data; run `balsa volume restore {namespace}/{name}`");
        let condition = json!({
            "type": CONDITION, "status": "True", "message": message, "lastTransitionTime": context.now.rfc3339(),
        });
        let mut object = claim.value();
        object["status"] = json!({"phase": "Lost", "conditions": [condition]});
        plan.update(claim, object);
        plan.tell(claim, COMPONENT, Event::warning("ClaimLost", message), context);
    }
}
