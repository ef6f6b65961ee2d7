//! Automatic HTTPS: the leader orders and renews certificates from an ACME CA (RFC 8555), with HTTP-01 challenges.
//!
//! Each step of an order is stored before the CA learns of the next one, so a new leader continues the same order.

mod account;
mod certificate;
mod order;
mod progress;
mod requests;
mod transport;
mod writer;

use edge_config::acme::{self, Issuer};
use front::Front;
use futures::future::{BoxFuture, select_all};
use objects::{Key, KindId, Revision, Timestamp, registry};
use progress::Progress;
use requests::{Request, Requests};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use stdx::contain::{self, Unit};
use tokio::task::{AbortHandle, JoinSet};
use writer::Writer;

/// Returns whether all Ready workers applied the feed up to a revision in time.
pub type Barrier = Arc<dyn Fn(Revision) -> BoxFuture<'static, bool> + Send + Sync>;

const ORDERS_AT_ONCE: usize = 8;
/// Between two looks at the cluster.
const PAUSE: Duration = Duration::from_millis(500);
/// The wall clock can jump.
const SLEEP_MAX_MS: i64 = 600_000;
const KINDS: [KindId; 5] =
    [registry::INGRESS, registry::INGRESS_CLASS, registry::SECRET, registry::CONFIG_MAP, registry::DEFINITION];

/// What the orders of one leader share.
struct Shared {
    writer: Writer,
    barrier: Barrier,
    /// Held while the account of a namespace is read or created.
    accounts: turns::Turns,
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
    fn start_orders(&mut self, requests: &[Request], issuer: &Issuer) -> Option<Timestamp> {
        let front = &self.shared.writer.front;
        let (view, now, mut next) = (front.store.view(), front.now(), Vec::new());
        for request in requests {
            let progress = Progress::read(&view, request, issuer);
            let stored = view.get(&request.secret).map(|secret| secret.value());
            let due = certificate::due_at(stored.as_ref(), request, issuer).max(progress.retry_at(now));
            if due > now {
                next.push(due);
            } else if self.running.len() < ORDERS_AT_ONCE && !self.running.contains_key(&request.secret) {
                let fingerprint = progress.fingerprint.clone();
                let task = self.tasks.spawn(order::run(self.shared.clone(), request.clone(), issuer.clone(), progress));
                self.running.insert(request.secret.clone(), (fingerprint, task));
            }
        }
        next.into_iter().min()
    }

    async fn reconcile(&mut self) -> Option<Timestamp> {
        let (found, issuer, mut orders) = {
            let view = self.shared.writer.front.store.view();
            let secrets = view.list(registry::SECRET, acme::NAMESPACE, None).map(|secret| secret.key.clone());
            let orders: BTreeSet<Key> = secrets.filter(acme::is_order).chain(account::orphans(&view)).collect();
            let found = contain::run(Unit::Reconcile, || Requests::of(&view, view.state().feature_level())).ok()?;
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
        let next = self.start_orders(&found.requests, &issuer);
        for secret in wanted.keys() {
            orders.remove(&progress::key(secret));
        }
        for order in orders {
            // The next look tries again.
            drop(self.shared.writer.delete(&order).await);
        }
        for (owner, problem) in found.problems.difference(&self.reported) {
            self.shared.writer.tell(owner, ("Warning", "CertificateNotOrdered", problem)).await;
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
        let shared = Arc::new(Shared { writer, barrier: barrier.clone(), accounts: turns::Turns::new(usize::MAX, 1) });
        let mut own = Leader { shared, tasks: JoinSet::new(), running: BTreeMap::new(), reported: BTreeSet::new() };
        tokio::select! {
            () = own.lead() => {}
            () = async { drop(leadership.wait_for(|now| now.active != active).await) } => {}
        }
    }
}
