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
use volume_commands::api::{Api, Name};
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
    /// The other nodes that are not ready, or drained.
    pub(crate) absent_nodes: Vec<Value>,
    pub(crate) ready_nodes: BTreeSet<String>,
    pub(crate) volumes: Vec<Volume>,
    pub(crate) pods: Vec<Value>,
    pub(crate) snapshots: Vec<Name>,
    /// By claim, what its last move has left on another node.
    pub(crate) old_copies: BTreeMap<Name, Move>,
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

pub(crate) fn is_healthy(master: &pb::Member) -> bool {
    master.reachable != Some(false) && master.caught_up != Some(false)
}

fn is_same_host(node: &Value, master: &pb::Member) -> bool {
    let address = master.api_addr.parse::<SocketAddr>().map(|address| address.ip());
    Object::of(node).name() == master.name
        || address.is_ok_and(|address| !address.is_loopback() && internal_addresses(node).contains(&address))
}

fn labels(object: &Value) -> objects::selector::Labels {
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

/// Whether the master has a `backup` section, and neither another master nor a bucket would continue the backups.
pub(crate) fn has_only_backup_setting(api: &Api, host: &Host) -> Result<bool> {
    let Some(master) = &host.master else { return Ok(false) };
    let has_section = |member: &pb::Member| {
        let status = connection::cluster_status(&api.access.at(&member.api_addr)).ok()?;
        status.has_backup_section
    };
    let mut others = host.status.members.iter().filter(|other| other.id != master.id);
    // A master that does not say is judged by the last backup.
    let has_written = host.status.backup.as_ref().is_some_and(|backup| backup.by == master.name);
    if !has_section(master).unwrap_or(has_written) || others.any(|other| has_section(other) == Some(true)) {
        return Ok(false);
    }
    Ok(host.status.feature_level < crate::copies::LEVEL
        || !volume_commands::choice::catalog(api, "default", "default")?.has_bucket)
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
        let others = nodes.iter().filter(|other| Object::of(other).name() != name);
        let absent_nodes =
            others.filter(|other| !is_ready(other) || crate::cordon::is_drained(other)).cloned().collect();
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
            snapshots: snapshots(api, name)?,
            absent_nodes,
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
