//! Renews the leases of pods with `balsa.dev/fence-after`. `objects::fence` describes the protocol.

use crate::intake;
use objects::{Record, fence};
use protos::dispatch as pb;
use state::View;

/// `view` must come from a linearizable read that started after `request` arrived.
pub(crate) fn renew(view: &View, node: &str, boot_id: &str, request: pb::Renew) -> pb::Renewal {
    let is_renewed = |pod: &Record| pod.annotation(fence::AFTER).is_some() && pod.annotation(fence::MARK).is_none();
    let is_current = intake::is_boot(view, node, boot_id);
    let pods = view.pods_of_node(node).filter(|pod| is_current && is_renewed(pod));
    pb::Renewal { sent_ms: request.sent_ms, uids: pods.map(|pod| pod.header.uid.to_string()).collect() }
}
