//! Greetings: every second each master calls each other. That keeps connections open which a change of leaders needs at
//! once, and tells what has been applied, so that a master whose state is another one ends.

use super::{Failure, Inner};
use crate::aside::aside;
use crate::disk::{Batch, Disk, OUTVOTED};
use crate::hashes::Hashes;
use crate::transport::{Lane, PeerReply, PeerRequest};
use crate::types::Member;
use openraft::async_runtime::WatchReceiver;
use protos::raft as pb;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior};

/// Between two greetings; one that takes longer is given up.
const EVERY: Duration = Duration::from_secs(1);
/// What a member has told counts for so long.
const TOLD_MAX: Duration = Duration::from_secs(3);
/// The disk has so long to take the last word of a master that ends.
const MARK_MAX: Duration = Duration::from_secs(2);

/// Greets all other members until this master ends.
pub(super) async fn keep(inner: Weak<Inner>) {
    let mut ticks = tokio::time::interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(inner) = inner.upgrade() else { return };
        inner.greet_members().await;
    }
}

impl Inner {
    /// On each lane that a change of leaders needs at once: a connection that is there already spares it a TLS handshake.
    /// A snapshot may wait for its own.
    async fn greet_members(&self) {
        let mut others = self.members();
        let own = self.own_progress();
        self.progress.lock().next_round(|id| others.contains_key(id));
        self.progress.lock().note(self.id, Some(own), own.now_ms.unwrap_or(0));
        others.remove(&self.id);
        self.transport.keep_only(&others.values().map(|member| member.peer_addr.clone()).collect());
        let has_say = !self.outvoted.load(Ordering::Relaxed);
        let applied = has_say.then(|| self.machine.hashes().tell(self.id));
        let lanes = [(Lane::Replication, None), (Lane::Heartbeat, None), (Lane::Client, applied)];
        let greet = |(id, member)| lanes.clone().map(|(lane, applied)| self.greet(lane, id, member, applied));
        futures::future::join_all(others.iter().flat_map(greet)).await;
    }

    async fn greet(&self, lane: Lane, id: &u64, member: &Member, applied: Option<pb::Applied>) {
        let request = PeerRequest::Greet(pb::GreetRequest { to: Some(self.to(*id)), applied });
        let response = match self.transport.call(lane, &member.peer_addr, request, EVERY).await {
            Ok(PeerReply::Greet(response)) => Some(response),
            Ok(_) => None,
            Err(error) => {
                tracing::debug!(master = %member.name, ?lane, %error, "keepalive to peer failed");
                None
            }
        };
        // The other lanes can be busy.
        if lane == Lane::Heartbeat {
            self.progress.lock().note(*id, response, (self.clock)().0);
        }
    }

    /// Compares what another member has applied with what this one has. When a majority of the voters agrees on something
    /// else, this one ends and does not start again: it would answer with what nobody has written. Those go on, and have a
    /// quorum without it.
    pub(super) fn compare(self: &Arc<Self>, applied: pb::Applied) {
        let id = applied.node_id;
        let Some(member) = self.members().remove(&id).filter(|_| id != self.id) else { return };
        let Some(theirs) = Hashes::told(applied) else { return };
        let own = self.machine.hashes();
        let differs = own.differs(&theirs);
        let mut told = self.told.lock();
        let before = told.insert(id, (Instant::now(), theirs));
        let Some(end) = differs else { return };
        if before.is_none_or(|(_, before)| own.differs(&before).is_none()) {
            tracing::error!(
                master = %member.name,
                upto = end,
                "the peer's applied state differs from this master's. A master that disagrees with a majority exits; \
                 if both keep running, see \"Damaged disks\" in docs/operations/runbooks.md"
            );
        }
        // Who has ended since has no say: of two that are faulty, both would end.
        told.retain(|_, (at, _)| at.elapsed() < TOLD_MAX);
        let voters: BTreeSet<u64> = self.raft.metrics().borrow_watched().membership_config.voter_ids().collect();
        let others: Vec<&Hashes> =
            told.iter().filter(|(id, _)| voters.contains(id)).map(|(_, (_, hashes))| hashes).collect();
        if let Some(upto) = own.outvoted(&others, voters.len())
            && !self.outvoted.swap(true, Ordering::Relaxed)
        {
            tokio::spawn(end_for_good(self.clone(), OUTVOTED, Failure::Outvoted { upto }));
        }
    }
}

/// Writes down that this master must not start again, if its disk takes that in time, and ends it.
pub(super) async fn end_for_good(inner: Arc<Inner>, marker: &'static [u8], why: Failure) {
    let (disk, mut batch) = (inner.disk.clone(), Batch::default());
    batch.put(marker, why.to_string());
    match tokio::time::timeout(MARK_MAX, aside(move || disk.write(batch, true))).await {
        Ok(Ok(Ok(()))) => {}
        Ok(Ok(Err(error))) => {
            tracing::error!(%error, "failed to write the marker that prevents this master from restarting")
        }
        Ok(Err(_)) | Err(_) => {
            tracing::error!("the disk is stalled; cannot write the marker that prevents this master from restarting")
        }
    }
    inner.refused.send_replace(Some(why));
}
