//! What a new session would be sent, for generated tests.

use crate::assigned::Assigned;
use crate::feed::Feed;
use crate::tokens::Issuer;
use protos::dispatch as pb;
use state::View;

/// The assignments of a worker of this version, without tokens.
pub fn assignments(view: &View, node: &str) -> Vec<pb::Assignments> {
    let mut assigned = Assigned::in_epoch(node, 1);
    assigned.can_share = true;
    assigned.due(view, Issuer { authenticator: None, now: view.stamp() }).into_parts(pb::Assignments::default())
}

/// The entries of the feed, in the order in which a worker applies them.
pub fn feed(view: &View) -> Vec<pb::FeedEntry> {
    Feed::default().update(view, None)
}
