//! Distributes the endpoints of a Service over EndpointSlices, changing as few slices as possible.

use crate::{Action, Plan};
use objects::kinds::endpoint_slice::{MANAGED_BY, SERVICE_NAME};
use objects::node_failure::{self, LAST_RESORT};
use objects::views::{Endpoint, EndpointSlice};
use objects::{Key, Record, Value, json, registry};
use state::View;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Kubernetes' default for endpoints in one slice.
pub(crate) const ENDPOINTS_PER_SLICE: usize = 100;
/// A full slice has about 30 kB, so a transaction stays below 1 MiB.
const SLICES_PER_TXN: usize = 32;

/// Endpoints that can share a slice: they have the same address type and ports.
pub(crate) struct Group {
    pub(crate) family: String,
    pub(crate) ports: Vec<Value>,
    pub(crate) endpoints: Vec<Value>,
}

pub(crate) type Groups = BTreeMap<String, Group>;

fn group_key(family: &str, ports: &[Value]) -> String {
    format!("{family} {}", json!(ports))
}

impl Group {
    /// The endpoints of a group, which is created if it is missing.
    pub(crate) fn of<'a>(groups: &'a mut Groups, family: &str, ports: &[Value]) -> &'a mut Vec<Value> {
        let new = || Group { family: family.into(), ports: ports.to_vec(), endpoints: Vec::new() };
        &mut groups.entry(group_key(family, ports)).or_insert_with(new).endpoints
    }
}

fn managed<'a>(service: &Key, managers: &'a [&str], view: &'a View) -> impl Iterator<Item = &'a Arc<Record>> + use<'a> {
    let is_managed =
        |slice: &Record| slice.header.labels.get(MANAGED_BY).is_some_and(|by| managers.contains(&by.as_str()));
    view.slices_of(&service.namespace, &service.name)
        .filter(move |slice| is_managed(slice) && slice.header.deletion.is_none())
}

pub(crate) fn delete_all(service: &Key, managers: &[&str], view: &View, plan: &mut Plan) {
    // A slice that was orphaned on purpose outlives its Service.
    let is_kept = |slice: &Record| slice.header.controller().is_none() && view.get(service).is_none();
    managed(service, managers, view).filter(|slice| !is_kept(slice)).for_each(|slice| plan.delete(slice, None));
}

fn identity(endpoint: Endpoint) -> (String, String) {
    (endpoint.addresses().tree().to_string(), endpoint.target_ref().uid().into())
}

/// Lists the endpoints whose pods are not ready only because their node is not. They may still be serving.
fn mark_last_resort(slice: &mut Value, endpoints: &[&Value], view: &View) {
    let is_last_resort = |endpoint: &Endpoint| {
        let target = endpoint.target_ref();
        let pod = || view.get(&Key::new(registry::POD, target.namespace(), target.name()));
        endpoint.conditions().serving() == Some(false) && pod().is_some_and(|pod| node_failure::is_last_resort(pod))
    };
    let listed = endpoints.iter().map(|endpoint| Endpoint::of(endpoint)).filter(is_last_resort);
    let addresses = Vec::from_iter(listed.filter_map(|endpoint| endpoint.addresses().first()));
    if !addresses.is_empty() {
        EndpointSlice::edit(slice).metadata().annotations().insert(LAST_RESORT, addresses.join(","));
    } else if EndpointSlice::of(slice).annotation(LAST_RESORT).is_some() {
        EndpointSlice::edit(slice).metadata().annotations().members_mut().remove(LAST_RESORT);
    }
}

/// Plans the slices that `manager` keeps for `source`, a Service or its Endpoints. The changes are applied in one
/// transaction, so that an endpoint that moves between slices is never missing.
pub(crate) fn reconcile(
    source: &Arc<Record>,
    owner: Value,
    (manager, labels): (&str, &Value),
    groups: &Groups,
    view: &View,
    plan: &mut Plan,
) {
    let managers = [manager];
    let mut unused: Vec<(&Arc<Record>, Value)> =
        managed(&source.key, &managers, view).map(|one| (one, one.value())).collect();
    let mut labels = labels.clone();
    labels[SERVICE_NAME] = source.key.name.as_str().into();
    labels[MANAGED_BY] = manager.into();
    let mut changes = Plan::default();
    // Groups first take the slices that match them; only then are the others reused.
    let mut filled = Vec::new();
    for (key, group) in groups {
        let own = unused.extract_if(.., |(_, slice)| {
            group_key(EndpointSlice::of(slice).address_type(), &EndpointSlice::of(slice).ports().to_vec()) == *key
        });
        filled.push((group, own.collect::<Vec<_>>()));
    }
    for (group, own) in filled {
        let mut missing: BTreeMap<_, &Value> =
            group.endpoints.iter().map(|one| (identity(Endpoint::of(one)), one)).collect();
        let mut slices: Vec<(Option<&Arc<Record>>, Vec<&Value>)> = Vec::new();
        for (record, slice) in &own {
            let kept = EndpointSlice::of(slice).endpoints().iter().filter_map(|old| missing.remove(&identity(old)));
            slices.push((Some(record), kept.collect()));
        }
        let mut missing = missing.into_values().peekable();
        for (_, endpoints) in &mut slices {
            endpoints.extend(missing.by_ref().take(ENDPOINTS_PER_SLICE.saturating_sub(endpoints.len())));
        }
        while missing.peek().is_some() || slices.is_empty() {
            let spare = unused.iter().position(|(_, slice)| EndpointSlice::of(slice).address_type() == group.family);
            slices.push((spare.map(|at| unused.remove(at).0), missing.by_ref().take(ENDPOINTS_PER_SLICE).collect()));
        }
        for (i, (record, endpoints)) in slices.into_iter().enumerate() {
            if let Some(record) = record.filter(|_| endpoints.is_empty() && (i > 0 || !group.endpoints.is_empty())) {
                changes.delete(record, None);
                continue;
            }
            let metadata = json!({"generateName": format!("{}-", source.key.name), "namespace": source.key.namespace});
            let mut slice =
                record.map_or_else(|| json!({"metadata": metadata, "addressType": group.family}), |one| one.value());
            EndpointSlice::edit(&mut slice).metadata().labels().set(labels.clone());
            EndpointSlice::edit(&mut slice).metadata().owner_references().set(json!([owner]));
            EndpointSlice::edit(&mut slice).ports().set(group.ports.clone());
            mark_last_resort(&mut slice, &endpoints, view);
            EndpointSlice::edit(&mut slice).endpoints().set(json!(endpoints));
            changes.put(registry::ENDPOINT_SLICE, record, slice);
        }
    }
    unused.iter().for_each(|(record, _)| changes.delete(record, None));
    for actions in changes.actions.chunks(SLICES_PER_TXN) {
        plan.actions.push(Action::Together { actions: actions.to_vec(), reads: vec![source.clone()] });
    }
}
