//! The units that the rules examine, and which of them a change concerns.

use objects::views::{Event as EventView, Object};
use objects::{Key, KindId, Record, registry};
use state::{Event, View};
use std::sync::Arc;

/// The queue of the subjects that read every namespace. No namespace has this name.
pub(crate) const SHARED: &str = "*";
const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// The kinds that own pods, directly or not.
const OWNERS: [KindId; 7] = [
    registry::DEPLOYMENT,
    registry::REPLICA_SET,
    registry::REPLICATION_CONTROLLER,
    registry::STATEFUL_SET,
    registry::DAEMON_SET,
    registry::CRON_JOB,
    registry::JOB,
];
const OTHERS: [KindId; 9] = [
    registry::POD,
    registry::NODE,
    registry::NAMESPACE,
    registry::SERVICE,
    registry::INGRESS,
    registry::AUTOSCALER,
    registry::PERSISTENT_VOLUME_CLAIM,
    registry::PERSISTENT_VOLUME,
    registry::API_SERVICE,
];
/// Their changes concern objects of other kinds.
const INPUTS: [KindId; 3] = [registry::ENDPOINT_SLICE, registry::EVENT, registry::SECRET];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// The masters, the backups of the state, the registry, the CA and the receivers of notifications.
    Cluster,
    /// The hosts and ports that Ingresses compete for.
    Hosts,
    /// The volumes without a backup destination.
    Volumes,
    /// All Ingresses of a namespace. It only queues them.
    IngressesOf(String),
    Object(Key),
}

impl Subject {
    /// The queue in which it waits. That of the cluster's own objects has an empty name.
    pub(crate) fn tenant(&self) -> &str {
        match self {
            Subject::Cluster => "",
            Subject::Hosts | Subject::Volumes => SHARED,
            Subject::IngressesOf(namespace) => namespace,
            Subject::Object(key) => &key.namespace,
        }
    }
}

fn owner_kind(record: &Record) -> Option<KindId> {
    let owner = record.header.controller()?;
    let is_it = |id: &KindId| {
        let kind = registry::must(*id);
        kind.kind == owner.kind && kind.group == owner.api_version.rsplit_once('/').map_or("", |(group, _)| group)
    };
    // Only these pairs are examined together.
    let possible: &[KindId] = match record.key.kind {
        registry::POD => &[
            registry::REPLICA_SET,
            registry::JOB,
            registry::STATEFUL_SET,
            registry::DAEMON_SET,
            registry::REPLICATION_CONTROLLER,
        ],
        registry::REPLICA_SET => &[registry::DEPLOYMENT],
        registry::JOB => &[registry::CRON_JOB],
        _ => &[],
    };
    possible.iter().copied().find(is_it)
}

/// The key of the workload that an object belongs to, or else its own.
pub(crate) fn top(record: &Record, view: &View) -> Key {
    let Some((kind, owner)) = owner_kind(record).zip(record.header.controller()) else { return record.key.clone() };
    let key = Key::new(kind, &record.key.namespace, &owner.name);
    view.get(&key).map_or(key, |owner| top(owner, view))
}

/// The objects of a kind that this one controls.
pub(crate) fn children<'a>(owner: &'a Record, kind: KindId, view: &'a View) -> impl Iterator<Item = &'a Arc<Record>> {
    view.owned_by(&owner.header.uid).filter(move |child| {
        child.key.kind == kind
            && child.key.namespace == owner.key.namespace
            && child.header.controller().is_some_and(|controller| controller.uid == owner.header.uid)
    })
}

pub(crate) fn is_top(record: &Record) -> bool {
    owner_kind(record).is_none()
}

fn examined_kinds(view: &View) -> impl Iterator<Item = KindId> + use<> {
    OWNERS.into_iter().chain(OTHERS).chain(crate::rules::gateways::kinds(view))
}

pub(crate) fn all(view: &View) -> impl Iterator<Item = Subject> {
    let records = examined_kinds(view).flat_map(|kind| view.list(kind, "", None));
    let objects = records.filter(|record| is_top(record)).map(|record| Subject::Object(record.key.clone()));
    [Subject::Cluster, Subject::Hosts, Subject::Volumes].into_iter().chain(objects)
}

pub(crate) fn watched_kinds(view: &View) -> Vec<KindId> {
    examined_kinds(view).chain(INPUTS).collect()
}

fn warned_about(record: &Record, view: &View) -> Option<Subject> {
    let event = record.view::<EventView>();
    if !crate::events::is_warning(&event) {
        return None;
    }
    let about = event.involved_object();
    let kind = OWNERS.into_iter().chain(OTHERS).find(|kind| registry::must(*kind).kind == about.kind())?;
    let warned = view.get(&Key::new(kind, &record.key.namespace, about.name()))?;
    Some(Subject::Object(top(warned, view)))
}

/// The periodic sweep finds whatever else a change has caused.
pub(crate) fn concerned_by(event: &Event, view: &View) -> Vec<Subject> {
    let Some(record) = event.new.as_ref().or(event.old.as_ref()) else { return Vec::new() };
    let namespace = record.key.namespace.as_str();
    let ingresses = || Subject::IngressesOf(namespace.into());
    match record.key.kind {
        registry::EVENT => Vec::from_iter(event.new.as_ref().and_then(|new| warned_about(new, view))),
        registry::ENDPOINT_SLICE => {
            let service = record.view::<Object>().label(SERVICE_NAME);
            Vec::from_iter(service.map(|name| Subject::Object(Key::new(registry::SERVICE, namespace, name))))
        }
        registry::SECRET if record.key == trust::key() => vec![Subject::Volumes],
        registry::SECRET => vec![ingresses()],
        registry::SERVICE => vec![Subject::Object(record.key.clone()), ingresses()],
        _ => vec![Subject::Object(top(record, view))],
    }
}
