//! Reads the objects of a project. Pure.

use crate::kind::Kind;
use compose::release::{SERVICE, VERSION};
use compose::sharing::is_exclusive;
use inventory::entry::Entry;
use inventory::{Inventory, pods};
use objects::views::{Object, Pod, PodTemplateSpec, Service, ServiceType, Workload};
use objects::{Value, ValueExt, registry};
use std::collections::BTreeSet;

/// On every object that this command writes: the name of its project.
pub(crate) const PROJECT: &str = inventory::target::PROJECT;
/// On a workload: the names of its files, between slashes. All files of a directory have the same project name by default.
pub(crate) const FILE: &str = "deploy.balsa.dev/file";
/// The kinds that are deleted with their service. Claims stay, and Secrets stay while a release or a revision uses them.
pub(crate) const REMOVED_KINDS: [Kind; 7] =
    [Kind::Ingress, Kind::Service, Kind::Deployment, Kind::DaemonSet, Kind::Job, Kind::CronJob, Kind::NetworkPolicy];
/// The kinds that a service can become.
pub(crate) const WORKLOADS: [Kind; 4] = [Kind::Deployment, Kind::DaemonSet, Kind::Job, Kind::CronJob];

/// A project, and what is known of its cluster.
#[derive(Clone, Copy)]
pub(crate) struct LiveState<'a> {
    pub(crate) project: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) cluster: &'a Inventory,
}

impl<'a> LiveState<'a> {
    pub(crate) fn get(self, kind: Kind, name: &str) -> Option<&'a Value> {
        self.cluster.get(kind.as_str(), self.namespace, name)
    }

    /// In the project's namespace, also those of others.
    pub(crate) fn all(self, kinds: &'a [Kind]) -> impl Iterator<Item = &'a Value> {
        kinds.iter().flat_map(move |kind| self.cluster.all(kind.as_str(), self.namespace))
    }

    /// The object of the same kind and name.
    pub(crate) fn counterpart(self, object: &Value) -> Option<&'a Value> {
        self.get(kind(object), name(object))
    }

    pub(crate) fn is_own(self, object: &Value) -> bool {
        object.annotation(PROJECT) == Some(self.project)
    }

    pub(crate) fn own(self, kinds: &'a [Kind]) -> impl Iterator<Item = &'a Value> {
        self.all(kinds).filter(move |one| self.is_own(one))
    }

    /// Of any kind.
    pub(crate) fn workload(self, name: &str) -> Option<&'a Value> {
        compose::earlier_workload(self.cluster, self.namespace, name)
    }

    /// Of all versions, also those that are stopping.
    pub(crate) fn pods(self, workload: &str) -> impl Iterator<Item = &'a Value> {
        self.cluster.all("Pod", self.namespace).filter(move |pod| pod.label(compose::NAME) == Some(workload))
    }
}

pub(crate) fn kind(object: &Value) -> Kind {
    Kind::named(Object::of(object).kind())
}

pub(crate) fn name(object: &Value) -> &str {
    Object::of(object).name()
}

pub(crate) fn is_same(a: &Value, b: &Value) -> bool {
    (kind(a), name(a)) == (kind(b), name(b))
}

/// Such as `Deployment shop/web`.
pub(crate) fn subject(object: &Value) -> String {
    let object = Object::of(object);
    let [kind, namespace, name] = [object.kind(), object.namespace(), object.name()].map(String::from);
    Entry { kind, namespace, name, ..Entry::of(Value::Null) }.subject()
}

pub(crate) fn path(object: &Value) -> String {
    kind(object).resource().path(Object::of(object).namespace(), name(object))
}

/// The workload of the service that an object belongs to.
pub(crate) fn owner(object: &Value) -> Option<String> {
    object.annotation(SERVICE).map(compose::label)
}

/// As a Problem names it.
pub(crate) fn problem_name(object: &Value) -> objects::problem::ObjectName {
    let object = objects::views::Object::of(object);
    objects::problem::ObjectName::new(object.kind(), object.namespace(), object.name())
}

pub(crate) fn is_workload(object: &Value) -> bool {
    WORKLOADS.contains(&kind(object))
}

pub(crate) fn is_job(object: &Value) -> bool {
    kind(object) == Kind::Job
}

/// Whether it is a service with a schedule.
pub(crate) fn is_task(object: &Value) -> bool {
    kind(object) == Kind::CronJob
}

/// The kind of the object that owns a workload's pods.
pub(crate) fn controller_of_pods(workload: &Value) -> Kind {
    match kind(workload) {
        Kind::Deployment => Kind::ReplicaSet,
        Kind::CronJob => Kind::Job,
        own => own,
    }
}

/// Whether a Job ends with its first failure.
pub(crate) fn runs_once(workload: &Value) -> bool {
    is_job(workload) && objects::views::Job::of(workload).spec().backoff_limit() == Some(0)
}

/// Whether an object receives traffic from outside.
pub(crate) fn is_entrance(object: &Value) -> bool {
    kind(object) == Kind::Ingress || Service::of(object).spec().type_() == ServiceType::LoadBalancer
}

pub(crate) fn is_deleted(object: &Value) -> bool {
    Object::of(object).metadata().deletion_timestamp().is_some()
}

pub(crate) fn has_condition(object: &Value, ty: &str) -> bool {
    Object::of(object).status().conditions().is_true(ty)
}

/// Empty for an object that has none.
pub(crate) fn template(workload: &Value) -> PodTemplateSpec<'_> {
    let spec = Workload::of(workload).spec();
    if is_task(workload) { spec.job_template().spec().template() } else { spec.template() }
}

/// Of a workload.
pub(crate) fn version(workload: &Value) -> Option<&str> {
    template(workload).annotation(VERSION)
}

pub(crate) fn image(workload: &Value) -> &str {
    pods::spec(workload).and_then(|spec| spec.containers().first()).unwrap_or_default().image()
}

/// Whether a workload must stop before another version starts.
pub(crate) fn stops_first(workload: &Value) -> bool {
    pods::template(workload).is_some_and(is_exclusive)
}

pub(crate) fn claims(workload: &Value) -> BTreeSet<&str> {
    pods::spec(workload).into_iter().flat_map(pods::claims).collect()
}

/// Whether a workload writes to a volume at all, also to one that versions share.
pub(crate) fn writes_data(workload: &Value) -> bool {
    stops_first(workload)
        || pods::template(workload).is_some_and(|pod| compose::sharing::shared_claims(pod).next().is_some())
}

/// Whether two workloads use the same claim or host path.
pub(crate) fn share_data(a: &Value, b: &Value) -> bool {
    let paths = |workload| BTreeSet::from_iter(pods::spec(workload).into_iter().flat_map(pods::host_paths));
    !claims(a).is_disjoint(&claims(b)) || !paths(a).is_disjoint(&paths(b))
}

/// The Secrets that a workload or a pod needs.
pub(crate) fn secrets(workload: &Value) -> BTreeSet<String> {
    let keys = pods::spec(workload).into_iter().flat_map(|spec| objects::references::configuration("", spec));
    keys.filter(|key| key.kind == registry::SECRET).map(|key| key.name.to_string()).collect()
}

/// An evicted pod stays after its replacement has started. Only the finished pods of a Job are its result.
pub(crate) fn is_replaced(pod: &Value, workload: &Value) -> bool {
    !is_job(workload) && pods::has_finished(pod)
}

pub(crate) fn is_running(pod: &Value) -> bool {
    Pod::of(pod).status().container_statuses().iter().any(|status| status.state().running().is_set())
}

pub(crate) fn addresses(entrance: &Value) -> Vec<&str> {
    Service::of(entrance).status().load_balancer().ingress().iter().map(|entry| entry.ip()).collect()
}
