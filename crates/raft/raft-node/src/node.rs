//! One master's consensus: starts openraft, tells how it is, ends it. What it does meanwhile is in the modules.

mod attempt;
pub(crate) mod backlog;
mod beats;
mod early_election;
mod greetings;
mod leadership;
mod levels;
mod margin;
mod members;
mod pacing;
mod peers;
mod proposals;
mod read_index;
mod reversion;
mod stall;

pub(crate) use attempt::Attempt;
pub(crate) use levels::Heard;
pub use margin::{Standing, margin};
pub(crate) use proposals::TRY;

use crate::disk::{Disk, REMEDY};
use crate::forward::Forwarder;
use crate::granted::Granted;
use crate::halting::HaltingDisk;
use crate::hashes::Hashes;
use crate::log::Log;
use crate::machine::Machine;
use crate::network::Network;
use crate::options::{BACKOFF, Checkpoints, Options};
use crate::renewal::Renewal;
use crate::rounds::Rounds;
use crate::runtime::Runtime;
use crate::transport::{Lane, PeerRequest, Transport, TransportError};
use crate::trim::{self, Trim};
use crate::types::{Member, Raft, TypeConfig};
use crate::writer::Writer;
use objects::Timestamp;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::storage::RaftLogStorage;
use openraft::{RaftMetrics, SnapshotPolicy};
use parking_lot::Mutex;
use protos::raft as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use store::{Leadership, Store};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinHandle;

/// What whoever asks is told while nobody leads.
pub const NO_LEADER: &str = "there is no leader; a majority of the masters must be up and reach each other";
/// What whoever asks a master is told that cannot follow.
const STALLED: &str = "this master's disk is stalled; try another master";
/// And one that was taken out, until it ends.
const NO_MEMBER: &str = "this master is no longer a member of the cluster; try another master";
/// openraft has this long to end.
const SHUTDOWN_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot open the Raft storage")]
    Storage(#[source] std::io::Error),
    #[error("consensus stopped: {0}")]
    Fatal(String),
    #[error("this master is not the intended recipient of the message (cluster {cluster}, node {node})")]
    Misdirected { cluster: String, node: u64 },
    #[error("{0}")]
    Refused(String),
    #[error("member {0:x} has been removed")]
    Removed(u64),
    #[error("not the leader")]
    NotLeader,
    #[error("another membership change is in progress")]
    Changing,
    /// Of a leader: nothing was begun.
    #[error("the leader has temporarily lost contact with a quorum; try again")]
    LeaseExpired,
    /// Of a change of the group: it may take effect yet.
    #[error(
        "the membership change has started but is not committed yet; run `balsa members list` to check the outcome"
    )]
    Undecided,
    #[error(transparent)]
    Transport(#[from] TransportError),
}

/// Why a master cannot go on.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Failure {
    /// Nothing is lost: with free space it goes on after a start.
    #[error("the disk is full: {0}")]
    DiskFull(String),
    /// It takes no more, cannot be read, or holds what this build cannot apply.
    #[error("the Raft storage cannot be used: {0}")]
    Storage(String),
    /// It must not start again.
    #[error(
        "this master's state differs from that of a majority of the masters, starting at or shortly before log entry \
         {upto}. Its memory may be faulty, or it may run a different build. Fix the cause, then {REMEDY}"
    )]
    Outvoted { upto: u64 },
    /// It must not start again: it has also forgotten its votes.
    #[error(
        "this master no longer has log entry {index}, which it had acknowledged. Its disk was reverted to an older \
         copy, such as a snapshot. Put the newer data back, or {REMEDY}"
    )]
    Reverted { index: u64 },
    /// It must not start again: following the leader would overwrite the last copy of some writes.
    #[error(
        "the leader no longer has committed log entries up to {index}, so a majority of the masters was reverted to \
         older copies. This master has the lost writes. To keep them, stop all masters and run `balsa recover` here. \
         To abandon them, run `balsa rejoin --config FILE`"
    )]
    GroupReverted { index: u64 },
    #[error("consensus stopped: {0}")]
    Other(String),
}

/// One member as `status` tells of it.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberStatus {
    pub id: u64,
    pub member: Member,
    pub voter: bool,
    /// Entries behind the leader; only the leader knows, and of one that has acknowledged any.
    pub lag: Option<u64>,
    /// As of the last greeting, at most two seconds ago.
    pub standing: Option<Standing>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    pub leader: Option<u64>,
    pub term: u64,
    pub last_index: u64,
    pub applied_index: u64,
    pub members: Vec<MemberStatus>,
}

#[derive(Clone)]
pub struct Node(Arc<Inner>);

struct Inner {
    cluster_id: String,
    id: u64,
    raft: Raft,
    machine: Machine,
    transport: Arc<dyn Transport>,
    forwarder: Arc<Forwarder>,
    backlog_limit: Arc<Mutex<backlog::BacklogLimit>>,
    batcher: Arc<fairness::Batcher<pacing::Proposal>>,
    /// Read indexes asked of the quorum, as leader.
    confirmed: Rounds<Result<u64, String>>,
    /// Read indexes asked of a leader. A new leader's callers do not wait for what the old one owes.
    fetched: Mutex<(u64, Arc<Rounds<Result<u64, String>>>)>,
    clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    incarnation: u64,
    next_seq: AtomicU64,
    in_flight: Semaphore,
    leadership: watch::Sender<Leadership>,
    beats: beats::Beats,
    /// When the leader that this master follows was last heard; openraft goes on naming one that died while no other is elected.
    heard: Mutex<tokio::time::Instant>,
    /// Requests a check of whether the leader's process has exited.
    leader_check: Arc<Notify>,
    log: Log,
    disk: Arc<HaltingDisk>,
    feature_level: u32,
    /// The feature level that this master reports to the leader. It is 0 until the master serves requests.
    served_level: std::sync::atomic::AtomicU32,
    heard_levels: Heard,
    /// Why it must end, other than what openraft knows.
    refused: watch::Sender<Option<Failure>>,
    /// What other members have told of what they applied, by their ids, and when.
    told: Mutex<BTreeMap<u64, (tokio::time::Instant, Hashes)>>,
    progress: Mutex<margin::Progress>,
    /// It ends for that, and has no say any more.
    outvoted: AtomicBool,
    /// Held by who takes a snapshot in: each has a whole state, and a disk that hangs holds them up.
    installing: Arc<tokio::sync::Mutex<()>>,
    /// The disk takes nothing of what others have taken.
    is_stalled: AtomicBool,
    heartbeat: Duration,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

/// Has entries removed that checkpoints cover, and checkpoints written where one is due or the log has too many bytes.
/// (For too many entries openraft has one written.) Until the core is gone.
async fn keep_within_bounds(log: Log, raft: Raft, bounds: Checkpoints) {
    let reached = || {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.snapshot.map(|id| id.index), metrics.last_applied.map_or(0, |id| id.index))
    };
    let (mut seen, mut made) = (None, None);
    loop {
        log.grown().await;
        let (last, applied) = reached();
        // The first that is seen may be of long before this start.
        if seen.replace(last).is_some_and(|before| before != last) {
            made = Some(tokio::time::Instant::now());
        }
        let is_due = trim::is_due(applied.saturating_sub(last.unwrap_or(0)), made.map(|made| made.elapsed()), bounds);
        let Trim { checkpoint: is_full, purge, .. } = log.trim(last);
        // One that is being written is left alone, and so are entries that are being sent or will be, until they are
        // overdue: the log grows on and tells again.
        if (is_due || is_full) && raft.trigger().snapshot().await.is_err() {
            return;
        }
        if let Some(upto) = purge
            && raft.trigger().purge_log(upto).await.is_err()
        {
            return;
        }
    }
}

impl Node {
    pub async fn start(options: Options) -> Result<Node, Error> {
        let (heartbeat, min, max) = options.profile.timing();
        let config = openraft::Config {
            cluster_name: options.cluster_id.clone(),
            heartbeat_interval: heartbeat,
            election_timeout_min: min,
            election_timeout_max: max,
            install_snapshot_timeout: 60_000,
            max_payload_entries: 2_000,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(options.checkpoints.every_max),
            // It purges nothing by itself: `keep_within_bounds` does.
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: options.checkpoints.every * 2,
            enable_pre_vote: Some(true),
            // A leader that restarts must be elected anew: the commit index on its disk is only a hint,
            // so that it would serve reads older than writes it has acknowledged.
            enable_leader_restore: Some(false),
            quorum_loss_probe_interval: Some(2 * max),
            backoff: BACKOFF.into(),
            ..openraft::Config::default()
        };
        let config = Arc::new(config.validate().map_err(|error| Error::Fatal(error.to_string()))?);
        let halting = Arc::new(HaltingDisk::new(options.disk));
        let disk: Arc<dyn Disk> = halting.clone();
        let writer = (options.spawn_writer)(Writer::new(disk.clone()));
        let mut log = Log::open(disk.clone(), writer, options.checkpoints).map_err(Error::Storage)?;
        let machine = Machine::open(disk, options.feature_level).map_err(Error::Storage)?;
        // The power went after a snapshot was installed, and before the log was purged up to it. openraft would see to it,
        // but not where the log is the shorter one and of a later term: a hole would be left between the two.
        let installed = *machine.applied().borrow();
        if let Some(installed) = installed.filter(|installed| log.last_index() < installed.index) {
            log.purge(installed).await.map_err(Error::Storage)?;
        }
        let heard_levels = Heard::default();
        let renewal = Arc::new(Renewal::default());
        let network = Network {
            cluster_id: options.cluster_id.clone(),
            transport: options.transport.clone(),
            heard_levels: heard_levels.clone(),
            granted: Granted::default(),
            log: log.clone(),
            renewal: renewal.clone(),
        };
        let promises = log.clone();
        let starting = Raft::new(options.node_id, config, network, log, machine.clone());
        let raft = Runtime::seeded(options.seed, starting).await.map_err(|error| Error::Fatal(error.to_string()))?;
        let forwarder = Forwarder::new(options.cluster_id.clone(), options.transport.clone());
        let inner = Arc::new(Inner {
            cluster_id: options.cluster_id,
            id: options.node_id,
            raft,
            machine,
            transport: options.transport,
            forwarder: Arc::new(forwarder),
            backlog_limit: Arc::default(),
            batcher: Arc::default(),
            confirmed: Rounds::default(),
            fetched: Mutex::default(),
            clock: options.clock,
            incarnation: stdx::Rng::new(options.seed ^ 0x1C4A_3B5D).next_u64(),
            next_seq: AtomicU64::new(1),
            in_flight: Semaphore::new(proposals::IN_FLIGHT_MAX),
            leadership: watch::Sender::new(Leadership::default()),
            beats: beats::Beats::default(),
            heard: Mutex::new(tokio::time::Instant::now()),
            leader_check: Arc::default(),
            log: promises,
            disk: halting,
            feature_level: options.feature_level,
            served_level: 0.into(),
            heard_levels,
            refused: watch::Sender::new(None),
            told: Mutex::default(),
            progress: Mutex::default(),
            outvoted: AtomicBool::new(false),
            installing: Arc::default(),
            is_stalled: AtomicBool::new(false),
            heartbeat: Duration::from_millis(heartbeat),
            tasks: Mutex::default(),
        });
        let follow = tokio::spawn(leadership::follow(Arc::downgrade(&inner), Duration::from_millis(max)));
        let keep = tokio::spawn(levels::keep(Arc::downgrade(&inner)));
        let trim = tokio::spawn(keep_within_bounds(inner.log.clone(), inner.raft.clone(), options.checkpoints));
        let keep_off = tokio::spawn(stall::keep_off(Arc::downgrade(&inner)));
        let greet = tokio::spawn(greetings::keep(Arc::downgrade(&inner)));
        let pace = tokio::spawn(pacing::run(Arc::downgrade(&inner), inner.batcher.clone()));
        let (check, silence_max) = (inner.leader_check.clone(), Duration::from_millis(2 * max));
        let elect = tokio::spawn(early_election::keep(Arc::downgrade(&inner), check, inner.heartbeat, silence_max));
        let raft = inner.raft.clone();
        let renew = tokio::spawn(async move { renewal.serve(raft).await });
        inner.tasks.lock().extend([follow, keep, trim, keep_off, greet, pace, elect, renew]);
        Ok(Node(inner))
    }

    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// What tells this master's group from others: calls that name another are refused.
    pub fn cluster_id(&self) -> &str {
        &self.0.cluster_id
    }

    pub fn store(&self) -> Store {
        Store::new(self.0.machine.published(), self.0.clone())
    }

    /// The highest feature level that this binary knows.
    pub fn feature_level(&self) -> u32 {
        self.0.feature_level
    }

    /// From now on the others are told what its build knows: to be called once all of it is up.
    pub fn serve(&self) {
        self.serve_up_to(u32::MAX);
    }

    /// Like `serve`, but reports at most `level`. A level that is already in force is reported in any case.
    pub fn serve_up_to(&self, level: u32) {
        let (_, in_force) = self.0.machine.group();
        self.0.served_level.store(level.max(in_force).min(self.0.feature_level), Ordering::Relaxed);
        self.0.heard_levels.wake();
    }

    /// Starts the cluster with this master as its only member. Refused once there is a log.
    pub async fn initialize(&self, member: Member) -> Result<(), Error> {
        let members = BTreeMap::from([(self.0.id, member)]);
        self.0.raft.initialize(members).await.map_err(|error| Error::Refused(error.to_string()))
    }

    pub async fn is_initialized(&self) -> Result<bool, Error> {
        self.0.raft.is_initialized().await.map_err(|error| Error::Fatal(error.to_string()))
    }

    /// Waits until peers report of the workers whose sessions they hold: when each was last heard. For one reader.
    pub async fn beats(&self) -> BTreeMap<String, tokio::time::Instant> {
        self.0.beats.read().await
    }

    /// Tells the leader, if that is another, how long the workers of this master's sessions have been silent. Also where this
    /// one cannot follow it: its workers are not to pass for dead.
    pub async fn send_beats(&self, silent_ms: BTreeMap<String, u64>) -> Result<(), Error> {
        let (id, member) = self.0.named_leader().ok_or(Error::NotLeader)?;
        if id == self.0.id {
            return Ok(());
        }
        let to = Some(self.0.to(id));
        let request = PeerRequest::Beats(pb::BeatsRequest { to, silent_ms: silent_ms.into_iter().collect() });
        let deadline = Duration::from_secs(1);
        self.0.transport.call(Lane::Heartbeat, &member.peer_addr, request, deadline).await?;
        Ok(())
    }

    /// Why this master knows of no leader.
    pub fn leaderless(&self) -> &'static str {
        self.0.leaderless()
    }

    /// Waits until this master is a voter, for ever where it does not come to that.
    pub async fn votes(&self) {
        let id = self.0.id;
        let votes = |metrics: &RaftMetrics<TypeConfig>| metrics.membership_config.voter_ids().any(|voter| voter == id);
        let mut metrics = self.0.raft.metrics();
        while !votes(&metrics.borrow_watched()) {
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    pub fn status(&self) -> Status {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last_index = metrics.last_log_index.unwrap_or(0);
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        // Nothing is known of one that has acknowledged nothing yet: it may be out of reach.
        let matched = |id: &u64| {
            let matching = metrics.replication.as_ref()?.get(id).copied().flatten()?;
            Some(last_index.saturating_sub(matching.index))
        };
        let members = membership.nodes().map(|(id, member)| MemberStatus {
            id: *id,
            member: member.clone(),
            voter: voters.contains(id),
            lag: matched(id),
            standing: self.0.progress.lock().of(*id).map(|standing| {
                // The last round of greetings can be from before the election.
                let is_leading = *id == self.0.id && self.0.leadership.borrow().active.is_some();
                if is_leading { Standing { is_caught_up: Some(true), ..standing } } else { standing }
            }),
        });
        Status {
            leader: metrics.current_leader.filter(|_| self.0.leadership.borrow().leader.is_some()),
            term: metrics.current_term,
            last_index,
            applied_index: metrics.last_applied.map_or(0, |log_id| log_id.index),
            members: members.collect(),
        }
    }

    pub async fn shutdown(&self) {
        self.0.tasks.lock().drain(..).for_each(|task| task.abort());
        // A core that waits for a disk which takes nothing waits for ever. openraft's own waiting is not cut short: who
        // else asks for the core's end would panic.
        let raft = self.0.raft.clone();
        let ending = tokio::spawn(async move { raft.shutdown().await });
        match tokio::time::timeout(SHUTDOWN_MAX, ending).await.map(Result::flatten) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "consensus did not stop cleanly"),
            Err(_) => tracing::warn!("timed out stopping consensus, which is blocked on the disk; continuing shutdown"),
        }
    }

    /// Waits until consensus has failed for good (a failed sync, a panic) and says why.
    pub async fn failed(&self) -> Failure {
        let mut refused = self.0.refused.subscribe();
        let refused = async {
            match refused.wait_for(Option::is_some).await.map(|why| why.clone()) {
                Ok(Some(why)) => why,
                // It goes with this master.
                Ok(None) | Err(_) => std::future::pending().await,
            }
        };
        let failure = tokio::select! {
            biased;
            failure = refused => return failure,
            failure = self.ended() => failure,
        };
        match self.0.disk.failure() {
            Some((std::io::ErrorKind::StorageFull, why)) => Failure::DiskFull(why.clone()),
            Some((_, why)) => Failure::Storage(format!("a disk write failed: {why}")),
            None => failure,
        }
    }

    /// Waits until openraft has ended.
    async fn ended(&self) -> Failure {
        // These metrics change with leaders and members only, not with every write; the core drops them
        // after it has said in the others why it ends.
        let mut ended = self.0.raft.server_metrics();
        while ended.changed().await.is_ok() {}
        match &self.0.raft.metrics().borrow_watched().running_state {
            Err(Fatal::StorageError(error)) => Failure::Storage(error.to_string()),
            Err(error @ (Fatal::Panicked | Fatal::Stopped)) => Failure::Other(error.to_string()),
            Ok(()) => Failure::Other("the Raft core has stopped".into()),
        }
    }
}

impl Inner {
    fn to(&self, node_id: u64) -> pb::To {
        pb::To { cluster_id: self.cluster_id.clone(), node_id }
    }

    /// What the leader is told of its build.
    fn told_level(&self) -> Option<u32> {
        Some(self.served_level.load(Ordering::Relaxed)).filter(|level| *level > 0)
    }

    /// The members, by id.
    fn members(&self) -> BTreeMap<u64, Member> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(id, member)| (*id, member.clone())).collect()
    }

    fn leaderless(&self) -> &'static str {
        let members = self.members();
        // It may not have heard of any yet.
        match members.is_empty() || members.contains_key(&self.id) {
            true if self.is_stalled.load(Ordering::Relaxed) => STALLED,
            true => NO_LEADER,
            false => NO_MEMBER,
        }
    }

    /// The leader and its address, as the metrics know it.
    fn leader(&self) -> Option<(u64, Member)> {
        self.leadership.borrow().leader.as_ref()?;
        self.named_leader()
    }

    /// The same, whether this master follows it or not.
    fn named_leader(&self) -> Option<(u64, Member)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let id = metrics.current_leader?;
        let member = metrics.membership_config.membership().get_node(&id)?.clone();
        Some((id, member))
    }
}
