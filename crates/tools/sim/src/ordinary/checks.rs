//! What the applications see. `at_most_one` checks the writers and the ordinals whenever a container starts.

use super::zoo::{APPS, App, Nature};
use crate::cluster::Cluster;
use objects::node_failure::LAST_RESORT;
use objects::views::EndpointSlice;
use runtime::ContainerState;
use state::View;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Running {
    pub(super) pod: String,
    pub(super) worker: usize,
    container: String,
    address: String,
}

impl Running {
    pub(super) fn is_of(&self, app: &str) -> bool {
        self.pod.starts_with(app)
    }
}

/// The containers that run on the machines, whatever the masters believe.
pub(super) fn running(cluster: &Cluster) -> Vec<Running> {
    let mut all = Vec::new();
    for (worker, (_, sandboxes)) in cluster.workers.worlds().iter().enumerate() {
        for sandbox in sandboxes {
            let alive = sandbox.containers.iter().filter(|one| matches!(one.state, ContainerState::Running { .. }));
            let (pod, address) = (&sandbox.name, sandbox.ips.concat());
            all.extend(alive.map(|one| Running {
                pod: pod.clone(),
                worker,
                container: one.id.clone(),
                address: address.clone(),
            }));
        }
    }
    all
}

/// Whether the Service of an application leads to a pod that runs. As on a worker, ready endpoints come first.
pub(super) fn is_served(app: &str, now: &[Running], view: &View) -> bool {
    let (mut ready, mut others) = (Vec::new(), Vec::new());
    for record in view.slices_of("default", app) {
        let last_resort = Vec::from_iter(record.annotation(LAST_RESORT).unwrap_or("").split(','));
        for endpoint in record.view::<EndpointSlice>().endpoints() {
            let address = endpoint.addresses().first().unwrap_or_default();
            let runs = now.iter().any(|one| one.pod == endpoint.target_ref().name() && one.address == address);
            if endpoint.conditions().ready() == Some(true) {
                ready.push(runs);
            } else if endpoint.conditions().serving() == Some(true) || last_resort.contains(&address) {
                others.push(runs);
            }
        }
    }
    if ready.is_empty() { others.contains(&true) } else { ready.contains(&true) }
}

/// The applications that get no request, although a container from `before` the event still runs.
pub(super) fn unserved(before: &[Running], now: &[Running], view: &View) -> Vec<&'static str> {
    let has_survivor = |app: &&str| before.iter().any(|one| one.is_of(app) && now.contains(one));
    APPS.iter().map(|app| app.name).filter(has_survivor).filter(|app| !is_served(app, now, view)).collect()
}

/// The pods that are not stateless, and have been stopped, restarted or doubled.
pub(super) fn disturbed(spared: &[Running], now: &[Running]) -> Vec<String> {
    let apps = APPS.iter().filter(|app| app.nature != Nature::Stateless);
    let differs = |app: &App| {
        let (before, now) = (
            spared.iter().find(|one| one.is_of(app.name))?,
            Vec::from_iter(now.iter().filter(|one| one.is_of(app.name))),
        );
        (now != [before]).then(|| format!("{before:?} became {now:?}"))
    };
    apps.filter_map(differs).collect()
}

/// The applications that lack a replica, have one too many, or get no requests.
pub(super) fn incomplete(now: &[Running], view: &View, is_wanted: impl Fn(&App) -> bool) -> Vec<String> {
    let differs = |app: &App| {
        let n = now.iter().filter(|one| one.is_of(app.name)).count();
        let is_served = is_served(app.name, now, view);
        (n != app.replicas || !is_served)
            .then(|| format!("{} has {n} of {} pods; served: {is_served}", app.name, app.replicas))
    };
    APPS.iter().filter(|app| is_wanted(app)).filter_map(differs).collect()
}
