//! Gives the devices of plugins to containers, and reports them in the status of the node.

use super::State;
use crate::Options;
use crate::assigned::assignment::{Allocated, Allocations};
use crate::pod::Task;
use objects::needs::{Side, amounts};
use objects::views::{Container, NodeStatus, Pod};
use objects::{Event, Value};
use parking_lot::Mutex;
use plugins::{Devices, Grant, Notice, Wish};
use runtime::{ContainerSpec, Mount};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// In the data directory: the device IDs of each resource.
const FILE: &str = "devices.json";
const LISTEN_AGAIN: Duration = Duration::from_secs(30);

pub(crate) struct Manager {
    pub(crate) plugins: Arc<Devices>,
    notices: tokio::sync::Mutex<mpsc::Receiver<Notice>>,
    /// By resource. Held from choosing devices until they are recorded, so a slow plugin delays only its own pods.
    turns: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

impl Manager {
    pub(crate) fn load(options: &Options) -> Manager {
        let stored = std::fs::read(options.dir.join(FILE)).ok();
        let known = stored.and_then(|bytes| {
            serde_json::from_slice(&bytes).inspect_err(|error| tracing::warn!(%error, "{FILE} is corrupt")).ok()
        });
        let (plugins, notices) = Devices::new(known.unwrap_or_default());
        Manager { plugins, notices: notices.into(), turns: Mutex::default() }
    }
}

/// Adds the devices to the status of the node.
pub(crate) fn describe(state: &State, status: &mut Value) {
    for (resource, inventory) in state.devices.plugins.inventories.borrow().iter() {
        NodeStatus::edit(status)
            .capacity()
            .members_mut()
            .insert(resource.clone(), inventory.all.len().to_string().into());
        NodeStatus::edit(status)
            .allocatable()
            .members_mut()
            .insert(resource.clone(), inventory.healthy.len().to_string().into());
    }
}

/// An init container shares devices with the containers that never run at the same time.
fn wish(pod: Pod, (container, resource): (&str, &str), own: &Allocations, others: &[Allocations]) -> Wish {
    let init = |name: &str| pod.spec().init_containers().iter().find(|init| init.name() == name);
    let is_brief = |name: &str| init(name).is_some_and(|init| !init.is_sidecar());
    let overlaps = |other: &str| {
        let runs_with_inits = init(other).is_some_and(Container::is_sidecar);
        other != container && !is_brief(other) && (!is_brief(container) || runs_with_inits)
    };
    let mut wish = Wish { resource: resource.into(), ..Wish::default() };
    for allocated in own.devices.iter().filter(|allocated| allocated.resource == resource) {
        let set = if overlaps(&allocated.container) { &mut wish.taken } else { &mut wish.reusable };
        set.extend(allocated.grant.ids.iter().cloned());
    }
    let foreign = others.iter().flat_map(|other| &other.devices).filter(|allocated| allocated.resource == resource);
    wish.taken.extend(foreign.flat_map(|allocated| allocated.grant.ids.iter().cloned()));
    wish
}

/// A container's own variables and mounts take precedence.
pub(crate) fn add_to(spec: &mut ContainerSpec, grant: Grant) {
    spec.env.splice(..0, grant.env);
    for (host, container, read_only) in grant.mounts {
        if spec.mounts.iter().all(|mount| mount.container != container) {
            spec.mounts.push(Mount { host, container, read_only, ..Mount::default() });
        }
    }
    for node in grant.nodes {
        if spec.devices.iter().all(|device| device.container != node.container) {
            spec.devices.push(node);
        }
    }
    spec.annotations.extend(grant.annotations);
    spec.cdi_devices.extend(grant.cdi);
}

/// A plugin can describe its devices twice, as nodes and by CDI name. A runtime without CDI uses the nodes.
fn usable(grant: Grant, has_cdi: bool) -> Option<Grant> {
    if has_cdi || grant.cdi.is_empty() {
        return Some(grant);
    }
    (!grant.nodes.is_empty()).then_some(Grant { cdi: Vec::new(), ..grant })
}

impl Task<'_> {
    async fn grant(&mut self, container: &str, resource: &str, count: usize) -> Result<Grant, plugins::Error> {
        let (shared, is_it) = (self.shared, |one: &Allocated| one.container == container && one.resource == resource);
        let boot_id = &shared.options.node.machine.boot_id;
        if let Some(known) =
            self.assignment.allocations.devices.iter().find(|one| is_it(one) && one.boot_id == *boot_id)
        {
            return Ok(known.grant.clone());
        }
        let turn = shared.node.devices.turns.lock().entry(resource.into()).or_default().clone();
        let _turn = turn.lock().await;
        let mut wanted = Wish::default();
        shared.pods.allocate(&self.uid, |own, others| {
            wanted = Wish { count, ..wish(Pod::of(&self.assignment.pod), (container, resource), own, others) };
        });
        let grant = shared.node.devices.plugins.allocate(&wanted).await?;
        let allocated = Allocated {
            container: container.into(),
            resource: resource.into(),
            boot_id: boot_id.clone(),
            grant: grant.clone(),
        };
        self.assignment.allocations = shared.pods.allocate(&self.uid, |own, _| {
            own.devices.retain(|one| !is_it(one));
            own.devices.push(allocated);
        });
        Ok(grant)
    }

    /// The devices of a container that is about to start. It keeps them for the life of its pod.
    pub(crate) async fn devices(&mut self, container: Container<'_>) -> Result<Vec<Grant>, String> {
        let mut grants = Vec::new();
        for (resource, count) in amounts(Side::Limits.of(&container.tree())) {
            // An extended resource without a plugin is only counted.
            let has_plugin = self.shared.node.devices.plugins.inventories.borrow().contains_key(resource.as_str());
            let Ok(count @ 1..) = usize::try_from(count) else { continue };
            if !has_plugin {
                continue;
            }
            let failed = |error: plugins::Error| format!("cannot allocate {resource}: {error}");
            let grant = self.grant(container.name(), &resource, count).await.map_err(failed)?;
            let grant = usable(grant, self.shared.node.features.borrow().cdi).ok_or_else(|| {
                format!("the plugin for {resource} uses CDI, which needs containerd 1.7 with enable_cdi")
            })?;
            self.shared.node.devices.plugins.pre_start(&resource, &grant).await.map_err(failed)?;
            grants.push(grant);
        }
        Ok(grants)
    }
}

fn report(state: &State, notice: &Notice) {
    match notice {
        Notice::Registered { resource } => tracing::info!(resource, "a device plugin has registered"),
        Notice::Lost { resource } => {
            let message = format!("The device plugin for {resource} has stopped. Running pods keep their devices");
            state.events.about_node(Event::warning("DevicePluginLost", &message));
        }
        Notice::Unhealthy { resource, ids } => {
            let message = format!("{} devices of {resource} have become unhealthy or are gone", ids.len());
            state.events.about_node(Event::warning("DeviceUnhealthy", &message));
            for assignment in state.pods.lock().values().map(|sender| sender.borrow()) {
                for allocated in assignment.allocations.devices.iter().filter(|one| one.resource == *resource) {
                    if let Some(id) = allocated.grant.ids.iter().find(|id| ids.contains(*id)) {
                        let message = format!("Device {id} of {resource} is unhealthy");
                        state.events.about_pod(
                            &assignment.pod,
                            Event::warning("DeviceUnhealthy", &message),
                            &allocated.container,
                        );
                    }
                }
            }
        }
    }
}

async fn record(state: &State) {
    let (mut inventories, mut notices) =
        (state.devices.plugins.inventories.subscribe(), state.devices.notices.lock().await);
    loop {
        tokio::select! {
            Some(notice) = notices.recv() => report(state, &notice),
            _ = inventories.changed() => {
                let known: BTreeMap<String, BTreeSet<String>> =
                    inventories.borrow_and_update().iter().map(|(name, one)| (name.clone(), one.all.clone())).collect();
                let path = state.options.dir.join(FILE);
                let saving = move || runtime::files::replace_durably(&path, serde_json::to_vec(&known)?);
                if let Some(Err(error)) = crate::tasks::off_thread(saving).await {
                    tracing::warn!(%error, "failed to save the list of devices");
                }
            }
        }
    }
}

pub(crate) async fn keep(state: &State) {
    let Some(dir) = &state.options.host.kubelet_dir else { return std::future::pending().await };
    let serving = async {
        let mut reported = String::new();
        loop {
            let error = plugins::serve(state.devices.plugins.clone(), state.options.host.drivers.clone(), dir)
                .await
                .to_string();
            if error != reported {
                tracing::warn!(error, "device plugins cannot register");
                state.events.about_node(Event::warning("DevicePluginsUnavailable", &error));
            }
            reported = error;
            tokio::time::sleep(LISTEN_AGAIN).await;
        }
    };
    tokio::join!(serving, record(state));
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn only_containers_that_run_together_need_different_devices() {
        let inits = json!([{"name": "side", "restartPolicy": "Always"}, {"name": "init"}]);
        let pod = json!({"spec": {"initContainers": inits, "containers": [{"name": "a"}, {"name": "b"}]}});
        let with = |containers: &[&str]| {
            let allocated = |name: &&str| Allocated {
                container: name.to_string(),
                resource: "r".into(),
                boot_id: String::new(),
                grant: Grant { ids: vec![name.to_string()], ..Grant::default() },
            };
            Allocations { devices: containers.iter().map(allocated).collect(), ..Allocations::default() }
        };
        let taken = |name: &str| {
            Vec::from_iter(wish(Pod::of(&pod), (name, "r"), &with(&["side", "init", "a"]), &[with(&["other"])]).taken)
        };
        assert_eq!(taken("b"), ["a", "other", "side"]);
        assert_eq!(taken("a"), ["other", "side"]);
        assert_eq!(taken("init"), ["other", "side"]);
    }

    #[test]
    fn cdi_names_are_needed_only_without_device_nodes() {
        let grant =
            |n_nodes| Grant { cdi: vec!["a/b=c".into()], nodes: vec![Default::default(); n_nodes], ..Grant::default() };
        let n_names = |n_nodes, has_cdi| usable(grant(n_nodes), has_cdi).map(|grant| grant.cdi.len());
        assert_eq!([n_names(1, true), n_names(1, false), n_names(0, false)], [Some(1), Some(0), None]);
    }
}
