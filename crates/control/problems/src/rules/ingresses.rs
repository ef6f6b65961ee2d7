//! Ingresses that do not serve what they say.

use super::{Context, certificates, describe, nodes, services};
use crate::finding::{self, Finding, Found, topic};
use objects::kinds::{ingress, ingress_class};
use objects::problem::Severity;
use objects::views::Ingress;
use objects::{Key, Record, Value, registry};
use std::collections::BTreeSet;

fn about(key: &Key, reason: &'static str, predicate: &str) -> Finding {
    Finding::about(topic::INGRESS, key, reason, predicate)
        .remedy(format!("Correct it, and check with {}.", describe(key)))
}

/// An Ingress of another controller is that controller's concern, once it has an address.
fn unknown_class(record: &Record, object: &Value, context: &Context) -> Option<Finding> {
    let class = ingress_class::class_of(object)?;
    let is_known = context.view.get(&Key::new(registry::INGRESS_CLASS, "", class)).is_some();
    if is_known || !Ingress::of(object).status().load_balancer().ingress().is_empty() {
        return None;
    }
    let remedy = format!("Set `ingressClassName` to {:?}, or create that class.", ingress_class::BUILT_IN);
    let finding = about(&record.key, "UnknownIngressClass", "is not served");
    Some(finding.cause(format!("the IngressClass {class:?} does not exist")).remedy(remedy))
}

fn of_served(record: &Record, object: &Value, context: &Context) -> Option<Finding> {
    let key = &record.key;
    let view = context.view;
    let ingress = Ingress::of(object);
    let reading = edge_config::nginx::read(object, view);
    let mut options =
        Vec::from_iter(reading.options.iter().flat_map(|one| controllers::ingress::blocked(ingress, one, view)));
    let is_blocked = !options.is_empty();
    options.extend(reading.problems.into_iter().chain(reading.unresolved));
    if reading.is_closed {
        let finding = about(key, "IngressClosed", "rejects all requests");
        return Some(finding.cause(options.join("; ")).severity(Severity::Critical));
    }
    let faults = controllers::ingress::backend_faults(ingress, view);
    if !faults.is_empty() {
        let finding = about(key, "BackendMissing", "leads to a backend that does not exist");
        return Some(finding.cause(faults.join("; ")).after_ms(context.hold_for_missing_ms(record)));
    }
    if ingress.status().load_balancer().ingress().is_empty() {
        let finding = about(key, "NoAddress", "has no address")
            .cause("no ready worker runs the ingress proxy")
            .remedy("Run `balsa doctor` on a worker. The proxy needs root, containerd, and the ports 80 and 443.");
        return Some(finding.explained_by(
            nodes::lost_since(record.header.created.unwrap_or_default(), context).map(nodes::problem_of),
        ));
    }
    let severity = if is_blocked { Severity::Warning } else { Severity::Notice };
    let finding = about(key, "OptionsIgnored", "has options without effect").severity(severity);
    (!options.is_empty()).then(|| finding.cause(options.join("; ")))
}

/// Lists the Ingress under the problem of a backend.
fn starved(record: &Record, object: &Value, context: &Context) -> Option<Finding> {
    let names = BTreeSet::from_iter(ingress::backends(Ingress::of(object)).map(|backend| backend.service().name()));
    let keys = names.into_iter().map(|name| Key::new(registry::SERVICE, &record.key.namespace, name));
    let has_selector = |key: &Key| context.view.get(key).is_some_and(|service| service.header.selector.is_some());
    let empty = keys.filter(|key| has_selector(key) && !services::has_endpoints(key, context.view));
    let roots = Vec::from_iter(empty.map(|key| finding::id_of(topic::SERVICE, &key)));
    let finding = Finding::about("ingress-backend", &record.key, "NoBackends", "has no backends");
    (!roots.is_empty()).then(|| finding.only_symptom_of(roots))
}

pub(super) fn examine(record: &Record, context: &Context, found: &mut Found) {
    let object = record.contents();
    if !ingress_class::is_served(&object, context.view) {
        return found.add(unknown_class(record, &object, context));
    }
    found.add(of_served(record, &object, context));
    found.add(starved(record, &object, context));
    found.add(certificates::examine(record, (&record.key).into(), context));
}

/// What depends on the objects of all namespaces. Only the sweep gets here, so the hold is short.
pub(super) fn examine_shared(context: &Context, found: &mut Found) {
    let view = context.view;
    if view.list(registry::INGRESS, "", None).next().is_none() {
        return;
    }
    let hosts = gateway::hosts(view);
    for (key, denied) in hosts.denied.iter().filter(|(key, _)| hosts.is_enforced && key.kind == registry::INGRESS) {
        let finding = Finding::about("ingress-host", key, "HostConflict", "names a host that it may not serve");
        let remedy = "Choose another host, or ask the owner of that one to share it.";
        found.add(denied.first().map(|host| finding.cause(gateway::hosts::conflict(host)).remedy(remedy).after_ms(0)));
    }
    let is_served = |record: &std::sync::Arc<Record>| ingress_class::is_served(&record.contents(), view);
    if let Some((port, holder)) = controllers::ingress::taken_ports(view).next()
        && view.list(registry::INGRESS, "", None).any(is_served)
    {
        found.add([Finding::of_cluster("ingress", "IngressPortTaken", "The ingress proxy does not receive its port")
            .cause(format!("port {port} of the nodes' addresses is used by {holder}"))
            .remedy("Give that Service another port, or give the cluster an address pool.")]);
    }
}
