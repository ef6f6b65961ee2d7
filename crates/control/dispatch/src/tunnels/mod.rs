//! Records each worker's key and phase on its Node, and derives the cluster's phase for the feed.

mod substitutes;
#[cfg(test)]
mod tests;

pub(crate) use substitutes::{show_addresses, show_pod_addresses};

use crate::intake;
use front::Front;
use mesh::config::Relaying;
use mesh::{Phase, Progress, PublicKey};
use netplan::model::{self, TunnelIdentity};
use netplan::registration::{self, ANNOTATION, Registration};
use objects::encryption::Settings;
use objects::kinds::node::Summary;
use objects::views::{Condition, Node, NodeStatus};
use objects::{Key, Record, Value, json, registry};
use protos::dispatch as pb;
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use substitutes::{mark_sharers, private_address, readdress_pods};
use trust::Trust;

/// What a master knows about a session besides its messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) address: IpAddr,
    /// Of the worker's certificate.
    pub(crate) generation: u64,
    pub(crate) key_digest: pki::KeyDigest,
}

/// The new `seen_at` and `also_at` of a node whose session comes from `source`.
fn sightings(node: &model::Node, old: Option<TunnelIdentity>, source: IpAddr) -> (IpAddr, Option<IpAddr>) {
    let seen_at = match old.map(|old| old.seen_at) {
        // Another master can be on the other side of a NAT.
        Some(earlier) if node.addresses.contains(&earlier) => earlier,
        _ if source.is_loopback() => node.addresses.first().copied().unwrap_or(source),
        _ => source,
    };
    let earlier = old.into_iter().flat_map(|old| [Some(old.seen_at), old.also_at]).flatten();
    let is_another = |address: &IpAddr| *address != seen_at && node.has(*address) && !node.addresses.contains(address);
    (seen_at, std::iter::once(source).chain(earlier).find(is_another))
}

/// The registration that a report leads to. One with a malformed key or with another node's key changes nothing.
fn registration(view: &View, node: &Record, origin: Origin, report: Option<&pb::Tunnel>) -> Option<Registration> {
    let (report, old) = (report?, Registration::of(node));
    let phase = serde_json::from_value::<Phase>(report.phase.as_str().into()).ok().or(old.and_then(|old| old.phase));
    if !Settings::of(view).is_on && phase <= Some(Phase::Off) {
        return None;
    }
    let Ok(key) = report.public_key[..].try_into().map(PublicKey) else { return old };
    let has_key = |node: &Record| Registration::of(node).is_some_and(|one| one.identity.key == key);
    if !has_key(node) && view.list(registry::NODE, "", None).any(|other| has_key(other)) {
        tracing::warn!(node = %node.key.name, "ignoring a WireGuard key that another Node has");
        return old;
    }
    let (seen_at, also_at) =
        sightings(&netplan::project::node(&node.value()), old.map(|old| old.identity), origin.address);
    let phase = phase.or_else(|| registration::progress(node).map(|progress| progress.phase));
    let identity = TunnelIdentity { key, seen_at, also_at, generation: origin.generation };
    Some(Registration { identity, phase, private: private_address(view, node) })
}

fn write(record: &Record, new: Option<Registration>) -> Option<state::Op> {
    let mut node = record.value();
    match new {
        Some(new) => Node::edit(&mut node).metadata().annotations().insert(ANNOTATION, json!(new).to_string()),
        None => drop(Node::edit(&mut node).metadata().annotations().remove_key(ANNOTATION)),
    }
    show_addresses(&mut node);
    api::change(record, node)
}

/// Removes the registrations of the nodes that have missed the end of encryption. Their phases would make the next
/// switch skip its steps.
async fn unregister_absent(front: &Front) -> Result<(), store::Error> {
    let is_outdated = |view: &View, node: &Record| {
        Registration::of(node).is_some() && Summary::of(node).ready != "True" && !Settings::of(view).is_on
    };
    let view = front.store.view();
    let outdated = view.list(registry::NODE, "", None).filter(|node| is_outdated(&view, node));
    let keys = Vec::from_iter(outdated.map(|node| node.key.clone()));
    drop(view);
    for key in keys {
        intake::update(front, &key, |view, node| Ok(if is_outdated(view, node) { write(node, None) } else { None }))
            .await?;
    }
    Ok(())
}

pub(crate) async fn register(
    front: &Front,
    (name, hello): (&str, &pb::Hello),
    origin: Option<Origin>,
    report: Option<&pb::Tunnel>,
) -> Result<(), store::Error> {
    let Some(origin) = origin else { return Ok(()) };
    let decide = |view: &View, record: &Record| {
        let new = registration(view, record, origin, report);
        if new == Registration::of(record)
            || !intake::is_boot(view, name, &hello.boot_id)
            || intake::is_superseded(view, name, hello)
        {
            return None;
        }
        write(record, new)
    };
    // Most reports change nothing, and need no read from the leader.
    let (key, view) = (Key::new(registry::NODE, "", name), front.store.view());
    let is_unchanged = view.get(&key).is_some_and(|record| decide(&view, record).is_none());
    drop(view);
    if is_unchanged {
        return readdress_pods(front, name).await;
    }
    if report.is_some_and(|report| report.phase == Phase::Off.name()) {
        unregister_absent(front).await?;
    } else {
        mark_sharers(front, &key).await?;
    }
    intake::update(front, &key, |view, record| Ok(decide(view, record))).await?;
    readdress_pods(front, name).await
}

/// Keeps a new node of an encrypted cluster from receiving pods before its tunnel has started. Its worker learns of the
/// encryption only from the feed, which follows its first report.
pub(crate) fn await_tunnel(view: &View, name: &str, report: Option<&pb::Tunnel>, status: &mut Value) {
    if !Settings::of(view).is_on || report.is_none_or(|report| !report.phase.is_empty()) {
        return;
    }
    if view.get(&Key::new(registry::NODE, "", name)).and_then(|node| registration::progress(node)).is_some() {
        return;
    }
    let mut conditions = NodeStatus::of(status).conditions().to_vec();
    for condition in &mut conditions {
        if Condition::of(condition).type_() == "Ready" && Condition::of(condition).status().as_str() == "True" {
            condition["status"] = "False".into();
            condition["reason"] = "KubeletNotReady".into();
            condition["message"] = "the network is encrypted, and the tunnel has not started yet".into();
        }
    }
    NodeStatus::edit(status).conditions().set(conditions);
}

/// A node's entry in the feed. In an encrypted cluster, a new node appears once, with its key and its subnet.
pub(crate) fn project(view: &View, record: &Record) -> Option<model::Node> {
    let mut node = netplan::project::node(&record.value());
    if node.pod_cidrs.is_empty() && Settings::of(view).is_on {
        return None;
    }
    if let Some(Registration { identity, .. }) = Registration::of(record) {
        let user = format!("system:node:{}", record.key.name);
        let lowest = Trust::of(view).and_then(|trust| trust.extras.revoked.get(&user).copied());
        node.tunnel = (Some(identity.generation) >= lowest).then_some(identity);
    }
    Some(node)
}

/// The phases of the nodes, and the settings in the feed that follow from them.
#[derive(Default)]
pub(crate) struct Switch {
    nodes: BTreeMap<Key, Progress>,
    pub(crate) entry: model::Encryption,
}

impl Switch {
    /// `keys` must have every Node that has changed. Returns whether the entry may have.
    pub(crate) fn update(&mut self, view: &View, keys: &BTreeSet<Key>) -> bool {
        let mut has_changed = false;
        for key in keys.iter().filter(|key| key.kind == registry::NODE) {
            let new = view.get(key).and_then(|node| registration::progress(node));
            let old = match new {
                Some(new) => self.nodes.insert(key.clone(), new),
                None => self.nodes.remove(key),
            };
            has_changed |= old != new;
        }
        if !has_changed && !keys.contains(&objects::network::key()) {
            return false;
        }
        self.nodes.retain(|key, _| view.get(key).is_some());
        let settings = Settings::of(view);
        let phase = Phase::of_cluster(settings.is_on, self.nodes.values().copied());
        let (is_rising, mut absent) = (settings.is_on && phase == Phase::Sending, Vec::new());
        if is_rising {
            absent.extend(self.nodes.iter().filter(|(_, node)| !node.is_ready).map(|(key, _)| key.name.clone()));
        }
        self.entry = model::Encryption {
            phase,
            is_rising,
            absent,
            relays: settings.relays.clone().unwrap_or_default(),
            relaying: Relaying { bytes_per_second: settings.relay_bytes_per_second },
            key_rotation: settings.key_rotation.clone(),
        };
        true
    }
}
