//! Routes each change of the state to the sessions that it concerns, once per master.
//!
//! A session is woken only for its own node, its own pods and what they refer to, and for the feed.

mod labelled;
mod log;
mod peers;
mod reader;

use crate::feed::{self, Feed};
use crate::volumes;
use log::Log;
use objects::{Key, Revision, registry};
use peers::{Interest, Peers};
use protos::dispatch as pb;
use reader::Reader;
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// A master sends about this many increments per second at most. In a large cluster, changes then wait for each other.
const INCREMENTS_PER_SECOND: u32 = 3_000;

/// (node, session number).
pub(crate) type SessionId = (String, u64);

/// The kinds whose changes can concern a session.
pub(crate) fn kinds(view: &View) -> impl Iterator<Item = objects::KindId> + use<> {
    feed::KINDS
        .into_iter()
        .chain([registry::PERSISTENT_VOLUME_CLAIM, registry::PERSISTENT_VOLUME, registry::SERVICE_ACCOUNT])
        .chain(gateway::kind_ids(view))
        .chain(volumes::snapshot_kind(view))
}

#[derive(Default)]
pub(crate) struct Router {
    /// The revision up to which changes are routed; `None` while there are no sessions.
    position: Option<Revision>,
    feed: Feed,
    log: Log,
    peers: Peers,
    routes: BTreeMap<SessionId, Route>,
    /// The sessions that get the feed.
    attached: BTreeSet<SessionId>,
    /// The sessions whose pods refer to an object.
    referrers: BTreeMap<Key, BTreeSet<SessionId>>,
}

/// What a session waits for.
#[derive(Default)]
pub(crate) struct Wake {
    /// Its node, its pods or what they refer to.
    pub(crate) own: Notify,
    pub(crate) feed: Notify,
}

struct Route {
    wake: Arc<Wake>,
    references: BTreeSet<Key>,
    /// `None` for a hollow worker that does not read the feed.
    reader: Option<Reader>,
}

impl Router {
    pub(crate) fn is_idle(&self) -> bool {
        self.routes.is_empty()
    }

    /// `known` is `None` for a session without the feed.
    pub(crate) fn add(&mut self, id: SessionId, known: Option<pb::FeedDigests>) -> Arc<Wake> {
        let wake = Arc::new(Wake::default());
        let reader = known.map(Reader::new);
        if reader.is_some() {
            self.attached.insert(id.clone());
        }
        self.routes.insert(id, Route { wake: wake.clone(), references: BTreeSet::new(), reader });
        wake
    }

    pub(crate) fn remove(&mut self, id: &SessionId) {
        self.attached.remove(id);
        self.refer(id, &BTreeSet::new());
        if let Some(reader) = self.routes.remove(id).and_then(|route| route.reader) {
            self.peers.subscribe(id, &reader.interest, &Interest::new());
        }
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
            self.routes.values().for_each(|route| route.wake.own.notify_one());
        }
        let mut is_for_all = false;
        for entry in self.feed.update(view, changed) {
            self.peers.apply(&entry, |id, pod| {
                if let Some(Route { wake, reader: Some(reader), .. }) = self.routes.get_mut(id) {
                    reader.due_pods.insert(pod.clone());
                    reader.newest = view.revision();
                    wake.feed.notify_one();
                }
            });
            is_for_all |= netplan::Cluster::shard_of(&entry.key).is_some();
            self.log.push(entry);
        }
        if !is_for_all {
            return;
        }
        for route in self.routes.values_mut() {
            if let Some(reader) = &mut route.reader {
                reader.newest = view.revision();
                route.wake.feed.notify_one();
            }
        }
    }

    /// Returns the keys that changed after `position`; `None` if the history no longer has them all.
    fn wake_concerned(&self, view: &View, position: Revision) -> Option<BTreeSet<Key>> {
        let wake_node = |node: &str| {
            self.routes
                .range((node.to_string(), 0)..=(node.to_string(), u64::MAX))
                .for_each(|(_, route)| route.wake.own.notify_one());
        };
        let wake_referrers = |key: &Key| {
            let sessions = self.referrers.get(key).into_iter().flatten();
            sessions.filter_map(|id| self.routes.get(id)).for_each(|route| route.wake.own.notify_one());
        };
        let mut changed = BTreeSet::new();
        for kind in kinds(view) {
            for event in view.events_after(kind, position).ok()? {
                let versions = [&event.old, &event.new].into_iter().flatten();
                match kind {
                    registry::POD => versions.filter_map(|pod| pod.header.node_name.as_deref()).for_each(wake_node),
                    registry::NODE => {
                        wake_node(&event.key.name);
                        wake_referrers(&event.key);
                    }
                    _ => {
                        if kind.is_custom()
                            || [registry::PERSISTENT_VOLUME, registry::PERSISTENT_VOLUME_CLAIM].contains(&kind)
                        {
                            let nodes = versions.flat_map(|record| volumes::nodes_of(record));
                            nodes.for_each(|node| wake_node(&node));
                        }
                        wake_referrers(&event.key);
                    }
                }
                changed.extend((feed::KINDS.contains(&kind) || kind.is_custom()).then(|| event.key.clone()));
            }
        }
        Some(changed)
    }

    /// The policies that select a session's pods must be looked up again.
    pub(crate) fn pods_changed(&mut self, id: &SessionId) {
        if let Some(reader) = self.routes.get_mut(id).and_then(|route| route.reader.as_mut()) {
            reader.generation = None;
        }
    }

    /// The next message of the feed that a session has not been sent. `view` has the pods that it is assigned.
    pub(crate) fn take_feed(&mut self, id: &SessionId, epoch: u64, view: &View) -> Option<pb::Feed> {
        let reader = self.routes.get_mut(id)?.reader.as_mut()?;
        let feed = reader.take(id, &mut self.log, &mut self.peers, view)?;
        let revision = self.position.unwrap_or_default();
        if feed.complete {
            reader.newest = revision;
        }
        Some(pb::Feed { epoch, revision: revision.0, ..feed })
    }

    /// How long a session waits between increments, unless its own pods change.
    pub(crate) fn pause(&self) -> Duration {
        let pause = Duration::from_secs(self.attached.len() as u64) / INCREMENTS_PER_SECOND;
        pause.min(Duration::from_secs(1))
    }

    pub(crate) fn set_applied(&mut self, id: &SessionId, revision: Revision) {
        if let Some(reader) = self.routes.get_mut(id).and_then(|route| route.reader.as_mut()) {
            reader.applied = revision;
        }
    }

    /// The nodes that have put every change up to `revision` into effect. The router must have advanced to it.
    pub(crate) fn settled(&self, revision: Revision) -> impl Iterator<Item = &String> {
        let is_settled = move |reader: &Reader| reader.is_settled(revision);
        self.routes
            .iter()
            .filter(move |(_, route)| route.reader.as_ref().is_some_and(is_settled))
            .map(|((node, _), _)| node)
    }
}

#[cfg(test)]
mod tests;
