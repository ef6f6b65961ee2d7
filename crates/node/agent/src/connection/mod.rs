//! The connection to the masters: the session, its streams, and what is reported over it.

pub(crate) mod candidates;
mod dial;
pub(crate) mod epoch;
mod event_rate;
pub(crate) mod events;
pub(crate) mod frames;
pub(crate) mod inbox;
pub(crate) mod masters;
pub(crate) mod session;
mod source;
pub(crate) mod stall;
pub(crate) mod streams;

use parking_lot::Mutex;
use protos::dispatch as pb;
use std::collections::BTreeMap;
use tokio::sync::mpsc;
use tokio::sync::watch;

/// Queues a message for the session.
pub(crate) type Up = mpsc::Sender<pb::from_worker::Message>;

/// What the session sends, and what it has last received.
#[derive(Default)]
pub(crate) struct State {
    /// The newest observation of each pod that no master has acknowledged.
    pub(crate) unacked: Mutex<BTreeMap<String, pb::PodStatus>>,
    pub(crate) unacked_changed: watch::Sender<u64>,
    /// (epoch, revision) of the newest assignments acted on.
    pub(crate) newest: Mutex<(u64, u64)>,
    /// See `objects::settling`.
    pub(crate) settled_epoch: watch::Sender<u64>,
    /// Whether what runs here is known. Nothing that a master says is taken before.
    pub(crate) resumed: watch::Sender<bool>,
}
