//! Keeps one client from taking a master for itself, and the state from outgrowing memory.

use api::Verb;
use authz::{Identity, Role};
use objects::{Status, registry};
use parking_lot::Mutex;
use state::{Op, Txn, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How long a request waits in its user's queue.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// An update may grow an object by this much while the state is full, so that finalizers and statuses still progress.
const GROWTH_MAX: usize = 1 << 10;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Requests of one user that run at once.
    pub concurrent_requests: usize,
    /// Further requests of that user that wait.
    pub queued_requests: usize,
    pub state_bytes: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { concurrent_requests: 16, queued_requests: 256, state_bytes: 4 << 30 }
    }
}

/// A semaphore for each name, which exists while it is in use.
pub(crate) struct Gates {
    width: usize,
    open: Mutex<BTreeMap<String, Weak<Semaphore>>>,
}

impl Gates {
    pub(crate) fn new(width: usize) -> Gates {
        Gates { width, open: Mutex::default() }
    }

    fn get(&self, name: &str) -> Arc<Semaphore> {
        let mut open = self.open.lock();
        open.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let gate = Arc::new(Semaphore::new(self.width));
            open.retain(|_, gate| gate.strong_count() > 0);
            open.insert(name.into(), Arc::downgrade(&gate));
            gate
        })
    }

    pub(crate) async fn wait(&self, name: &str) -> Option<OwnedSemaphorePermit> {
        self.get(name).acquire_owned().await.ok()
    }
}

pub(crate) struct Fairness {
    running: Gates,
    admitted: Gates,
    /// One permit for each `BODY_UNIT_BYTES` of the bodies that are buffered.
    bodies: Gates,
    /// A parsed body takes up to 40 MB, so each user has one large one at a time.
    large: Gates,
}

const BODY_UNIT_BYTES: usize = 64 << 10;
/// 32 MiB for each user.
const BODY_UNITS_MAX: usize = 512;

/// Administrators and masters are exempt from fairness, so that an overload can be repaired.
fn is_exempt(identity: &Identity) -> bool {
    [Role::Admin, Role::Master].iter().any(|role| authz::roles::has(identity, *role))
}

/// The share of a user's buffer space that one body takes.
pub struct Reservation {
    /// `None` for an exempt user.
    space: Option<Arc<Semaphore>>,
    n_bytes: usize,
    units: Vec<OwnedSemaphorePermit>,
}

impl Reservation {
    /// Returns the space of a body that has been dropped.
    pub fn release(&mut self) {
        self.units.clear();
    }

    /// Counts further bytes of the body. It does not wait: unread data would block the other streams of the connection.
    pub fn grow(&mut self, n_bytes: usize) -> Result<(), Status> {
        self.n_bytes += n_bytes;
        let Some(space) = &self.space else { return Ok(()) };
        while self.units.len() < self.n_bytes / BODY_UNIT_BYTES {
            let why = "this user has too many large requests in progress; try again later";
            self.units.push(space.clone().try_acquire_owned().map_err(|_| Status::too_many_requests(why, 1))?);
        }
        Ok(())
    }
}

/// Held while a request runs.
#[derive(Default)]
pub struct Seat {
    running: Option<OwnedSemaphorePermit>,
    _admitted: Option<OwnedSemaphorePermit>,
}

impl Seat {
    /// A request that waits for another server lets the user's next request run.
    pub fn step_aside(&mut self) {
        self.running = None;
    }
}

impl Fairness {
    pub(crate) fn new(limits: &Limits) -> Fairness {
        Fairness {
            running: Gates::new(limits.concurrent_requests),
            admitted: Gates::new(limits.concurrent_requests + limits.queued_requests),
            bodies: Gates::new(BODY_UNITS_MAX),
            large: Gates::new(1),
        }
    }

    pub(crate) fn reserve(&self, identity: &Identity) -> Reservation {
        let space = if is_exempt(identity) { None } else { Some(self.bodies.get(&identity.user)) };
        Reservation { space, n_bytes: 0, units: Vec::new() }
    }

    /// Waits until the user's earlier large request is complete.
    pub(crate) async fn large_turn(&self, identity: &Identity) -> Option<OwnedSemaphorePermit> {
        if is_exempt(identity) { None } else { self.large.wait(&identity.user).await }
    }

    pub(crate) async fn admit(&self, identity: &Identity) -> Result<Seat, Status> {
        if is_exempt(identity) {
            return Ok(Seat::default());
        }
        let rejected = || {
            Status::too_many_requests(
                format!("user {:?} has too many requests in progress; try again later", identity.user),
                1,
            )
        };
        let admitted = self.admitted.get(&identity.user).try_acquire_owned().map_err(|_| rejected())?;
        let running =
            tokio::time::timeout(WAIT_MAX, self.running.wait(&identity.user)).await.map_err(|_| rejected())?;
        Ok(Seat { running, _admitted: Some(admitted) })
    }
}

/// Whether a request can add to the state. An eviction is a deletion.
pub(crate) fn may_grow(request: &api::Request) -> bool {
    request.verb != Verb::Delete && request.subresource != "eviction" && request.identity.user != authz::SYSTEM_USER
}

/// The origin of a write. It decides how far the write may take the state past its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    User,
    /// Controllers have a reserve, so that a full cluster still replaces its pods.
    Controller,
}

/// Whether a namespace holds less than `bytes_max`. It reads no more than that.
fn is_smaller_than(view: &View, namespace: &str, bytes_max: usize) -> bool {
    let kinds: BTreeSet<_> =
        custom::served(view).filter(|served| served.kind.namespaced).map(|served| served.kind.id).collect();
    let mut n_bytes = 0;
    kinds.into_iter().flat_map(|kind| view.list(kind, namespace, None)).all(|record| {
        n_bytes += record.json.len();
        n_bytes < bytes_max
    })
}

/// Rejects a transaction that adds to a full state.
///
/// Past the limit, the first tenth is a reserve for controllers and small updates. The second tenth is only for
/// namespaces that hold less than a twentieth of the limit, so that the namespace that filled the state blocks no other.
/// Nodes are exempt, so that the cluster keeps running.
pub fn check_size(txn: &Txn, view: &View, bytes_max: usize, writer: Writer) -> Result<(), Status> {
    let Some(excess) = view.n_bytes().checked_sub(bytes_max) else { return Ok(()) };
    let tenth = bytes_max / 10;
    let fits = |op: &Op| {
        let key = op.key();
        let is_small_update = match op {
            Op::Delete { .. } => return true,
            _ if key.kind == registry::NODE => return true,
            Op::Create { .. } => false,
            Op::Update { object, .. } => {
                match object.len().saturating_sub(view.get(key).map_or(0, |old| old.json.len())) {
                    0 => return true,
                    growth => growth <= GROWTH_MAX,
                }
            }
        };
        if excess < tenth && (is_small_update || writer == Writer::Controller) {
            return true;
        }
        excess < 2 * tenth && !key.namespace.is_empty() && is_smaller_than(view, &key.namespace, bytes_max / 20)
    };
    if txn.ops.iter().all(fits) {
        return Ok(());
    }
    let message = format!(
        "the cluster state has reached its limit ({} bytes are stored); delete objects, or raise limits.stateSize on every master",
        view.n_bytes()
    );
    Err(Status::new(507, "InsufficientStorage", message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test(start_paused = true)]
    async fn a_user_with_a_full_queue_delays_no_other_user() {
        let fairness = Fairness::new(&Limits { concurrent_requests: 1, queued_requests: 1, ..Limits::default() });
        let [busy, other] = ["busy", "other"].map(|name| Identity::service_account("n", name));
        let mut first = fairness.admit(&busy).await.unwrap();
        let mut second = Box::pin(fairness.admit(&busy));
        assert!((&mut second).now_or_never().is_none());
        let third = fairness.admit(&busy).now_or_never().unwrap().err().unwrap();
        assert_eq!((third.code, third.retry_after_s), (429, Some(1)));
        assert!(fairness.admit(&other).now_or_never().unwrap().is_ok());
        first.step_aside();
        assert!(second.await.is_ok());
    }

    #[test]
    fn a_full_state_blocks_the_namespace_that_filled_it_and_no_other() {
        let create = |kind, namespace: &str, name: &str, n_bytes: usize| {
            let object = objects::json!({"metadata": {"name": name, "namespace": namespace}, "x": "x".repeat(n_bytes)});
            let op =
                Op::Create { key: objects::Key::new(kind, namespace, name), object: objects::record::encode(&object) };
            Txn { ops: vec![op], ..Txn::default() }
        };
        let mut state = state::State::new();
        // Bytes added to the namespace `large`, and the result for a user and a controller there and a user elsewhere.
        let steps =
            [(90_000, [true; 3]), (12_000, [false, true, true]), (10_000, [false, false, true]), (10_000, [false; 3])];
        for (i, (n_bytes, expected)) in steps.into_iter().enumerate() {
            state.apply(state::LeaderId::default(), &create(registry::LEASE, "large", &i.to_string(), n_bytes));
            let view = View::new(state.clone());
            let writes = [("large", Writer::User), ("large", Writer::Controller), ("small", Writer::User)];
            let fits = |(namespace, writer)| {
                check_size(&create(registry::LEASE, namespace, "l", 1), &view, 100_000, writer).is_ok()
            };
            assert_eq!(writes.map(fits), expected, "after step {i}");
        }
    }

    #[test]
    fn the_buffered_bodies_of_a_user_are_bounded() {
        let fairness = Fairness::new(&Limits::default());
        let [busy, other] = ["busy", "other"].map(|name| Identity::service_account("n", name));
        let mut first = fairness.reserve(&busy);
        first.grow(32 << 20).unwrap();
        assert_eq!(fairness.reserve(&busy).grow(1 << 20).unwrap_err().code, 429);
        assert!(fairness.reserve(&busy).grow(1 << 10).is_ok() && fairness.reserve(&other).grow(1 << 20).is_ok());
        drop(first);
        assert!(fairness.reserve(&busy).grow(1 << 20).is_ok());
    }
}
