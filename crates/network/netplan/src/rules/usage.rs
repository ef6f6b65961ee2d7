//! Records which nodes the Services and the proxy send to, so that the worker probes only those.

use super::{Context, of_family};
use crate::nft::{Family, Items};
use crate::suspicion::USED_SET;

/// The chain to jump to with a packet whose destination is final.
pub(super) const CHAIN: &str = "note_use";
/// A node counts as used for this long after its last connection.
const USED_SECONDS: u32 = 30;

pub(super) fn plan(context: Context, f: Family, items: &mut Items) {
    items.set(f, USED_SET, format!("type {}; flags dynamic,timeout; timeout {USED_SECONDS}s", f.address_type()));
    let mut lines = vec![format!("{f} daddr @nodes update @{USED_SET} {{ {f} daddr }}")];
    let subnets = context.cluster.nodes.values().flat_map(|node| &node.pod_cidrs);
    let smallest = subnets.filter(|subnet| Family::of(subnet.addr()) == f).max_by_key(|subnet| subnet.prefix_len());
    if let Some(mask) = smallest.map(|subnet| subnet.netmask()) {
        let pods = of_family(&context.cluster.settings.pod_cidrs, f);
        lines.extend(pods.iter().map(|pods| format!("{f} daddr {pods} update @{USED_SET} {{ {f} daddr & {mask} }}")));
    }
    items.chain(f, CHAIN, &lines);
}
