//! One module per controller: from a view and a key, compute a plan.
//!
//! Pure and level-triggered: an event only says which key to look at again (`wakes`), never what to
//! do. A plan's actions carry the records they were decided on, so a stale one is refused by its
//! preconditions rather than half-applied.

mod cluster;
mod network;
mod workloads;

pub mod clock;
pub mod events;
mod rejections;
mod transaction;
mod wakes;

#[cfg(test)]
mod tests;

pub use cluster::namespace::{ACCOUNT as NAMESPACE_ACCOUNT, EMPTIED, servers_to_empty};
pub use cluster::silence::Silence;
pub use events::event;
pub use network::ingress;
pub use transaction::{rejection_event, transaction};
pub use wakes::{all_keys, keys_in, kinds_of, wakes, wakes_in};
pub use workloads::autoscaler;
pub use workloads::autoscaler::{AdapterRequest, adapter_request};
pub use workloads::cron_job::JOB_REPLACED;

use objects::kinds::claim_templates::requested_bytes;
use objects::resources::sizes;
use objects::views::PersistentVolumeClaim;
use objects::{Key, KindId, Record, Timestamp, Value};
use state::{Event, View};
use std::net::SocketAddr;
use std::sync::Arc;
use stdx::Rng;

/// What the leader knows that is not in the replicated state.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub silence: Silence,
    /// The cluster's CA certificate, PEM, for the time before its Secret exists.
    pub ca: String,
    /// The API addresses of the live masters; `None` while a new leader has not heard from all of them.
    pub masters: Option<Vec<SocketAddr>>,
    /// Those of `masters`, as `HOST:PORT`.
    pub public_addresses: std::collections::BTreeSet<String>,
    pub tenure: Tenure,
    pub usage: Arc<parking_lot::RwLock<metering::History>>,
    pub autoscalers: autoscaler::Memories,
}

/// A monotonic clock that starts when this master becomes leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tenure {
    /// Random. Readings with different IDs cannot be compared.
    pub id: u64,
    pub elapsed_ms: i64,
}

#[derive(Clone, Debug)]
pub enum Action {
    Create {
        kind: KindId,
        object: Value,
    },
    Update {
        record: Arc<Record>,
        object: Value,
    },
    /// `grace`: seconds; `None` uses the object's own.
    Delete {
        record: Arc<Record>,
        grace: Option<i64>,
        propagation: &'static str,
        /// Admission reviews the deletion as one by this service account. `None`: it is not reviewed.
        account: Option<&'static str>,
    },
    /// Actions that are applied in one transaction, and only if the objects in `reads` have not changed.
    Together {
        actions: Vec<Action>,
        reads: Vec<Arc<Record>>,
    },
}

impl Action {
    /// The first object that it creates, other than an Event.
    pub fn created(&self) -> Option<(KindId, &Value)> {
        match self {
            Action::Create { kind, object } if *kind != objects::registry::EVENT => Some((*kind, object)),
            Action::Together { actions, .. } => actions.iter().find_map(Action::created),
            _ => None,
        }
    }

    /// The pod that it resizes: as it is stored, and with its new size.
    fn resized(&self) -> Option<(&Record, &Value)> {
        let Action::Update { record, object } = self else { return None };
        let is_resize = record.key.kind == objects::registry::POD
            && workloads::auto_resize::may_have_policy(record)
            && sizes(&record.value()) != sizes(object);
        if is_resize { Some((record, object)) } else { None }
    }

    /// The claim whose storage request it raises: as it is stored, and with its new size.
    fn grown(&self) -> Option<(&Record, &Value)> {
        let Action::Update { record, object } = self else { return None };
        let is_growth = record.key.kind == objects::registry::PERSISTENT_VOLUME_CLAIM
            && requested_bytes(PersistentVolumeClaim::of(object)) > requested_bytes(record.view());
        if is_growth { Some((record, object)) } else { None }
    }

    /// The object that admission reviews and charges to quotas: one that it creates, or a pod or claim that it resizes.
    pub fn charged(&self) -> Option<(KindId, &Value)> {
        match self.resized().or_else(|| self.grown()) {
            Some((record, object)) => Some((record.key.kind, object)),
            None => self.created(),
        }
    }

    /// The object that it deletes, if admission reviews that.
    pub fn reviewed_deletion(&self) -> Option<&Record> {
        match self {
            Action::Delete { record, account: Some(_), .. } => Some(record),
            _ => None,
        }
    }

    pub fn kind(&self) -> KindId {
        match self {
            Action::Create { kind, .. } => *kind,
            Action::Update { record, .. } | Action::Delete { record, .. } => record.key.kind,
            Action::Together { actions, .. } => actions.first().map_or(ANY_KIND, Action::kind),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub actions: Vec<Action>,
    /// Look again then, even if nothing has changed.
    pub wake_after_ms: Option<i64>,
}

impl Plan {
    fn create(&mut self, kind: KindId, object: Value) {
        self.actions.push(Action::Create { kind, object });
    }

    fn update(&mut self, record: &Arc<Record>, object: Value) {
        self.actions.push(Action::Update { record: record.clone(), object });
    }

    /// Creates the object, or updates `stored` if the object differs from it.
    fn put(&mut self, kind: KindId, stored: Option<&Arc<Record>>, object: Value) {
        match stored {
            None => self.create(kind, object),
            Some(record) if record.value() != object => self.update(record, object),
            Some(_) => {}
        }
    }

    fn delete(&mut self, record: &Arc<Record>, grace: Option<i64>) {
        self.actions.push(Action::Delete { record: record.clone(), grace, propagation: "Background", account: None });
    }

    /// Applies the actions of another plan in one transaction, if the objects in `reads` have not changed.
    fn together(&mut self, other: Plan, reads: Vec<Arc<Record>>) {
        if !other.actions.is_empty() {
            self.actions.push(Action::Together { actions: other.actions, reads });
        }
    }

    /// Writes an Event about `record` for people.
    fn tell(&mut self, record: &Record, component: &str, event: objects::Event, context: &Context) {
        self.actions.push(events::event(context.view, record, component, event, context.now));
    }

    fn wake_after(&mut self, ms: i64) {
        let ms = ms.max(1);
        self.wake_after_ms = Some(self.wake_after_ms.map_or(ms, |sooner| sooner.min(ms)));
    }
}

/// Everything a reconciliation may look at.
pub struct Context<'a> {
    pub view: &'a View,
    pub facts: &'a Facts,
    pub now: Timestamp,
    pub rng: &'a mut Rng,
}

impl Context<'_> {
    /// The certificates of the cluster's CAs, as PEM.
    fn ca_bundle(&self) -> String {
        trust::Trust::of(self.view).map_or_else(|| self.facts.ca.clone(), |trust| trust.bundle())
    }
}

/// Every controller. A new one is a file with its `Definition`, and an entry here.
const CONTROLLERS: &[Definition] = &[
    cluster::node::CONTROLLER,
    workloads::replicaset::CONTROLLER,
    workloads::deployment::CONTROLLER,
    cluster::garbage::CONTROLLER,
    cluster::namespace::CONTROLLER,
    cluster::defaults::CONTROLLER,
    events::CONTROLLER,
    cluster::pods::CONTROLLER,
    network::endpoints::CONTROLLER,
    network::system_services::CONTROLLER,
    network::ingress_address::CONTROLLER,
    network::load_balancer::CONTROLLER,
    network::ingress::CONTROLLER,
    network::capabilities::CONTROLLER,
    cluster::aggregation::CONTROLLER,
    workloads::replicaset::REPLICATION_CONTROLLER,
    workloads::stateful_set::CONTROLLER,
    workloads::daemon_set::CONTROLLER,
    workloads::job::CONTROLLER,
    workloads::job::release::CONTROLLER,
    workloads::cron_job::CONTROLLER,
    workloads::disruption::CONTROLLER,
    autoscaler::CONTROLLER,
    cluster::fencing::CONTROLLER,
    cluster::storage::claims::CONTROLLER,
    cluster::storage::volumes::CONTROLLER,
    cluster::storage::ephemeral::CONTROLLER,
    cluster::storage::LOCAL_CLASS_CONTROLLER,
    workloads::strategy::blue_green::UNPIN,
    cluster::definitions::CONTROLLER,
    cluster::definitions::ORPHANS,
    cluster::quota::CONTROLLER,
    cluster::extension_auth::CONTROLLER,
    network::gateway::CONTROLLER,
    network::hosts::CONTROLLER,
    cluster::policies::CONTROLLER,
    network::service_cidrs::CONTROLLER,
    workloads::auto_resize::CONTROLLER,
    cluster::storage::attachments::CONTROLLER,
    cluster::storage::SIZED_CLASS_CONTROLLER,
    cluster::storage::snapshots::CONTROLLER,
    cluster::storage::backups::CONTROLLER,
    workloads::dependencies::CONTROLLER,
    cluster::storage::attribute_classes::CONTROLLER,
    workloads::stateful_set::growth::CONTROLLER,
    workloads::followers::CONTROLLER,
    cluster::previews::CONTROLLER,
];

/// In `Definition::watches`: objects of every kind.
const ANY_KIND: KindId = KindId(0);

/// Maps an event to the keys to reconcile.
type Related = fn(&Event, &View) -> Vec<Key>;

/// Controllers in different lanes run on different threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// The handling of failed nodes and pods, which must not wait behind workloads.
    Reserved,
    General,
}

struct Definition {
    name: &'static str,
    lane: Lane,
    /// Every object of this kind is a key, and is reconciled when it changes.
    primary: Option<KindId>,
    /// A change to an object of these kinds wakes its owner.
    owns: &'static [KindId],
    /// An object of these kinds without a controller wakes every primary object of its namespace.
    adopts: &'static [KindId],
    watches: &'static [(KindId, Related)],
    /// The keys, other than the primary objects, that a new leader reconciles.
    other_keys: fn(&View) -> Vec<Key>,
    /// The feature level from which it runs.
    since: u32,
    reconcile: fn(&Key, &mut Context) -> Plan,
}

impl Definition {
    const BASE: Definition = Definition {
        name: "",
        lane: Lane::General,
        primary: None,
        owns: &[],
        adopts: &[],
        watches: &[],
        other_keys: |_| Vec::new(),
        since: 1,
        reconcile: |_, _| Plan::default(),
    };
}

/// A controller, by its place in the list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Controller(usize);

impl Controller {
    pub fn named(name: &str) -> Option<Controller> {
        CONTROLLERS.iter().position(|definition| definition.name == name).map(Controller)
    }

    /// The controllers that run at the feature level in force.
    fn active(view: &View) -> impl Iterator<Item = Controller> + use<> {
        let level = view.state().feature_level();
        (0..CONTROLLERS.len()).map(Controller).filter(move |controller| controller.definition().since <= level)
    }

    pub fn name(self) -> &'static str {
        self.definition().name
    }

    fn definition(self) -> &'static Definition {
        &CONTROLLERS[self.0]
    }
}

impl std::fmt::Debug for Controller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.definition().name)
    }
}

pub fn reconcile(controller: Controller, key: &Key, context: &mut Context) -> Plan {
    stdx::contain::panic_if_planted(stdx::contain::Unit::Reconcile, &key.name);
    (controller.definition().reconcile)(key, context)
}
