//! Puts ServiceCIDR objects into effect, and keeps each until no cluster IP depends on it.

use crate::workloads::workload::without_finalizer;
use crate::{Context, Definition, Plan};
use ipnet::IpNet;
use objects::kinds::node::internal_addresses;
use objects::kinds::service_cidr::{DEFAULT_NAME, TERMINATING, cidrs, readiness};
use objects::network::{self, Settings};
use objects::views::{ConditionStatus, Endpoints, ServiceCIDR};
use objects::{Key, Record, Value, json, registry};
use state::{Event, View};
use std::net::IpAddr;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "service-cidr",
    primary: Some(registry::SERVICE_CIDR),
    watches: &[(registry::CONFIG_MAP, default_if_settings)],
    other_keys: |_| vec![default_key()],
    reconcile,
    ..Definition::BASE
};

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// The wait for allocations that started before a deletion, and between two checks of a range that is not ready.
const PAUSE_MS: i64 = 5_000;

fn default_key() -> Key {
    Key::new(registry::SERVICE_CIDR, "", DEFAULT_NAME)
}

fn default_if_settings(event: &Event, _: &View) -> Vec<Key> {
    Vec::from_iter((event.key == network::key()).then(default_key))
}

/// Workers capture all traffic to a Service range, so it must not contain any other address of the cluster.
fn conflict(cidr: &IpNet, settings: &Settings, view: &View) -> Option<String> {
    if settings.service_cidr(network::family(cidr.addr())).is_none() {
        return Some(format!("the cluster has no {} Services", network::family(cidr.addr())));
    }
    if let Some(pods) = settings.pod_cidrs.iter().find(|pods| pods.contains(cidr) || cidr.contains(*pods)) {
        return Some(format!("{cidr} overlaps the pod network {pods}"));
    }
    if settings.load_balancer_pool.iter().any(|pool| pool.first <= cidr.broadcast() && cidr.network() <= pool.last) {
        return Some(format!("{cidr} overlaps the load balancer pool"));
    }
    let api = view.get(&Key::new(registry::ENDPOINTS, network::API_SERVICE.0, network::API_SERVICE.1));
    let api = api.map(|record| record.value()).unwrap_or_default();
    let masters = Endpoints::of(&api).subsets().iter().flat_map(|subset| subset.addresses());
    let nodes = view.list(registry::NODE, "", None).flat_map(|node| internal_addresses(&node.value()));
    let mut hosts = masters.filter_map(|master| master.ip().parse::<IpAddr>().ok()).chain(nodes);
    hosts.find(|host| cidr.contains(host)).map(|host| format!("{cidr} contains {host}, the address of a member"))
}

fn is_needed(own: &[IpNet], settings: &Settings, view: &View) -> bool {
    let mut addresses =
        view.list(registry::IP_ADDRESS, "", None).filter_map(|claim| claim.key.name.parse::<IpAddr>().ok());
    addresses.any(|address| {
        own.iter().any(|cidr| cidr.contains(&address)) && !settings.open_cidrs().any(|cidr| cidr.contains(&address))
    })
}

fn set_ready(range: &mut Value, (status, reason, message): (&str, &str, &str), context: &Context) {
    let old = readiness(range);
    if (old.status().as_str(), old.message()) != (status, message) {
        let now = context.now.rfc3339();
        let ready =
            json!({"type": "Ready", "status": status, "reason": reason, "message": message, "lastTransitionTime": now});
        api::set_condition(range, ready);
    }
}

fn retire(record: &Record, settings: &Settings, context: &Context, plan: &mut Plan) -> Value {
    let mut range = record.value();
    let was_used = readiness(&range).status() == ConditionStatus::True || readiness(&range).reason() == TERMINATING;
    let is_recent = record
        .header
        .deletion
        .is_some_and(|at| context.now.since_ms(at) < PAUSE_MS && !crate::clock::is_future(at, context.now));
    if !was_used || !(is_recent || is_needed(&cidrs(&range), settings, context.view)) {
        return without_finalizer(range, FINALIZER);
    }
    set_ready(&mut range, ("False", TERMINATING, "the range is removed once no IPAddress depends on it"), context);
    plan.wake_after(PAUSE_MS);
    range
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let (settings, is_default) = (Settings::of(view), *key == default_key());
    let configured: Value = settings.service_cidrs.iter().map(ToString::to_string).collect();
    let Some(record) = view.get(key) else {
        if is_default && view.get(&network::key()).is_some() {
            plan.create(key.kind, json!({"metadata": {"name": DEFAULT_NAME}, "spec": {"cidrs": configured}}));
        }
        return plan;
    };
    let mut range = record.value();
    let ready = ("True", "Ready", "Kubernetes Service CIDR is ready");
    if is_default {
        ServiceCIDR::edit(&mut range).spec().cidrs().set(configured);
        set_ready(&mut range, ready, context);
    } else if record.header.deletion.is_some() {
        range = retire(record, &settings, context, &mut plan);
    } else {
        objects::storage::add_finalizer(&mut range, FINALIZER);
        match cidrs(&range).iter().find_map(|cidr| conflict(cidr, &settings, view)) {
            Some(why) => {
                set_ready(&mut range, ("False", "Conflict", &why), context);
                plan.wake_after(PAUSE_MS);
            }
            None => set_ready(&mut range, ready, context),
        }
    }
    plan.put(key.kind, Some(record), range);
    plan
}
