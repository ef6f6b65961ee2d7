//! Keeps one client from taking a master for itself, and the state from outgrowing memory.

use crate::finish::unless_abandoned;
use api::Verb;
use authz::{Identity, Role};
use objects::{Key, Status, registry};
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

    fn is_in_use(&self, name: &str) -> bool {
        self.open.lock().get(name).is_some_and(|gate| gate.strong_count() > 0)
    }

    pub(crate) async fn wait(&self, name: &str) -> Option<OwnedSemaphorePermit> {
        self.get(name).acquire_owned().await.ok()
    }
}

/// The name under which a caller's use of memory, CPU and streams is counted. A namespace can create or impersonate any
/// number of service accounts, so they count together.
pub fn tenant(user: &str) -> &str {
    match user.rsplit_once(':') {
        Some((namespace, _)) if user.starts_with("system:serviceaccount:") => namespace,
        _ => user,
    }
}

/// The limits of one class of callers. Each user, or each tenant, has gates of its own.
struct Share {
    running: Gates,
    admitted: Gates,
    /// The same for all service accounts of a namespace.
    tenant_running: Gates,
    tenant_admitted: Gates,
    streams: Gates,
    /// One permit for each `LINE_UNIT_BYTES` of the watch events that clients have not read.
    lines: Gates,
    tenant_lines: Gates,
    /// One permit for each `BODY_UNIT_BYTES` of the bodies that are buffered.
    bodies: Gates,
    /// A parsed body takes up to 40 MB, so only a few large ones are parsed at a time.
    large: Gates,
    tenant_large: Gates,
    /// One permit for each `WRITE_UNIT_BYTES` of the large writes that are being decided or replicated.
    writes: Gates,
}

pub(crate) struct Fairness {
    users: Share,
    /// Larger, so that an overload can be repaired.
    administrators: Share,
    /// The large bodies of all users other than administrators.
    large: Arc<Semaphore>,
    /// Large writes to one object take turns, because each that loses a race has been replicated in vain.
    objects: Gates,
    /// The objects whose patches keep losing races.
    contended: Gates,
}

const BODY_UNIT_BYTES: usize = 64 << 10;
/// 32 MiB for each user.
const BODY_UNITS_MAX: usize = 512;
/// A smaller write is limited only by the number of requests.
const WRITE_UNIT_BYTES: usize = 32 << 10;
/// 2 MiB for each user. Three masters then stay within the backlog that the leader accepts.
const WRITE_UNITS_MAX: usize = 64;
const LARGE_BODIES_MAX: usize = 2;
/// The service accounts of a namespace together get the requests of this many users.
const TENANT_USERS: usize = 4;
/// Watches, logs, `exec` and forwarded connections of one tenant.
const STREAMS_MAX: usize = 2_048;
/// A smaller event is limited only by the number of streams.
const LINE_UNIT_BYTES: usize = 8 << 10;
/// 1.5 MiB for each watch, 64 MiB for each user, and twice that for the service accounts of a namespace.
const WATCH_UNITS_MAX: usize = 192;
const LINE_UNITS_MAX: usize = 8_192;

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

/// Bounds the memory of the events that the client of one watch has not read.
///
/// It has the gates of the watch, of its user and of its tenant. Each is narrower than the next, so that a client that
/// stops reading does not stall the others.
pub struct Backlog(Vec<Arc<Semaphore>>);

/// It must live as long as the copy of an event.
pub struct Room {
    _permits: Vec<OwnedSemaphorePermit>,
}

impl Backlog {
    /// Waits for room for an event of about `n_bytes`. `None` if the event is not counted.
    pub async fn room(&self, n_bytes: usize) -> Option<Room> {
        let n_units = (n_bytes / LINE_UNIT_BYTES).min(WATCH_UNITS_MAX) as u32;
        if n_units == 0 {
            return None;
        }
        let mut permits = Vec::new();
        for gate in &self.0 {
            permits.push(gate.clone().acquire_many_owned(n_units).await.ok()?);
        }
        Some(Room { _permits: permits })
    }
}

/// Held while a request runs.
#[derive(Default)]
pub struct Seat {
    running: Option<OwnedSemaphorePermit>,
    _admitted: Option<OwnedSemaphorePermit>,
    tenant_running: Option<OwnedSemaphorePermit>,
    _tenant_admitted: Option<OwnedSemaphorePermit>,
    own_large: Option<OwnedSemaphorePermit>,
    tenant_large: Option<OwnedSemaphorePermit>,
    common_large: Option<OwnedSemaphorePermit>,
}

impl Seat {
    /// A request that waits for another server lets the user's next request run.
    pub fn step_aside(&mut self) {
        (self.running, self.tenant_running, self.tenant_large, self.common_large) = (None, None, None, None);
    }
}

/// Held while a write is decided and replicated.
#[derive(Default)]
pub(crate) struct WriteTurn {
    _object: Option<OwnedSemaphorePermit>,
    _bytes: Option<OwnedSemaphorePermit>,
}

fn rejection(identity: &Identity) -> Status {
    Status::too_many_requests(format!("user {:?} has too many requests in progress; try again later", identity.user), 1)
}

/// Waits for a turn, until `WAIT_MAX` has passed or the client has disconnected.
async fn queued<T>(identity: &Identity, turn: impl Future<Output = T>) -> Result<T, Status> {
    unless_abandoned(tokio::time::timeout(WAIT_MAX, turn)).await?.map_err(|_| rejection(identity))
}

impl Fairness {
    pub(crate) fn new(limits: &Limits) -> Fairness {
        let share = |running: usize, queued: usize, factor: usize| Share {
            running: Gates::new(running),
            admitted: Gates::new(running + queued),
            tenant_running: Gates::new(TENANT_USERS * running),
            tenant_admitted: Gates::new(TENANT_USERS * (running + queued)),
            streams: Gates::new(factor * factor * STREAMS_MAX),
            lines: Gates::new(factor * LINE_UNITS_MAX),
            bodies: Gates::new(factor * BODY_UNITS_MAX),
            large: Gates::new(factor),
            tenant_large: Gates::new(factor),
            tenant_lines: Gates::new(2 * factor * LINE_UNITS_MAX),
            writes: Gates::new(WRITE_UNITS_MAX),
        };
        Fairness {
            users: share(limits.concurrent_requests, limits.queued_requests, 1),
            administrators: share(64 * limits.concurrent_requests, 16 * limits.queued_requests, 4),
            large: Arc::new(Semaphore::new(LARGE_BODIES_MAX)),
            objects: Gates::new(1),
            contended: Gates::new(1),
        }
    }

    /// `None` for the cluster's own requests, which have no limit.
    fn share_of(&self, identity: &Identity) -> Option<&Share> {
        if identity.user == authz::SYSTEM_USER || authz::roles::has(identity, Role::Master) {
            return None;
        }
        Some(if authz::roles::has(identity, Role::Admin) { &self.administrators } else { &self.users })
    }

    pub(crate) fn reserve(&self, identity: &Identity) -> Reservation {
        let space = self.share_of(identity).map(|share| share.bodies.get(tenant(&identity.user)));
        Reservation { space, n_bytes: 0, units: Vec::new() }
    }

    /// Waits until there is memory for parsing a large body.
    pub(crate) async fn admit_large(&self, identity: &Identity, seat: &mut Seat) -> Result<(), Status> {
        let Some(share) = self.share_of(identity) else { return Ok(()) };
        seat.own_large = unless_abandoned(share.large.wait(&identity.user)).await?;
        seat.tenant_large = unless_abandoned(share.tenant_large.wait(tenant(&identity.user))).await?;
        if !authz::roles::has(identity, Role::Admin) {
            seat.common_large = unless_abandoned(self.large.clone().acquire_owned()).await?.ok();
        }
        Ok(())
    }

    pub(crate) async fn admit(&self, identity: &Identity) -> Result<Seat, Status> {
        let Some(share) = self.share_of(identity) else { return Ok(Seat::default()) };
        let admitted = share.admitted.get(&identity.user).try_acquire_owned().map_err(|_| rejection(identity))?;
        let (tenant, mut seat) = (tenant(&identity.user), Seat { _admitted: Some(admitted), ..Seat::default() });
        let is_shared = tenant != identity.user;
        if is_shared {
            let admitted = share.tenant_admitted.get(tenant).try_acquire_owned().map_err(|_| rejection(identity))?;
            seat._tenant_admitted = Some(admitted);
        }
        seat.running = queued(identity, share.running.wait(&identity.user)).await?;
        if is_shared {
            seat.tenant_running = queued(identity, share.tenant_running.wait(tenant)).await?;
        }
        Ok(seat)
    }

    /// The permit is held while the stream is open.
    pub(crate) fn admit_stream(&self, identity: &Identity) -> Result<Option<OwnedSemaphorePermit>, Status> {
        let Some(share) = self.share_of(identity) else { return Ok(None) };
        let why = "this user has too many watches, logs or sessions open; close some";
        let permit = share.streams.get(tenant(&identity.user)).try_acquire_owned();
        permit.map(Some).map_err(|_| Status::too_many_requests(why, 1))
    }

    pub(crate) fn backlog(&self, identity: &Identity) -> Backlog {
        let Some(share) = self.share_of(identity) else { return Backlog(Vec::new()) };
        let own = Arc::new(Semaphore::new(WATCH_UNITS_MAX));
        Backlog(vec![own, share.lines.get(&identity.user), share.tenant_lines.get(tenant(&identity.user))])
    }

    /// Once a patch has lost races, the patches of its object take turns. Of those in one Raft round, only one can win.
    pub(crate) async fn patch_turn(
        &self,
        identity: &Identity,
        key: &Key,
        has_lost: bool,
    ) -> Result<Option<OwnedSemaphorePermit>, Status> {
        let name = gate_name(key);
        if has_lost || self.contended.is_in_use(&name) {
            queued(identity, self.contended.wait(&name)).await
        } else {
            Ok(None)
        }
    }

    /// Waits until a write of about `n_bytes` may be proposed. The name in `key` is empty for a creation.
    pub(crate) async fn write_turn(&self, identity: &Identity, key: &Key, n_bytes: usize) -> Result<WriteTurn, Status> {
        let n_units = (n_bytes / WRITE_UNIT_BYTES).min(WRITE_UNITS_MAX) as u32;
        if n_units == 0 {
            return Ok(WriteTurn::default());
        }
        let Some(share) = self.share_of(identity) else { return Ok(WriteTurn::default()) };
        let turn = async {
            let object = if key.name.is_empty() { None } else { self.objects.wait(&gate_name(key)).await };
            let bytes = share.writes.get(tenant(&identity.user)).acquire_many_owned(n_units).await.ok();
            WriteTurn { _object: object, _bytes: bytes }
        };
        queued(identity, turn).await
    }
}

fn gate_name(key: &Key) -> String {
    format!("{}/{}/{}", key.kind.0, key.namespace, key.name)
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
        crd::served(view).filter(|served| served.kind.namespaced).map(|served| served.kind.id).collect();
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

    fn administrator(name: &str) -> Identity {
        Identity { user: name.into(), groups: vec![Role::Admin.group().into()] }
    }

    #[tokio::test(start_paused = true)]
    async fn an_administrator_has_a_large_share_and_the_cluster_has_no_limit() {
        let fairness = Fairness::new(&Limits { concurrent_requests: 1, queued_requests: 0, ..Limits::default() });
        let mut seats = Vec::new();
        for _ in 0..64 {
            seats.push(fairness.admit(&administrator("ann")).await.unwrap());
            seats.push(fairness.admit(&Identity::system()).await.unwrap());
        }
        assert_eq!(fairness.admit(&administrator("ann")).await.err().unwrap().code, 429);
        assert!(
            fairness.admit(&administrator("bob")).await.is_ok() && fairness.admit(&Identity::system()).await.is_ok()
        );
        assert!(fairness.reserve(&administrator("ann")).grow(128 << 20).is_ok());
        assert_eq!(fairness.reserve(&administrator("ann")).grow(129 << 20).unwrap_err().code, 429);
    }

    #[tokio::test(start_paused = true)]
    async fn large_writes_wait_for_their_object_and_their_users_bytes() {
        let fairness = Fairness::new(&Limits::default());
        let turn = async |user: &str, name: &str, kib: usize| {
            fairness.write_turn(&administrator(user), &Key::new(registry::CONFIG_MAP, "n", name), kib << 10).await
        };
        let _first = turn("ann", "a", 1_500).await.unwrap();
        let cases =
            [("ann", "b", 700, false), ("ann", "b", 500, true), ("bob", "a", 32, false), ("bob", "b", 3_000, true)];
        for (user, name, kib, expected) in cases {
            assert_eq!(turn(user, name, kib).await.is_ok(), expected, "{user} writes {kib} KiB to {name}");
        }
        assert!(turn("ann", "a", 31).await.is_ok());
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
        let [busy, other] = ["busy", "other"].map(|namespace| Identity::service_account(namespace, "a"));
        let mut first = fairness.reserve(&busy);
        first.grow(32 << 20).unwrap();
        assert_eq!(fairness.reserve(&busy).grow(1 << 20).unwrap_err().code, 429);
        assert!(fairness.reserve(&busy).grow(1 << 10).is_ok() && fairness.reserve(&other).grow(1 << 20).is_ok());
        drop(first);
        assert!(fairness.reserve(&busy).grow(1 << 20).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn more_service_accounts_give_a_namespace_no_larger_share() {
        let fairness = Fairness::new(&Limits { concurrent_requests: 1, queued_requests: 0, ..Limits::default() });
        let (account, other) =
            (|i: usize| Identity::service_account("n", &i.to_string()), Identity::service_account("o", "a"));
        let seats = futures::future::join_all((0..9).map(async |i| fairness.admit(&account(i)).await)).await;
        assert_eq!(seats.iter().flatten().count(), TENANT_USERS);
        let streams = Vec::from_iter((0..3_000).map_while(|i| fairness.admit_stream(&account(i)).ok()));
        assert_eq!(streams.len(), STREAMS_MAX);
        assert!(fairness.admit(&other).await.is_ok() && fairness.admit_stream(&other).is_ok());
    }

    #[test]
    fn clients_that_stop_reading_stall_first_their_watch_then_their_user_then_their_namespace() {
        let fairness = Fairness::new(&Limits::default());
        let room = |backlog: &Backlog| backlog.room(1 << 20).now_or_never().flatten();
        let watch = |namespace, name| fairness.backlog(&Identity::service_account(namespace, name));
        let (stuck, fill) = (watch("n", "a"), |name| Vec::from_iter(std::iter::from_fn(|| room(&watch("n", name)))));
        let _first = room(&stuck).unwrap();
        assert!(room(&stuck).is_none() && stuck.room(100).now_or_never().is_some());
        let unread = ["a", "b", "c"].map(fill);
        assert_eq!(unread.each_ref().map(Vec::len), [63, 64, 0]);
        assert!(room(&watch("other", "a")).is_some());
    }
}
