//! Automatic HTTPS: the leader orders and renews certificates from an ACME CA (RFC 8555), with HTTP-01 challenges.
//!
//! Each step of an order is stored before the CA learns of the next one, so a new leader continues the same order.

mod account;
mod certificate;
mod order;
mod progress;
mod requests;
mod selection;
mod transport;
mod writer;

use edge_config::acme::{self, Issuer};
use front::Front;
use futures::future::{BoxFuture, select_all};
use objects::{Event, Key, KindId, Revision, Timestamp, registry};
use progress::Progress;
use requests::Requests;
use selection::{Candidate, UNFINISHED_PER_NAMESPACE_MAX};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use stdx::contain::{self, Unit};
use tokio::task::{AbortHandle, JoinSet};
use writer::Writer;

/// Returns whether all Ready workers applied the feed up to a revision in time.
pub type Barrier = Arc<dyn Fn(Revision) -> BoxFuture<'static, bool> + Send + Sync>;

/// Between two looks at the cluster.
const PAUSE: Duration = Duration::from_millis(500);
/// The wall clock can jump.
const SLEEP_MAX_MS: i64 = 600_000;
const KINDS: [KindId; 6] = [
    registry::INGRESS,
    registry::INGRESS_CLASS,
    registry::SECRET,
    registry::CONFIG_MAP,
    registry::DEFINITION,
    registry::RESOURCE_QUOTA,
];

/// What the orders of one leader share.
struct Shared {
    writer: Writer,
    barrier: Barrier,
    /// Held while the account of a namespace is read or created.
    accounts: fairness::Turns,
}

struct Leader {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    /// By the Secret to fill, with the fingerprint of the request.
    running: BTreeMap<Key, (String, AbortHandle)>,
    reported: BTreeSet<(Key, String)>,
}

impl Leader {
    /// Starts the orders that are due, and returns when the next one is.
    fn start_orders(&mut self, Requests { requests, problems }: &mut Requests, issuer: &Issuer) -> Option<Timestamp> {
        let front = &self.shared.writer.front;
        let (view, now) = (front.store.view(), front.now());
        let (mut candidates, mut later) = (Vec::new(), Vec::new());
        for request in requests.iter() {
            let stored = view.get(&request.secret).map(|secret| secret.value());
            let retry_at = Progress::read(&view, request, issuer).retry_at(now);
            let due = certificate::due_at(stored.as_ref(), request, issuer).max(retry_at);
            later.extend((due > now).then_some(due));
            candidates.push(Candidate {
                namespace: &request.secret.namespace,
                is_renewal: stored.is_some(),
                is_unfinished: view.get(&progress::key(&request.secret)).is_some(),
                is_running: self.running.contains_key(&request.secret),
                is_due: due <= now,
            });
        }
        let room = |namespace: &str| {
            let secret = objects::json!({"metadata": {"namespace": namespace}});
            api::quota::room(registry::must(registry::SECRET), &secret, UNFINISHED_PER_NAMESPACE_MAX, &view)
        };
        let selection = selection::select(&candidates, room);
        for request in selection.started.into_iter().map(|position| &requests[position]) {
            let progress = Progress::read(&view, request, issuer);
            let fingerprint = progress.fingerprint.clone();
            let task = self.tasks.spawn(order::run(self.shared.clone(), request.clone(), issuer.clone(), progress));
            self.running.insert(request.secret.clone(), (fingerprint, task));
        }
        let why = format!(
            "a certificate waits, because the namespace has {UNFINISHED_PER_NAMESPACE_MAX} unfinished orders, or its \
             ResourceQuota allows no more Secrets"
        );
        problems.extend(selection.deferred.into_iter().map(|position| (requests[position].owner.clone(), why.clone())));
        later.into_iter().min()
    }

    async fn reconcile(&mut self) -> Option<Timestamp> {
        let (mut found, issuer, mut orders) = {
            let view = self.shared.writer.front.store.view();
            let secrets = view.list(registry::SECRET, acme::NAMESPACE, None).map(|secret| secret.key.clone());
            let orders: BTreeSet<Key> = secrets.filter(acme::is_order).chain(account::orphans(&view)).collect();
            let found = contain::run(Unit::Reconcile, || Requests::of(&view)).ok()?;
            (found, Issuer::of(&view).unwrap_or_default(), orders)
        };
        let wanted: BTreeMap<&Key, String> =
            found.requests.iter().map(|request| (&request.secret, progress::fingerprint(request, &issuer))).collect();
        self.running.retain(|secret, (fingerprint, task)| {
            if wanted.get(secret) != Some(fingerprint) {
                task.abort();
            }
            !task.is_finished()
        });
        for secret in wanted.keys() {
            orders.remove(&progress::key(secret));
        }
        let next = self.start_orders(&mut found, &issuer);
        for order in orders {
            // The next look tries again.
            drop(self.shared.writer.delete(&order).await);
        }
        for (owner, problem) in found.problems.difference(&self.reported) {
            self.shared.writer.tell(owner, Event::warning("CertificateNotOrdered", problem)).await;
        }
        self.reported = found.problems;
        next
    }

    async fn lead(&mut self) {
        let front = self.shared.writer.front.clone();
        loop {
            let kinds = KINDS.into_iter().chain(gateway::kind_ids(&front.store.view()));
            let mut changes: Vec<_> = kinds.map(|kind| front.store.watch(kind)).collect();
            changes.iter_mut().for_each(|change| change.mark_unchanged());
            let next = self.reconcile().await;
            let sleep_ms = next.map_or(SLEEP_MAX_MS, |next| next.since_ms(front.now()).clamp(0, SLEEP_MAX_MS));
            tokio::select! {
                _ = select_all(changes.iter_mut().map(|change| Box::pin(change.changed()))) => {}
                Some(_) = self.tasks.join_next() => {}
                () = tokio::time::sleep(Duration::from_millis(sleep_ms.unsigned_abs())) => {}
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Orders certificates whenever this master is the leader.
pub async fn run(front: Front, barrier: Barrier) {
    let mut leadership = front.store.leadership();
    loop {
        let Ok(active) = leadership.wait_for(|now| now.active.is_some()).await.map(|now| now.active) else { return };
        let Some(leader) = active else { continue };
        let writer = Writer { front: front.clone(), leader };
        let shared =
            Arc::new(Shared { writer, barrier: barrier.clone(), accounts: fairness::Turns::new(usize::MAX, 1) });
        let mut own = Leader { shared, tasks: JoinSet::new(), running: BTreeMap::new(), reported: BTreeSet::new() };
        tokio::select! {
            () = own.lead() => {}
            () = async { drop(leadership.wait_for(|now| now.active != active).await) } => {}
        }
    }
}
