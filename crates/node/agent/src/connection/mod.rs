//! The connection to the masters: the session, its streams, and what is reported over it.

pub(crate) mod epoch;
pub(crate) mod events;
pub(crate) mod frames;
pub(crate) mod inbox;
pub(crate) mod masters;
pub(crate) mod session;
pub(crate) mod streams;

use objects::selector::Labels;
use parking_lot::Mutex;
use protos::dispatch as pb;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use tokio::sync::mpsc;
use tokio::sync::watch;

/// What the session sends, and what it has last received.
pub(crate) struct State {
    /// The newest observation of each pod that no master has acknowledged.
    pub(crate) unacked: Mutex<BTreeMap<String, pb::PodStatus>>,
    pub(crate) unacked_changed: watch::Sender<u64>,
    pub(crate) up: mpsc::Sender<pb::from_worker::Message>,
    /// (epoch, revision) of the newest assignments acted on.
    pub(crate) newest: Mutex<(u64, u64)>,
    /// See `objects::settling`.
    pub(crate) settled_epoch: watch::Sender<u64>,
    /// The node's labels as the masters last told them.
    pub(crate) labels: Mutex<Option<Labels>>,
    pub(crate) n_events: AtomicU64,
    /// Whether what runs here is known. Nothing that a master says is taken before.
    pub(crate) resumed: watch::Sender<bool>,
}
