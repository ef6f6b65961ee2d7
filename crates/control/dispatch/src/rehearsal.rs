//! The steps of a session without its connection, for generated tests and the cost gate.

use crate::assigned::Assigned;
use crate::feed::Feed;
use crate::tokens::Issuer;
use authn::Authenticator;
use front::Front;
use objects::Status;
use protos::dispatch as pb;
use state::View;

/// The master's side of the session with a worker of this version.
pub struct Session {
    node: String,
    assigned: Assigned,
    authenticator: Authenticator,
}

impl Session {
    pub fn new(node: &str) -> Session {
        Session { node: node.into(), assigned: Assigned::in_epoch(node, 1), authenticator: Authenticator::default() }
    }

    /// The assignments that have changed since the last call.
    pub fn assignments(&mut self, view: &View) -> Vec<pb::Assignments> {
        self.assigned
            .due(view, Issuer { authenticator: &self.authenticator, now: view.stamp() })
            .into_parts(pb::Assignments::default())
    }

    /// Stores the status of a pod.
    pub async fn report(&self, front: &Front, hello: &pb::Hello, report: &pb::PodStatus) -> Result<(), Status> {
        crate::intake::pod_status(front, &self.node, hello, report).await
    }
}

/// The entries of the feed, in the order in which a worker applies them.
pub fn feed(view: &View) -> Vec<pb::FeedEntry> {
    Feed::default().update(view, None)
}
