//! Routes each change of the state to the sessions that it concerns, once per master.
//!
//! A session is woken only for its own node, its own pods and what they refer to, and for the feed.

use crate::feed::{self, Feed};
use objects::{Key, Revision, registry};
use protos::dispatch as pb;
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;

/// Increments that may wait for one session. A session that is further behind gets a snapshot instead.
const BACKLOG_MAX: usize = 256;

/// (node, session number).
pub(crate) type SessionId = (String, u64);

/// The kinds whose changes can concern a session.
pub(crate) fn kinds(view: &View) -> impl Iterator<Item = objects::KindId> + use<> {
    feed::KINDS
        .into_iter()
        .chain([registry::PERSISTENT_VOLUME_CLAIM, registry::PERSISTENT_VOLUME, registry::SERVICE_ACCOUNT])
        .chain(gateway::kind_ids(view))
}

#[derive(Default)]
pub(crate) struct Router {
    /// The revision up to which changes are routed; `None` while there are no sessions.
    position: Option<Revision>,
    feed: Feed,
    routes: BTreeMap<SessionId, Route>,
    /// The sessions that get the feed or the list of peers.
    attached: BTreeSet<SessionId>,
    /// The sessions whose pods refer to an object.
    referrers: BTreeMap<Key, BTreeSet<SessionId>>,
}

struct Route {
    wake: Arc<Notify>,
    references: BTreeSet<Key>,
    /// `None` for a worker that does not read the feed.
    reader: Option<Reader>,
}

#[derive(Default)]
struct Reader {
    /// The increments that are not sent yet; `None` if a snapshot is due.
    backlog: Option<Vec<(Revision, Arc<[pb::FeedEntry]>)>>,
    /// The revision of the last change that was queued or sent.
    newest: Revision,
    /// The revision that the worker has put into effect.
    applied: Revision,
}

impl Router {
    pub(crate) fn is_idle(&self) -> bool {
        self.routes.is_empty()
    }

    pub(crate) fn add(&mut self, id: SessionId, reads_feed: bool) -> Arc<Notify> {
        let wake = Arc::new(Notify::new());
        let reader = reads_feed.then(Reader::default);
        self.attached.insert(id.clone());
        self.routes.insert(id, Route { wake: wake.clone(), references: BTreeSet::new(), reader });
        wake
    }

    pub(crate) fn detach(&mut self, id: &SessionId) {
        self.attached.remove(id);
    }

    pub(crate) fn remove(&mut self, id: &SessionId) {
        self.detach(id);
        self.refer(id, &BTreeSet::new());
        self.routes.remove(id);
        if self.is_idle() {
            *self = Router::default();
        }
    }

    /// Sets what a session's pods refer to. Returns whether that includes something new, whose latest change may have
    /// been routed without waking the session.
    pub(crate) fn refer(&mut self, id: &SessionId, references: &BTreeSet<Key>) -> bool {
        let Some(route) = self.routes.get_mut(id).filter(|route| route.references != *references) else { return false };
        let before = std::mem::replace(&mut route.references, references.clone());
        for key in before.difference(references) {
            if self.referrers.get_mut(key).is_some_and(|sessions| sessions.remove(id) && sessions.is_empty()) {
                self.referrers.remove(key);
            }
        }
        for key in references.difference(&before) {
            self.referrers.entry(key.clone()).or_default().insert(id.clone());
        }
        !references.is_subset(&before)
    }

    /// Routes the changes up to `view`.
    pub(crate) fn advance(&mut self, view: &View) {
        if self.is_idle() || self.position.is_some_and(|position| position >= view.revision()) {
            return;
        }
        let changed = self.position.replace(view.revision()).and_then(|position| self.wake_concerned(view, position));
        if changed.is_none() {
            self.routes.values().for_each(|route| route.wake.notify_one());
        }
        let entries: Arc<[pb::FeedEntry]> = self.feed.update(view, changed).into();
        let changes_peers =
            || entries.iter().any(|entry| entry.key.starts_with("node/") || entry.key == netplan::Cluster::SETTINGS);
        for id in self.attached.iter().take_while(|_| !entries.is_empty()) {
            let Some(route) = self.routes.get_mut(id) else { continue };
            match &mut route.reader {
                Some(reader) => {
                    reader.newest = view.revision();
                    reader.backlog = reader.backlog.take().filter(|backlog| backlog.len() < BACKLOG_MAX);
                    reader.backlog.iter_mut().for_each(|backlog| backlog.push((view.revision(), entries.clone())));
                }
                None if changes_peers() => {}
                None => continue,
            }
            route.wake.notify_one();
        }
    }

    /// Returns the keys that changed after `position`; `None` if the history no longer has them all.
    fn wake_concerned(&self, view: &View, position: Revision) -> Option<BTreeSet<Key>> {
        let wake_node = |node: &str| {
            self.routes
                .range((node.to_string(), 0)..=(node.to_string(), u64::MAX))
                .for_each(|(_, route)| route.wake.notify_one());
        };
        let mut changed = BTreeSet::new();
        for kind in kinds(view) {
            for event in view.events_after(kind, position).ok()? {
                let versions = [&event.old, &event.new].into_iter().flatten();
                match kind {
                    registry::POD => versions.filter_map(|pod| pod.header.node_name.as_deref()).for_each(wake_node),
                    registry::NODE => wake_node(&event.key.name),
                    _ => {
                        if kind == registry::PERSISTENT_VOLUME {
                            versions
                                .filter_map(|volume| crate::volume_tasks::task_of(volume))
                                .for_each(|(node, _)| wake_node(&node));
                        }
                        let sessions = self.referrers.get(&event.key).into_iter().flatten();
                        sessions.filter_map(|id| self.routes.get(id)).for_each(|route| route.wake.notify_one());
                    }
                }
                changed.extend((feed::KINDS.contains(&kind) || kind.is_custom()).then(|| event.key.clone()));
            }
        }
        Some(changed)
    }

    /// The part of the feed that a session has not been sent, as one message.
    pub(crate) fn take_feed(&mut self, id: &SessionId, epoch: u64) -> Option<pb::Feed> {
        let reader = self.routes.get_mut(id)?.reader.as_mut()?;
        let Some(backlog) = reader.backlog.replace(Vec::new()) else {
            reader.newest = self.position.unwrap_or_default();
            return Some(pb::Feed { epoch, revision: reader.newest.0, complete: true, entries: self.feed.snapshot() });
        };
        let revision = backlog.last()?.0.0;
        let entries = backlog.iter().flat_map(|(_, entries)| entries.iter().cloned()).collect();
        Some(pb::Feed { epoch, revision, complete: false, entries })
    }

    pub(crate) fn set_applied(&mut self, id: &SessionId, revision: Revision) {
        if let Some(reader) = self.routes.get_mut(id).and_then(|route| route.reader.as_mut()) {
            reader.applied = revision;
        }
    }

    /// The nodes that have put every change up to `revision` into effect. The router must have advanced to it.
    pub(crate) fn settled(&self, revision: Revision) -> impl Iterator<Item = &String> {
        let is_settled =
            move |reader: &Reader| reader.backlog.is_some() && reader.applied >= revision.min(reader.newest);
        self.routes
            .iter()
            .filter(move |(_, route)| route.reader.as_ref().is_some_and(is_settled))
            .map(|((node, _), _)| node)
    }
}

#[cfg(test)]
mod tests;
