//! Finds the node for which a pod must wait after a restore. `objects::settling` describes the protocol.

use objects::kinds::node::{CAPABILITY_DETACHED, Summary};
use objects::views::{Object, Pod};
use objects::{Key, Record, Value, registry, settling, storage};
use state::View;
use std::sync::Arc;

/// Whether a node can still run pods of an earlier epoch. An epoch is the time of its start, in milliseconds.
fn is_unsettled(node: &Record, epoch: u64) -> bool {
    let summary = Summary::of(node);
    let is_in_backup = node.header.created.is_none_or(|created| created.0.unsigned_abs() < epoch);
    summary.settled_epoch < epoch
        && !summary.boot_id.is_empty()
        && !summary.has_capability(CAPABILITY_DETACHED)
        && !summary.is_out_of_service
        && (is_in_backup || summary.ready == "True")
}

/// Another node that can still run a pod with the same identity or the same exclusive claim.
pub(crate) fn awaited<'a>(pod: Pod, view: &'a View, epoch: u64) -> Option<&'a Arc<Record>> {
    if epoch <= 1 {
        return None;
    }
    let get = |key: &Key| view.get(key).map(|record| record.value());
    let mut claims: Vec<Value> = storage::claims_of(pod).iter().filter_map(|used| get(&used.claim)).collect();
    claims.iter_mut().for_each(|claim| Object::edit(claim).kind().set("PersistentVolumeClaim"));
    let tree = pod.tree();
    let is_unique = settling::has_identity(&tree) || !settling::exclusive_claims(&tree, &claims).is_empty();
    // A twin of a pinned pod is on the same worker, which waits for it.
    if !is_unique || storage::is_pinned(&tree, get) {
        return None;
    }
    view.list(registry::NODE, "", None)
        .find(|node| node.key.name != pod.spec().node_name() && is_unsettled(node, epoch))
}
