//! The kinds of objects that a project has, or that its commands read.

use cli_support::discovery::Resource;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Claim,
    ConfigMap,
    ControllerRevision,
    CronJob,
    DaemonSet,
    Deployment,
    Event,
    Ingress,
    IngressClass,
    Job,
    Namespace,
    NetworkPolicy,
    Node,
    Pod,
    ReplicaSet,
    ReplicationController,
    ResourceQuota,
    Secret,
    Service,
    StatefulSet,
    Other,
}

const NAMES: [(Kind, &str); 20] = [
    (Kind::Claim, "PersistentVolumeClaim"),
    (Kind::ConfigMap, "ConfigMap"),
    (Kind::ControllerRevision, "ControllerRevision"),
    (Kind::CronJob, "CronJob"),
    (Kind::DaemonSet, "DaemonSet"),
    (Kind::Deployment, "Deployment"),
    (Kind::Event, "Event"),
    (Kind::Ingress, "Ingress"),
    (Kind::IngressClass, "IngressClass"),
    (Kind::Job, "Job"),
    (Kind::Namespace, "Namespace"),
    (Kind::NetworkPolicy, "NetworkPolicy"),
    (Kind::Node, "Node"),
    (Kind::Pod, "Pod"),
    (Kind::ReplicaSet, "ReplicaSet"),
    (Kind::ReplicationController, "ReplicationController"),
    (Kind::ResourceQuota, "ResourceQuota"),
    (Kind::Secret, "Secret"),
    (Kind::Service, "Service"),
    (Kind::StatefulSet, "StatefulSet"),
];

impl Kind {
    pub(crate) fn named(name: &str) -> Kind {
        NAMES.iter().find(|(_, own)| *own == name).map_or(Kind::Other, |(kind, _)| *kind)
    }

    pub(crate) fn as_str(self) -> &'static str {
        NAMES.iter().find(|(kind, _)| *kind == self).map_or("", |(_, name)| name)
    }

    pub(crate) fn resource(self) -> Resource {
        inventory::resource(self.as_str())
    }
}

/// For the methods of `Inventory`.
pub(crate) fn names(kinds: &[Kind]) -> Vec<&'static str> {
    kinds.iter().map(|kind| kind.as_str()).collect()
}
