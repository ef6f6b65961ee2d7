//! The devices that plugins offer, and the calls that prepare some of them for a container.
//!
//! The caller records which devices are in use.

use crate::api::devices::device_plugin_client::DevicePluginClient;
use crate::api::devices::{self as pb, Empty};
use crate::{Error, call, channel};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;

/// Each resource is an entry in the status of the node.
const RESOURCES_MAX: usize = 256;
const NOTICES_MAX: usize = 64;

/// The devices of one resource, by ID.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Inventory {
    pub all: BTreeSet<String>,
    /// Empty while the plugin is not running.
    pub healthy: BTreeSet<String>,
}

/// Something that users should learn of.
#[derive(Debug, PartialEq)]
pub enum Notice {
    Registered { resource: String },
    Lost { resource: String },
    Unhealthy { resource: String, ids: BTreeSet<String> },
}

/// What a container needs of one resource.
#[derive(Debug, Default)]
pub struct Wish {
    pub resource: String,
    pub count: usize,
    /// Devices of the same pod, which are used first.
    pub reusable: BTreeSet<String>,
    /// Devices of other containers.
    pub taken: BTreeSet<String>,
}

/// Devices, and what their plugin adds to the container. Stored under these names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Grant {
    pub ids: Vec<String>,
    pub env: BTreeMap<String, String>,
    /// (path on the host, path in the container, whether it is read-only).
    pub mounts: Vec<(PathBuf, String, bool)>,
    pub nodes: Vec<runtime::Device>,
    pub annotations: BTreeMap<String, String>,
    pub cdi: Vec<String>,
    /// The plugin must be called before each start of the container.
    pub needs_pre_start: bool,
}

struct Plugin {
    client: DevicePluginClient<Channel>,
    options: pb::Options,
    watching: AbortOnDropHandle<()>,
}

pub struct Devices {
    plugins: Mutex<BTreeMap<String, Plugin>>,
    /// By resource name. A resource stays here without its plugin, so that its pods wait and do not start without it.
    pub inventories: watch::Sender<BTreeMap<String, Inventory>>,
    notices: mpsc::Sender<Notice>,
}

/// An extended resource has a domain, which is not that of Kubernetes.
fn check_name(resource: &str) -> Result<(), Error> {
    let is_plain = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.ends_with(|c: char| c.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    match resource.split_once('/') {
        Some((domain, name))
            if is_plain(domain)
                && is_plain(name)
                && domain.len() <= 253
                && name.len() <= 63
                && !domain.ends_with("kubernetes.io") =>
        {
            Ok(())
        }
        _ => Err(Error::Invalid(format!("the resource name {resource:?} must have the form vendor.example/device"))),
    }
}

/// The healthy devices that must be among those chosen, and all that may be.
fn candidates(wish: &Wish, inventory: &Inventory) -> (Vec<String>, Vec<String>) {
    let free = || inventory.healthy.difference(&wish.taken).cloned();
    (free().filter(|id| wish.reusable.contains(id)).take(wish.count).collect(), free().collect())
}

/// A plugin's preference counts only for devices that are available.
fn choose(count: usize, required: &[String], preferred: &[String], available: &[String]) -> Vec<String> {
    let allowed: BTreeSet<&String> = available.iter().collect();
    let mut seen = BTreeSet::new();
    let in_order = required.iter().chain(preferred).chain(available);
    in_order.filter(|id| allowed.contains(id) && seen.insert(*id)).take(count).cloned().collect()
}

impl Devices {
    /// `known` has the device IDs of each resource that an earlier worker saw.
    pub fn new(known: BTreeMap<String, BTreeSet<String>>) -> (Arc<Devices>, mpsc::Receiver<Notice>) {
        let inventories = known.into_iter().map(|(name, all)| (name, Inventory { all, healthy: BTreeSet::new() }));
        let (notices, receiver) = mpsc::channel(NOTICES_MAX);
        let inventories = watch::Sender::new(inventories.collect());
        (Arc::new(Devices { plugins: Mutex::default(), inventories, notices }), receiver)
    }

    /// Connects to the plugin of a resource, which replaces an earlier one.
    pub(crate) async fn connect(&self, resource: &str, socket: &Path) -> Result<(), Error> {
        check_name(resource)?;
        let is_full = {
            let known = self.inventories.borrow();
            known.len() >= RESOURCES_MAX && !known.contains_key(resource)
        };
        if is_full {
            return Err(Error::Invalid(format!("a node can have at most {RESOURCES_MAX} device resources")));
        }
        let mut client = DevicePluginClient::new(channel(socket));
        let options = call("GetDevicePluginOptions", client.get_device_plugin_options(Empty {})).await?;
        let watching = follow(client.clone(), resource.into(), self.inventories.clone(), self.notices.clone());
        let mut plugins = self.plugins.lock();
        plugins.remove(resource);
        let watching = AbortOnDropHandle::new(tokio::spawn(watching));
        plugins.insert(resource.into(), Plugin { client, options, watching });
        drop(self.notices.try_send(Notice::Registered { resource: resource.into() }));
        Ok(())
    }

    fn plugin(&self, resource: &str) -> Result<(DevicePluginClient<Channel>, pb::Options), Error> {
        match self.plugins.lock().get(resource) {
            Some(plugin) if !plugin.watching.is_finished() => Ok((plugin.client.clone(), plugin.options)),
            _ => Err(Error::Absent(resource.into())),
        }
    }

    /// Chooses devices, and has their plugin prepare them.
    pub async fn allocate(&self, wish: &Wish) -> Result<Grant, Error> {
        let (mut client, options) = self.plugin(&wish.resource)?;
        let inventory = self.inventories.borrow().get(&wish.resource).cloned().unwrap_or_default();
        let (required, available) = candidates(wish, &inventory);
        if available.len() < wish.count {
            return Err(Error::Insufficient {
                resource: wish.resource.clone(),
                wanted: wish.count,
                available: available.len(),
            });
        }
        let mut preferred = Vec::new();
        if options.get_preferred_allocation_available && required.len() < wish.count {
            let size = i32::try_from(wish.count).unwrap_or(i32::MAX);
            let containers = vec![pb::Choice { available: available.clone(), must_include: required.clone(), size }];
            let asking = client.get_preferred_allocation(pb::PreferenceRequest { containers });
            preferred = call("GetPreferredAllocation", asking).await?.containers.pop().unwrap_or_default().ids;
        }
        let ids = choose(wish.count, &required, &preferred, &available);
        let request = pb::AllocateRequest { containers: vec![pb::DeviceIds { ids: ids.clone() }] };
        let edits = call("Allocate", client.allocate(request)).await?.containers.pop();
        let edits = edits.ok_or_else(|| Error::Call { method: "Allocate", why: "the response is empty".into() })?;
        let node = |node: pb::DeviceNode| runtime::Device {
            host: node.host_path,
            container: node.container_path,
            permissions: node.permissions,
        };
        Ok(Grant {
            ids,
            env: edits.envs.into_iter().collect(),
            mounts: edits
                .mounts
                .into_iter()
                .map(|one| (one.host_path.into(), one.container_path, one.read_only))
                .collect(),
            nodes: edits.devices.into_iter().map(node).collect(),
            annotations: edits.annotations.into_iter().collect(),
            cdi: edits.cdi_devices.into_iter().map(|device| device.name).collect(),
            needs_pre_start: options.pre_start_required,
        })
    }

    /// Call this before each start of a container.
    pub async fn pre_start(&self, resource: &str, grant: &Grant) -> Result<(), Error> {
        if !grant.needs_pre_start {
            return Ok(());
        }
        let (mut client, _) = self.plugin(resource)?;
        call("PreStartContainer", client.pre_start_container(pb::DeviceIds { ids: grant.ids.clone() })).await.map(drop)
    }
}

/// Keeps the inventory of a resource up to date, until its plugin is gone.
async fn follow(
    mut client: DevicePluginClient<Channel>,
    resource: String,
    inventories: watch::Sender<BTreeMap<String, Inventory>>,
    notices: mpsc::Sender<Notice>,
) {
    // Returns the previous inventory.
    let update = |change: &dyn Fn(&mut Inventory)| {
        let mut before = Inventory::default();
        inventories.send_if_modified(|all| {
            let is_new = !all.contains_key(&resource);
            let inventory = all.entry(resource.clone()).or_default();
            before = inventory.clone();
            change(inventory);
            is_new || before != *inventory
        });
        before
    };
    if let Ok(lists) = client.list_and_watch(Empty {}).await {
        let mut lists = lists.into_inner();
        while let Ok(Some(pb::DeviceList { devices })) = lists.message().await {
            let healthy = devices.iter().filter(|device| device.health == "Healthy").map(|device| device.id.clone());
            let now =
                Inventory { healthy: healthy.collect(), all: devices.into_iter().map(|device| device.id).collect() };
            let before = update(&|inventory| *inventory = now.clone());
            let ids: BTreeSet<String> = before.healthy.difference(&now.healthy).cloned().collect();
            if !ids.is_empty() {
                drop(notices.try_send(Notice::Unhealthy { resource: resource.clone(), ids }));
            }
        }
    }
    update(&|inventory| inventory.healthy.clear());
    drop(notices.try_send(Notice::Lost { resource }));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids<T: FromIterator<String>>(text: &str) -> T {
        text.split_whitespace().map(String::from).collect()
    }

    #[test]
    fn reusable_devices_come_first_and_a_preference_cannot_take_anothers_device() {
        let wish = Wish { count: 3, reusable: ids("d x"), taken: ids("a"), ..Wish::default() };
        let (required, available) =
            candidates(&wish, &Inventory { all: ids("a b c d e x"), healthy: ids("a b c d e") });
        assert_eq!(choose(wish.count, &required, &ids::<Vec<_>>("a x e e"), &available), ["d", "e", "b"]);
    }

    #[test]
    fn only_extended_resources_can_be_registered() {
        let names = ["nvidia.com/gpu", "cpu", "kubernetes.io/x", "a.b/", "a.b/c d"];
        assert_eq!(names.map(|name| check_name(name).is_ok()), [true, false, false, false, false]);
    }
}
