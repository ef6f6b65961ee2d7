//! Gives a node its tunnel addresses in the API, where its own addresses would not lead to it from every other node.

use crate::intake;
use front::Front;
use netplan::encryption::is_site_local;
use netplan::registration::{PrivateAddress, Registration, substitute_addresses};
use objects::kinds::node::{internal_addresses, tunnel_addresses};
use objects::views::{Node, NodeAddress, PodStatus};
use objects::{Key, Record, Value, json, registry};
use state::View;
use std::net::IpAddr;

struct ListedPrivate(Option<IpAddr>);

fn listed_private(node: &Record) -> Option<IpAddr> {
    node.derived(|| {
        ListedPrivate(internal_addresses(&node.value()).into_iter().find(|address| is_site_local(*address)))
    })
    .0
}

/// The other Nodes that list the same private address.
fn sharers<'a>(view: &'a View, node: &'a Record) -> impl Iterator<Item = &'a Record> {
    let own = listed_private(node);
    let others = view.list(registry::NODE, "", None).filter(|other| other.key != node.key);
    others.filter(move |other| own.is_some() && listed_private(other) == own).map(|other| &**other)
}

/// The Nodes are searched only when the address is new.
pub(super) fn private_address(view: &View, node: &Record) -> Option<PrivateAddress> {
    let address = listed_private(node)?;
    let known = Registration::of(node).and_then(|old| old.private).filter(|old| old.address == address);
    known.or_else(|| Some(PrivateAddress { address, is_shared: sharers(view, node).next().is_some() }))
}

/// Marks the nodes that had a private address before the node with this key.
pub(super) async fn mark_sharers(front: &Front, key: &Key) -> Result<(), store::Error> {
    let marked = |node: &Record| {
        let old = Registration::of(node)?;
        let private = old.private.filter(|private| !private.is_shared)?;
        Some(Registration { private: Some(PrivateAddress { is_shared: true, ..private }), ..old })
    };
    let view = front.store.view();
    let Some(node) = view.get(key) else { return Ok(()) };
    if listed_private(node) == Registration::of(node).and_then(|old| old.private).map(|old| old.address) {
        return Ok(());
    }
    let keys =
        Vec::from_iter(sharers(&view, node).filter(|other| marked(other).is_some()).map(|other| other.key.clone()));
    drop(view);
    for key in keys {
        intake::update(front, &key, |_, node| Ok(marked(node).and_then(|new| super::write(node, Some(new))))).await?;
        readdress_pods(front, &key.name).await?;
    }
    Ok(())
}

/// The addresses that the `hostNetwork` pods of a registered node should have, and those that they may still have.
fn host_addresses(view: &View, name: &str) -> Option<[Vec<IpAddr>; 2]> {
    let node = view.get(&Key::new(registry::NODE, "", name)).filter(|node| Registration::of(node).is_some())?.value();
    let (own, inner) = (internal_addresses(&node), tunnel_addresses(&node));
    Some(if substitute_addresses(&node).is_empty() { [own, inner] } else { [inner, own] })
}

fn has_one_of(pod: &Record, addresses: &[IpAddr]) -> bool {
    pod.header.pod_ips.first().is_some_and(|address| addresses.contains(address))
}

fn set_addresses(status: &mut Value, addresses: &[IpAddr]) {
    if let Some(first) = addresses.first() {
        PodStatus::edit(status).pod_ip().set(first.to_string());
        PodStatus::edit(status).pod_ips().set(Vec::from_iter(addresses.iter().map(|ip| json!({"ip": ip}))));
    }
}

/// Corrects the `hostNetwork` pods that reported their status before the node got or lost its substitute addresses.
pub(super) async fn readdress_pods(front: &Front, name: &str) -> Result<(), store::Error> {
    let view = front.store.view();
    let Some([_, outdated]) = host_addresses(&view, name) else { return Ok(()) };
    let keys =
        Vec::from_iter(view.pods_of_node(name).filter(|pod| has_one_of(pod, &outdated)).map(|pod| pod.key.clone()));
    drop(view);
    let readdress = |view: &View, record: &Record| {
        let mut pod = record.value();
        if let Some([current, outdated]) = host_addresses(view, name)
            && has_one_of(record, &outdated)
        {
            set_addresses(&mut pod["status"], &current);
        }
        Ok(api::change(record, pod))
    };
    for key in keys {
        intake::update(front, &key, readdress).await?;
    }
    Ok(())
}

/// Lists the tunnel addresses of a node behind NAT first, because clients such as Prometheus use the first `InternalIP`.
pub(crate) fn show_addresses(node: &mut Value) {
    let (inner, listed) = (tunnel_addresses(node), Node::of(node).status().addresses());
    if listed.is_empty() {
        return;
    }
    let is_outer = |entry: &NodeAddress| !entry.address().parse().is_ok_and(|address| inner.contains(&address));
    let substitutes =
        substitute_addresses(node).into_iter().map(|address| json!({"type": "InternalIP", "address": address}));
    let addresses = Vec::from_iter(substitutes.chain(listed.iter().filter(is_outer).map(|entry| entry.to_value())));
    Node::edit(node).status().addresses().set(addresses);
}

/// Gives a pod in the network of such a node those addresses too, so that its Services reach it.
pub(crate) fn show_pod_addresses(view: &View, node: &str, status: &mut Value) {
    let reported = PodStatus::of(status);
    if reported.pod_ip().is_empty() || reported.pod_ip() != reported.host_ip() {
        return;
    }
    let node = view.get(&Key::new(registry::NODE, "", node)).filter(|node| Registration::of(node).is_some());
    set_addresses(status, &node.map(|node| substitute_addresses(&node.value())).unwrap_or_default());
}
