//! Services without backends, and load balancers without an address.

use super::{Context, describe, nodes, pods};
use crate::finding::{self, Finding, MINUTE_MS, topic};
use crate::{events, subjects};
use objects::views::{EndpointSlice, Service, ServiceType, Workload};
use objects::{Key, KindId, Record, Timestamp, registry};
use state::View;
use std::collections::BTreeSet;

const WITH_TEMPLATE: [KindId; 7] = [
    registry::DEPLOYMENT,
    registry::STATEFUL_SET,
    registry::DAEMON_SET,
    registry::JOB,
    registry::CRON_JOB,
    registry::REPLICATION_CONTROLLER,
    registry::REPLICA_SET,
];
/// Of the pods that a Service selects, so many name their workloads.
const OWNERS_MAX: usize = 16;

/// Whether each port has a ready endpoint. A pod that lacks a named target port is an endpoint without that port.
pub(super) fn has_endpoints(service: &Key, view: &View) -> bool {
    let slices = view.slices_of(&service.namespace, &service.name).map(|slice| slice.view::<EndpointSlice>());
    let is_ready = |slice: &EndpointSlice| slice.endpoints().iter().any(|one| one.conditions().ready() != Some(false));
    let ready = Vec::from_iter(slices.filter(is_ready));
    let served = BTreeSet::from_iter(ready.iter().flat_map(|slice| slice.ports()).map(|port| port.name()));
    let mut ports = view.get(service).into_iter().flat_map(|record| record.view::<Service>().spec().ports());
    !ready.is_empty() && ports.all(|port| served.contains(port.name()))
}

/// A workload whose pods the Service would select, although it has none now.
fn intended_workload<'a>(service: Service, view: &'a View, namespace: &'a str) -> Option<&'a Record> {
    let mut workloads = WITH_TEMPLATE.into_iter().flat_map(|kind| view.list(kind, namespace, None));
    let found = workloads.find(|record| {
        let spec = record.view::<Workload>().spec();
        let is_scheduled = record.key.kind == registry::CRON_JOB;
        let template = if is_scheduled { spec.job_template().spec().template() } else { spec.template() };
        subjects::is_top(record)
            && service.spec().selector().iter().all(|(key, value)| template.metadata().labels().get(key) == Some(value))
    });
    found.map(AsRef::as_ref)
}

fn backends(record: &Record, context: &Context) -> Option<Finding> {
    let service = record.view::<Service>();
    let view = context.view;
    let selector = record.header.selector.as_ref()?;
    if service.spec().type_() == ServiceType::ExternalName || has_endpoints(&record.key, view) {
        return None;
    }
    let finding = Finding::about(topic::SERVICE, &record.key, "NoBackends", "has no backends");
    let selected = view.pods_labelled(&record.key.namespace, selector);
    if selected.iter().any(|pod| pod.header.ready && pods::is_active(pod) && !pod.header.pod_ips.is_empty()) {
        let remedy = "Make each `targetPort` the name of a container's port, or a number.";
        return Some(
            finding
                .cause("a `targetPort` is a name, and none of its ready pods has a port of that name")
                .remedy(remedy),
        );
    }
    let mut owners = BTreeSet::from_iter(selected.iter().take(OWNERS_MAX).map(|pod| subjects::top(pod, view)));
    if owners.is_empty() {
        owners.extend(intended_workload(service, view, &record.key.namespace).map(|workload| workload.key.clone()));
    }
    if !owners.is_empty() {
        return Some(finding.only_symptom_of(owners.iter().map(finding::id_by_kind)));
    }
    // An operator creates Services for roles that no pod may have.
    if record.header.controller().is_some() {
        return None;
    }
    let terms = Vec::from_iter(selector.iter().map(|(key, value)| format!("{key}={value}"))).join(",");
    let remedy =
        format!("Compare it with `kubectl get pods -n {} --show-labels`, or delete the Service.", record.key.namespace);
    let finding = finding.cause(format!("its selector {terms} matches no pod and no workload")).remedy(remedy);
    Some(finding.after_ms(context.hold_for_missing_ms(record)))
}

fn address(record: &Record, context: &Context) -> Option<Finding> {
    let service = record.view::<Service>();
    if service.spec().type_() != ServiceType::LoadBalancer || !service.status().load_balancer().ingress().is_empty() {
        return None;
    }
    let finding = Finding::about("service-address", &record.key, "NoAddress", "has no external address")
        .remedy(format!("Run {}.", describe(&record.key)))
        .explained_by(nodes::lost_since(record.header.created.unwrap_or(Timestamp(0)), context).map(nodes::problem_of));
    let finding = match events::standing_warning(record, context.view) {
        Some(warning) => finding.cause(warning.message()),
        // The load balancer of a cloud can take minutes.
        None => finding.cause("no controller has given it one").after_ms(5 * MINUTE_MS),
    };
    let is_local = service.spec().external_traffic_policy() == objects::views::TrafficPolicy::Local;
    if is_local && !has_endpoints(&record.key, context.view) {
        return Some(finding.only_symptom_of([finding::id_of(topic::SERVICE, &record.key)]));
    }
    Some(finding)
}

pub(super) fn examine(record: &Record, context: &Context) -> impl Iterator<Item = Finding> {
    [backends(record, context), address(record, context)].into_iter().flatten()
}
