//! Gateways and routes, by the conditions that their controller has written.

use super::{Context, certificates, nodes};
use crate::finding::{Finding, Found, MINUTE_MS};
use objects::problem::ObjectName;
use objects::views::{ConditionStatus, Route};
use objects::{KindId, Record};
use state::View;

const PLURALS: [&str; 6] = ["gateways", "httproutes", "grpcroutes", "tlsroutes", "tcproutes", "udproutes"];

/// Those that are installed.
pub(crate) fn kinds(view: &View) -> impl Iterator<Item = KindId> + use<> {
    PLURALS.map(|plural| gateway::definition(view, plural).map(|definition| definition.id)).into_iter().flatten()
}

/// Why a Gateway or a route does not work.
pub fn unmet_condition(route: Route) -> Option<String> {
    let status = route.status();
    let entries = status.parents().iter().chain(status.listeners());
    let conditions = entries.flat_map(|entry| entry.conditions()).chain(status.conditions());
    let required =
        Vec::from_iter(conditions.filter(|one| ["Accepted", "ResolvedRefs", "Programmed"].contains(&one.type_())));
    if required.is_empty() {
        return Some("no controller has accepted it".into());
    }
    let unmet = required.iter().find(|one| one.status() != ConditionStatus::True)?;
    Some(format!("{}: {}", unmet.reason(), unmet.message()))
}

pub(super) fn examine(record: &Record, context: &Context, found: &mut Found) {
    let route = record.view::<Route>();
    let object = ObjectName::new(route.kind(), &record.key.namespace, &record.key.name);
    let is_gateway = route.kind() == "Gateway";
    let certificate = if is_gateway { certificates::examine(record, object.clone(), context) } else { None };
    if let Some(cause) = unmet_condition(route) {
        let topic = route.kind().to_lowercase();
        let remedy = format!("Run `kubectl describe {topic} {} -n {}`.", record.key.name, record.key.namespace);
        let finding = Finding::new(&topic, object, "RouteNotServed", "is not fully served").cause(cause).remedy(remedy);
        // A Gateway waits for its address and its certificates.
        let finding = if is_gateway {
            let lost = nodes::lost_since(record.header.created.unwrap_or_default(), context).map(nodes::problem_of);
            finding.after_ms(2 * MINUTE_MS).explained_by(certificate.iter().map(|one| one.id.clone()).chain(lost))
        } else {
            finding
        };
        found.add([finding]);
    }
    found.add(certificate);
}
