//! What a host has in the cluster: a node with its pods and volumes, a master, or both.

use anyhow::{Result, bail};
use cli_support::connection;
use cli_support::discovery::Resource;
use client::Access;
use objects::Value;
use objects::kinds::node::internal_addresses;
use objects::needs::NodeTerm;
use objects::storage::{SELECTED_NODE, is_node_local};
use objects::views::{Node, Object, PersistentVolume, ReclaimPolicy, VolumePhase, VolumeSnapshotContent};
use objects::volumes::{JOB_NODE, SIZED_DRIVER, SNAPSHOT_GROUP, is_built_in};
use protos::cluster as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use volume_commands::api::{Api, Name, node_path};
use volume_moves::{Move, Phase};

#[derive(Default)]
pub(crate) struct Host {
    /// The name of its node, which may have been deleted.
    pub(crate) name: String,
    pub(crate) node: Option<Value>,
    pub(crate) master: Option<pb::Member>,
    pub(crate) status: pb::StatusResponse,
    /// Those that are ready and not cordoned.
    pub(crate) other_nodes: Vec<Value>,
    pub(crate) ready_nodes: BTreeSet<String>,
    pub(crate) volumes: Vec<Volume>,
    pub(crate) pods: Vec<Value>,
    pub(crate) budgets: Vec<Value>,
    pub(crate) snapshots: Vec<Name>,
    /// By claim, what its last move has left on another node.
    pub(crate) old_copies: BTreeMap<Name, Move>,
    /// The bytes that are used in the file system of each mounted claim.
    pub(crate) usage: BTreeMap<Name, u64>,
}

/// A PersistentVolume whose data is on the host.
pub(crate) struct Volume {
    pub(crate) object: Value,
    pub(crate) role: Role,
}

pub(crate) enum Role {
    /// A built-in volume, with its claim.
    Claimed(Value),
    /// The target of a move that has not ended.
    Arriving(Name),
    /// An old copy, the volume of a pod that is about to be evicted, or one that is being deleted.
    Disposable,
    /// It has no claim, or was created by hand.
    Fixed,
}

pub(crate) fn is_ready(node: &Value) -> bool {
    Node::of(node).status().conditions().is_true("Ready")
}

fn is_same_host(node: &Value, master: &pb::Member) -> bool {
    let address = master.api_addr.parse::<SocketAddr>().map(|address| address.ip());
    Object::of(node).name() == master.name
        || address.is_ok_and(|address| !address.is_loopback() && internal_addresses(node).contains(&address))
}

pub(crate) fn labels(object: &Value) -> objects::selector::Labels {
    Object::of(object).metadata().labels().iter().map(|(key, value)| (key.into(), value.into())).collect()
}

fn allows(volume: &Value, node: &Value) -> bool {
    let terms = PersistentVolume::of(volume).spec().node_affinity().required().node_selector_terms();
    terms.iter().any(|term| NodeTerm::of(&term.tree()).matches(Object::of(node).name(), &labels(node)))
}

pub(crate) fn move_of(volume: &Value) -> Result<Option<Move>> {
    let volume = Object::of(volume);
    Move::of(volume).map_err(|why| anyhow::anyhow!("volume {}: {why}", volume.name()))
}

fn role(api: &Api, volume: &Value) -> Result<Role> {
    let spec = PersistentVolume::of(volume).spec();
    let name = Name { namespace: spec.claim_ref().namespace().into(), name: spec.claim_ref().name().into() };
    if let Some(moving) = move_of(volume)? {
        return Ok(if matches!(moving.phase, Phase::Switched | Phase::Kept) {
            Role::Disposable
        } else {
            Role::Arriving(name)
        });
    }
    if !is_built_in(spec.csi().driver()) {
        return Ok(Role::Fixed);
    }
    let is_deleted = spec.persistent_volume_reclaim_policy() == ReclaimPolicy::Delete;
    if is_deleted && PersistentVolume::of(volume).status().phase() == VolumePhase::Released {
        return Ok(Role::Disposable);
    }
    let claim = if name.name.is_empty() { None } else { api.get(&name.claim_path())? };
    let Some(claim) = claim.filter(|claim| Object::of(claim).uid() == spec.claim_ref().uid()) else {
        return Ok(if is_deleted && !spec.claim_ref().uid().is_empty() { Role::Disposable } else { Role::Fixed });
    };
    let mut owners = Object::of(&claim).metadata().owner_references().iter();
    if owners.any(|owner| owner.kind() == "Pod" && owner.controller() == Some(true)) {
        return Ok(if is_deleted { Role::Disposable } else { Role::Fixed });
    }
    Ok(Role::Claimed(claim))
}

/// The volumes that only this node can use.
pub(crate) fn volumes(api: &Api, name: &str) -> Result<Vec<Volume>> {
    let (nodes, mut found) = (api.list(&inventory::resource("Node"))?, Vec::new());
    for object in api.list(&inventory::resource("PersistentVolume"))? {
        let is_here = if is_built_in(PersistentVolume::of(&object).spec().csi().driver()) {
            Object::of(&object).annotation(SELECTED_NODE) == Some(name)
        } else {
            let allowed = nodes.iter().filter(|node| allows(&object, node)).map(|node| Object::of(node).name());
            let is_of_driver = PersistentVolume::of(&object).spec().csi().is_set();
            (is_node_local(&object) || is_of_driver) && allowed.eq([name])
        };
        if is_here {
            found.push(Volume { role: role(api, &object)?, object });
        }
    }
    Ok(found)
}

/// What a restore has replaced is no candidate, and neither is anything older.
fn old_copies(volumes: &[Value], node: &str) -> Result<BTreeMap<Name, Move>> {
    let mut kept = Vec::new();
    for volume in volumes {
        let claim = PersistentVolume::of(volume).spec().claim_ref();
        let name = Name { namespace: claim.namespace().into(), name: claim.name().into() };
        kept.extend(move_of(volume)?.filter(|moving| moving.phase == Phase::Kept).map(|moving| (name, moving)));
    }
    kept.sort_by_key(|(_, moving)| moving.started_ms);
    let mut newest = BTreeMap::new();
    newest.extend(kept);
    newest.retain(|_, moving| moving.to == node && moving.from != node && !moving.request.is_restore());
    Ok(newest)
}

fn snapshots(api: &Api, node: &str) -> Result<Vec<Name>> {
    let (api_version, name) = (format!("{SNAPSHOT_GROUP}/v1"), "volumesnapshotcontents".into());
    let contents = api.list(&Resource { api_version, name, kind: String::new(), namespaced: false, verbs: None })?;
    let contents = contents.iter().map(VolumeSnapshotContent::of);
    let own = contents
        .filter(|content| content.spec().driver() == SIZED_DRIVER && content.annotation(JOB_NODE) == Some(node));
    let name = |content: VolumeSnapshotContent| {
        let reference = content.spec().volume_snapshot_ref();
        Name { namespace: reference.namespace().into(), name: reference.name().into() }
    };
    Ok(own.map(name).collect())
}

/// From the kubelet's summary, which is no Kubernetes object.
fn usage(summary: &Value) -> BTreeMap<Name, u64> {
    fn items<'a>(holder: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        holder.get(key).and_then(Value::as_array).into_iter().flatten()
    }
    let entry = |volume: &Value| {
        let text = |key: &str| Some(volume.get("pvcRef")?.get(key)?.as_str()?.to_string());
        Some((Name { namespace: text("namespace")?, name: text("name")? }, volume.get("usedBytes")?.as_u64()?))
    };
    items(summary, "pods").flat_map(|pod| items(pod, "volume")).filter_map(entry).collect()
}

impl Host {
    pub(crate) fn read(api: &Api, name: &str) -> Result<Host> {
        let status = connection::present_status(&api.access)?;
        if status.leader.is_empty() {
            bail!("the cluster has no leader; see \"Recover from quorum loss\" in docs/operations/runbooks.md");
        }
        let nodes = api.list(&inventory::resource("Node"))?;
        let named_master = status.members.iter().find(|member| member.name == name);
        let node = nodes.iter().find(|node| Object::of(node).name() == name);
        let node =
            node.or_else(|| nodes.iter().find(|node| named_master.is_some_and(|master| is_same_host(node, master))));
        let master = named_master
            .or_else(|| status.members.iter().find(|master| node.is_some_and(|node| is_same_host(node, master))));
        let name = node.map_or(name, |node| Object::of(node).name());
        let is_usable = |other: &Value| {
            is_ready(other) && !Node::of(other).spec().unschedulable() && Object::of(other).name() != name
        };
        let summary = node
            .filter(|node| is_ready(node))
            .and_then(|_| api.try_get(&format!("{}/proxy/stats/summary", node_path(name))));
        Ok(Host {
            name: name.into(),
            node: node.cloned(),
            master: master.cloned(),
            other_nodes: nodes.iter().filter(|node| is_usable(node)).cloned().collect(),
            ready_nodes: nodes
                .iter()
                .filter(|node| is_ready(node))
                .map(|node| Object::of(node).name().into())
                .collect(),
            old_copies: old_copies(&api.list(&inventory::resource("PersistentVolume"))?, name)?,
            volumes: volumes(api, name)?,
            pods: api.pods_on(name)?,
            budgets: api.list(&inventory::resource("PodDisruptionBudget"))?,
            snapshots: snapshots(api, name)?,
            usage: usage(&summary.unwrap_or_default()),
            status,
        })
    }

    /// The kubeconfig's servers, and the other masters. This host's master comes last.
    pub(crate) fn access_without_it(&self, access: &Access) -> Access {
        let mut access = access.clone();
        let Some(master) = &self.master else { return access };
        for member in &self.status.members {
            if access.servers.iter().all(|server| server.address != member.api_addr) {
                access.servers.extend(access.at(&member.api_addr).servers);
            }
        }
        access.servers.sort_by_key(|server| server.address == master.api_addr);
        access
    }

    pub(crate) fn claims(&self) -> impl Iterator<Item = (&Value, &Value)> {
        claims(&self.volumes)
    }
}

/// The claims whose volumes must move, each with its volume.
pub(crate) fn claims(volumes: &[Volume]) -> impl Iterator<Item = (&Value, &Value)> {
    volumes.iter().filter_map(|volume| match &volume.role {
        Role::Claimed(claim) => Some((claim, &volume.object)),
        Role::Arriving(_) | Role::Disposable | Role::Fixed => None,
    })
}
