//! Ingress controller: writes the addresses of the workers' proxies into each served Ingress, and reports in events
//! what keeps an Ingress from working.

use crate::network::exposure::{self, INGRESS_PORTS};
use crate::network::published::Address;
use crate::wakes::{keys_of, versions};
use crate::{Context, Definition, Plan};
use edge_config::options::Options;
use gateway::key_pair::KeyPair;
use objects::kinds::{ingress, ingress_class};
use objects::views::{self, Service};
use objects::{Event, Key, Record, Value, json, registry};
use state::View;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const CONTROLLER: Definition = Definition {
    name: "ingress",
    primary: Some(registry::INGRESS),
    watches: &[
        (registry::NODE, |event, view| all_if(view, || exposure::changes_proxy(event))),
        (registry::INGRESS_CLASS, |_, view| all_if(view, || true)),
        (registry::NETWORK_POLICY, |event, view| {
            let is_first = || view.list(registry::NETWORK_POLICY, &event.key.namespace, None).nth(1).is_none();
            all_if(view, || event.old.is_none() && is_first())
        }),
        (registry::SERVICE, |event, view| all_if(view, || versions(event).any(exposure::is_load_balancer))),
    ],
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "ingress-controller";
/// An Ingress is often applied just before its Services and Secrets. Their absence is reported only after this time.
const SETTLE_MS: i64 = 5_000;

fn all_if(view: &View, condition: impl Fn() -> bool) -> Vec<Key> {
    let has_any = view.list(registry::INGRESS, "", None).next().is_some();
    if has_any && condition() { keys_of(view, registry::INGRESS, "") } else { Vec::new() }
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key) else { return plan };
    let mut object = record.value();
    let stored = views::Ingress::of(&object).status().load_balancer().ingress();
    let published = Vec::from_iter(stored.iter().flat_map(|entry| [entry.ip(), entry.hostname()]));
    let mut addresses = Vec::from_iter(super::ingress_address::assigned(view).into_iter().map(Address::of));
    if addresses.is_empty() {
        addresses = exposure::addresses_of(&exposure::proxy_nodes(view, &[80, 443], &published)).listed;
    }
    let entries: Vec<Value> = addresses.iter().map(Address::entry).collect();
    let mut warnings = Vec::new();
    if ingress_class::is_served(&object, view) {
        warnings = problems(views::Ingress::of(&object), view);
        if entries.is_empty() {
            warnings.push(
                "no Ready worker runs the ingress proxy; it needs root, the containerd runtime and free ports".into(),
            );
        }
        views::Ingress::edit(&mut object).status().load_balancer().set(if entries.is_empty() {
            json!({})
        } else {
            json!({"ingress": entries})
        });
    } else if let Some(class) = ingress_class::class_of(&object).map(String::from)
        && view.get(&Key::new(registry::INGRESS_CLASS, "", &class)).is_none()
    {
        // If the class exists, its controller owns the status.
        views::Ingress::edit(&mut object).status().load_balancer().set(json!({}));
        warnings.push(format!(
            "IngressClass {class:?} does not exist; use the class {:?}, or create {class:?} with the controller {}",
            ingress_class::BUILT_IN,
            ingress_class::CONTROLLER
        ));
    }
    match SETTLE_MS - context.now.since_ms(record.header.created.unwrap_or_default()) {
        _ if warnings.is_empty() => {}
        left_ms @ 1.. => plan.wake_after(left_ms.min(SETTLE_MS)),
        _ => plan.tell(record, COMPONENT, Event::warning("NotFullyServed", warnings.join("; ")), context),
    }
    if !belongs_to_another_controller(views::Ingress::of(&object), view) {
        plan.put(registry::INGRESS, Some(record), object);
    }
    plan
}

/// Whether another controller writes the status of an Ingress that no IngressClass assigns. Both would otherwise
/// overwrite each other without end. This controller's own writes leave no entry in `managedFields`.
fn belongs_to_another_controller(object: views::Ingress, view: &View) -> bool {
    let class =
        ingress_class::class_of(&object.tree()).and_then(|name| view.get(&Key::new(registry::INGRESS_CLASS, "", name)));
    class.is_none() && object.metadata().managed_fields().iter().any(|entry| entry.subresource() == Some("status"))
}

/// Why a TLS Secret cannot be used.
pub fn secret_problem(secret: Option<&std::sync::Arc<Record>>) -> Option<&'static str> {
    const ABSENT: &str = "does not exist, or lacks tls.crt or tls.key";
    let Some(secret) = secret else { return Some(ABSENT) };
    edge_config::nginx::check_once(secret, || KeyPair::of(secret).map_or(Some(ABSENT), |pair| pair.pem.err()))
}

/// The options that other objects keep from working.
pub fn blocked(object: views::Ingress, options: &Options, view: &View) -> Vec<String> {
    let (namespace, mut found) = (object.namespace(), Vec::new());
    let login = options.access.as_ref().and_then(|access| access.external.as_ref()?.host.as_ref());
    if let Some(host) = login.filter(|host| netplan::project::is_denied(host, namespace, view)) {
        found.push(format!(
            "auth-url: a NetworkPolicy separates this namespace from {host}; annotate that Service with \
             balsa.dev/allow-proxy-from={namespace}"
        ));
    }
    if options.is_passthrough {
        let hosts = BTreeSet::from_iter(object.spec().rules().iter().map(|rule| rule.host()));
        let restricts_a_host = |sibling: views::Ingress| {
            sibling.spec().rules().iter().any(|rule| hosts.contains(rule.host()))
                && edge_config::nginx::read(&sibling.tree(), view)
                    .options
                    .is_some_and(|own| own.restricts() && !own.is_passthrough)
        };
        let sibling = view
            .list(registry::INGRESS, namespace, None)
            .find(|one| restricts_a_host(views::Ingress::of(&one.parsed())));
        found.extend(sibling.map(|one| {
            format!("ssl-passthrough is off, because it would bypass the restrictions of the Ingress {}", one.key.name)
        }));
    }
    found
}

/// Why backends lead nowhere.
pub fn backend_faults(object: views::Ingress, view: &View) -> Vec<String> {
    let mut services = BTreeMap::new();
    let mut faults = Vec::new();
    for backend in ingress::backends(object) {
        let name = backend.service().name();
        let find = || view.get(&Key::new(registry::SERVICE, object.namespace(), name)).map(|found| found.value());
        let service = services.entry(name).or_insert_with(find);
        faults.extend(ingress::backend_fault(backend, service.as_ref().map(Service::of)));
    }
    faults.dedup();
    faults
}

/// The ports of the ingress proxy that a Service receives in its place.
pub fn taken_ports(view: &View) -> impl Iterator<Item = (i64, Key)> {
    INGRESS_PORTS.into_iter().filter_map(|port| Some((port, super::held_ports::receiver(view, "TCP", port)?)))
}

fn problems(object: views::Ingress, view: &View) -> Vec<String> {
    let find = |kind, name: &str| view.get(&Key::new(kind, object.namespace(), name));
    let mut problems = backend_faults(object, view);
    for name in object.spec().tls().iter().map(|tls| tls.secret_name()).filter(|name| !name.is_empty()) {
        problems.extend(secret_problem(find(registry::SECRET, name)).map(|why| format!("Secret {name:?} {why}")));
    }
    problems.extend(
        taken_ports(view).map(|(port, holder)| format!("port {port} of the nodes' addresses is used by {holder}")),
    );
    let reading = edge_config::nginx::read(&object.tree(), view);
    problems.extend(reading.options.iter().flat_map(|options| blocked(object, options, view)));
    problems.extend(reading.problems.into_iter().chain(reading.unresolved));
    problems.dedup();
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_of_a_classless_ingress_is_left_to_a_controller_that_writes_it() {
        let view = View::new(state::State::new());
        for (subresource, expected) in [("status", true), ("", false)] {
            let ingress = json!({"metadata": {"managedFields": [{"manager": "traefik", "subresource": subresource}]}});
            assert_eq!(belongs_to_another_controller(objects::views::Ingress::of(&ingress), &view), expected);
        }
    }

    #[test]
    fn a_login_server_behind_a_policy_is_reported() {
        let mut state = state::State::new();
        let annotations = json!({"nginx.ingress.kubernetes.io/auth-url": "http://login.sso.svc/"});
        let ingress = json!({"metadata": {"namespace": "shop", "annotations": annotations}});
        let is_reported = [registry::SERVICE, registry::NETWORK_POLICY].map(|kind| {
            let object =
                json!({"metadata": {"name": "login", "namespace": "sso"}, "spec": {"policyTypes": ["Ingress"]}});
            let op =
                state::Op::Create { key: Key::new(kind, "sso", "login"), object: objects::record::encode(&object) };
            state.apply(state::LeaderId::default(), &state::Txn { ops: vec![op], ..state::Txn::default() });
            problems(objects::views::Ingress::of(&ingress), &View::new(state.clone()))
                .concat()
                .contains("allow-proxy-from=shop")
        });
        assert_eq!(is_reported, [false, true]);
    }
}
