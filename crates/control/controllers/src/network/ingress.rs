//! Ingress controller: writes the addresses of the workers' proxies into each served Ingress, and reports in events
//! what keeps an Ingress from working.

use crate::network::exposure::{self, INGRESS_PORTS};
use crate::wakes::{keys_of, versions};
use crate::{Context, Definition, Plan};
use objects::kinds::node::{CAPABILITY_INGRESS, has_capability};
use objects::kinds::{ingress, ingress_class};
use objects::{Key, Value, ValueExt, json, registry};
use state::View;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "ingress",
    primary: Some(registry::INGRESS),
    watches: &[
        (registry::NODE, |event, view| all_if(view, || exposure::changes_entry(event) || changes_proxy(event))),
        (registry::INGRESS_CLASS, |_, view| all_if(view, || true)),
        (registry::SERVICE, |event, view| all_if(view, || versions(event).any(exposure::may_be_balanced))),
    ],
    since: 2,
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

fn changes_proxy(event: &state::Event) -> bool {
    let has_proxy: Vec<bool> = versions(event).map(|node| has_capability(&node.value(), CAPABILITY_INGRESS)).collect();
    has_proxy.first() != has_proxy.last()
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key) else { return plan };
    let mut object = record.value();
    let has_proxy = |name: &str| {
        view.get(&Key::new(registry::NODE, "", name))
            .is_some_and(|node| has_capability(&node.value(), CAPABILITY_INGRESS))
    };
    let nodes = exposure::entry_nodes(view).into_iter().filter(|(name, _)| has_proxy(name));
    let entries: Vec<Value> = nodes.flat_map(|(_, addresses)| addresses).map(|ip| json!({"ip": ip})).collect();
    let mut warnings = Vec::new();
    if ingress_class::is_served(&object, view) {
        warnings = problems(&object, view);
        if entries.is_empty() {
            warnings.push("no Ready worker runs the ingress proxy; it needs root and the containerd runtime".into());
        }
        object.set("status.loadBalancer", if entries.is_empty() { json!({}) } else { json!({"ingress": entries}) });
    } else if let Some(class) = ingress_class::class_of(&object).map(String::from)
        && view.get(&Key::new(registry::INGRESS_CLASS, "", &class)).is_none()
    {
        // If the class exists, its controller owns the status.
        object.set("status.loadBalancer", json!({}));
        warnings.push(format!(
            "IngressClass {class:?} does not exist; use the class {:?}, or create {class:?} with the controller {}",
            ingress_class::BUILT_IN,
            ingress_class::CONTROLLER
        ));
    }
    match SETTLE_MS - context.now.since_ms(record.header.created.unwrap_or_default()) {
        _ if warnings.is_empty() => {}
        left_ms @ 1.. => plan.wake_after(left_ms.min(SETTLE_MS)),
        _ => plan.tell(record, COMPONENT, ("Warning", "NotFullyServed", &warnings.join("; ")), context),
    }
    plan.put(registry::INGRESS, Some(record), object);
    plan
}

fn problems(object: &Value, view: &View) -> Vec<String> {
    let find = |kind, name: &str| {
        view.get(&Key::new(kind, object.text("metadata.namespace"), name)).map(|found| found.value())
    };
    let mut problems = Vec::new();
    for backend in ingress::backends(object) {
        let (name, port) = (backend.text("service.name"), backend.at("service.port"));
        let is_it = |one: &Value| match port.text("name") {
            "" => one.at("port") == port.at("number"),
            named => one.text("name") == named,
        };
        problems.extend(match find(registry::SERVICE, name) {
            _ if name.is_empty() => Some("resource backends are not supported".into()),
            None => Some(format!("Service {name:?} does not exist")),
            Some(service) if service.text("spec.type") == "ExternalName" => {
                Some(format!("Service {name:?} is of type ExternalName, which is not supported as a backend"))
            }
            Some(service) if !service.items("spec.ports").iter().any(is_it) => {
                Some(format!("Service {name:?} has no port {port}"))
            }
            Some(_) => None,
        });
    }
    for name in object.items("spec.tls").iter().map(|tls| tls.text("secretName")).filter(|name| !name.is_empty()) {
        if find(registry::SECRET, name).and_then(|secret| netplan::project::certificate(&secret)).is_none() {
            problems.push(format!("Secret {name:?} does not exist, or lacks tls.crt or tls.key"));
        }
    }
    for port in INGRESS_PORTS {
        let holder = exposure::service_on_port(view, "TCP", port);
        problems.extend(holder.map(|holder| format!("port {port} of the nodes' addresses is used by {holder}")));
    }
    problems.extend(objects::kinds::ingress_annotations::problems(object));
    problems.dedup();
    problems
}
