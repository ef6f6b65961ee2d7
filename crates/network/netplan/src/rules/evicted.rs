//! Refuses connections to the evicted pods of lost nodes.

use super::Context;
use crate::nft::Family;
use crate::planner::Contribution;

pub(super) const SET: &str = "evicted";

pub(crate) fn plan(context: Context, out: &mut Contribution) {
    // A worker that returns learns of its own evictions, and lets those pods finish.
    for pod in context.cluster.evicted.values().filter(|pod| pod.node != context.local.node) {
        if pod.is_terminating && !context.cluster.is_unresponsive(&pod.node) {
            continue;
        }
        let Some(node) = context.cluster.nodes.get(&pod.node) else { continue };
        for address in pod.addresses.iter().filter(|address| context.has(Family::of(**address))) {
            // A worker reports its pods' addresses, and could name those of other pods.
            if node.pod_cidrs.iter().any(|subnet| subnet.contains(address) && *address > subnet.network()) {
                out.items.element(Family::of(*address), SET, address, "");
                out.evicted.insert(*address, ());
            }
        }
    }
}
