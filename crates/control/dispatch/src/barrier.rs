//! The barrier that a worker waits at before it stops a pod: every Ready worker has applied a revision of the feed.

use crate::Hub;
use objects::kinds::node::{CAPABILITY_NETWORK, Summary};
use objects::{Revision, registry};
use state::View;
use std::collections::BTreeSet;
use std::time::Duration;
use store::Store;

/// The worker gives up after the same time.
const WAIT_MAX: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);

fn required(view: &View) -> BTreeSet<String> {
    let is_required = |node: &Summary| node.ready == "True" && node.has_capability(CAPABILITY_NETWORK);
    view.list(registry::NODE, "", None)
        .filter(|node| is_required(&Summary::of(node)))
        .map(|node| node.key.name.to_string())
        .collect()
}

impl Hub {
    /// The nodes with a session on this master that have applied the feed up to `revision`.
    pub(crate) fn settled_here(&self, view: &View, revision: Revision) -> Vec<String> {
        if view.revision() < revision {
            return Vec::new();
        }
        let mut router = self.router.lock();
        router.advance(view);
        router.settled(revision).cloned().collect()
    }

    /// Returns whether all Ready workers, on any master, applied the feed up to `revision` in time.
    pub async fn barrier(&self, store: &Store, revision: Revision) -> bool {
        let mut waiting = required(&store.view());
        let peers = self.peers.lock().clone();
        let poll = async {
            loop {
                let here = BTreeSet::from_iter(self.settled_here(&store.view(), revision));
                waiting = &waiting - &here;
                if let Some(peers) = peers.as_ref().filter(|_| !waiting.is_empty()) {
                    waiting = &waiting - &BTreeSet::from_iter(peers.settled(revision).await);
                }
                if waiting.is_empty() {
                    return;
                }
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(WAIT_MAX, poll).await.is_ok()
    }
}
