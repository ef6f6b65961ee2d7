//! Which LoadBalancer Service has each port of the nodes' addresses, in a cluster without an address pool.
//!
//! A condition lists the ports that a Service has been given. It keeps them while it has no address, for example during a
//! restart of the only node. A Service that asks for a port later never takes it from its holder, from the ingress proxy,
//! or from a program of a host.

use super::exposure::{self, INGRESS_PORTS};
use objects::kinds::node::HOST_PORTS;
use objects::kinds::service::{pool_addresses, remove_condition};
use objects::views::Service;
use objects::{Key, Record, Timestamp, Value, json};
use state::View;
use std::collections::{BTreeMap, BTreeSet};

/// Its message lists the ports, such as `80/TCP 53/UDP`.
const CONDITION: &str = "balsa.dev/PortsHeld";

pub(super) type Ports = BTreeSet<String>;

/// The order in which the holders of a port receive it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    is_waiting: bool,
    created: Option<Timestamp>,
    key: Key,
}

pub(super) struct Decision {
    pub(super) held: Ports,
    /// Why the Service gets no address.
    pub(super) conflict: Option<String>,
}

fn name(protocol: &str, number: i64) -> String {
    format!("{number}/{protocol}")
}

fn has_node_addresses(service: Service) -> bool {
    !service.status().load_balancer().ingress().is_empty() && pool_addresses(&service.tree()).is_empty()
}

/// Whether the status lists ports that the Service holds.
pub(super) fn has_record(service: Service) -> bool {
    service.status().conditions().find(CONDITION).is_set()
}

/// The ports that a Service holds and still asks for.
pub(super) fn of(service: Service) -> Ports {
    let mut ports =
        Ports::from_iter(service.spec().ports().iter().map(|port| name(port.protocol(), port.port().unwrap_or(0))));
    let condition = service.status().conditions().find(CONDITION);
    if condition.is_set() {
        let listed = BTreeSet::from_iter(condition.message().split(' '));
        ports.retain(|port| listed.contains(port.as_str()));
    } else if !has_node_addresses(service) {
        // Masters before feature level 6 wrote no condition.
        ports.clear();
    }
    ports
}

/// The first holder of each port.
fn holders(view: &View) -> BTreeMap<String, Holder> {
    let mut first: BTreeMap<String, Holder> = BTreeMap::new();
    for (record, service) in exposure::balanced(view) {
        let service = Service::of(&service);
        let holder = Holder {
            is_waiting: !has_node_addresses(service),
            created: record.header.created,
            key: record.key.clone(),
        };
        for port in of(service) {
            if first.get(&port).is_none_or(|other| holder < *other) {
                first.insert(port, holder.clone());
            }
        }
    }
    first
}

/// The Service that currently receives this port.
pub(crate) fn receiver(view: &View, protocol: &str, number: i64) -> Option<Key> {
    let holder = holders(view).remove(&name(protocol, number))?;
    if holder.is_waiting { None } else { Some(holder.key) }
}

/// A node on which a program of the host listens on this port.
fn listener<'a>(view: &'a View, port: &str) -> Option<&'a str> {
    let listens = |node: &&std::sync::Arc<Record>| {
        node.annotation(HOST_PORTS).is_some_and(|list| list.split(',').any(|one| one == port))
    };
    view.list(objects::registry::NODE, "", None).find(listens).map(|node| node.key.name.as_str())
}

pub(super) fn changes_listeners(event: &state::Event) -> bool {
    event.old.as_ref().and_then(|node| node.annotation(HOST_PORTS))
        != event.new.as_ref().and_then(|node| node.annotation(HOST_PORTS))
}

pub(super) fn decide(record: &Record, service: Service, view: &View) -> Decision {
    let (holders, earlier) = (holders(view), of(service));
    let (mut held, mut free, mut conflict) = (Ports::new(), Ports::new(), None);
    for port in service.spec().ports() {
        let (protocol, number) = (port.protocol(), port.port().unwrap_or(0));
        let port = name(protocol, number);
        let is_proxy_first = |created| !earlier.contains(&port) || Some(created) <= record.header.created;
        let user = match holders.get(&port) {
            _ if protocol == "TCP" && objects::network::RESERVED_PORTS.contains(&number) => "SSH or the masters".into(),
            _ if protocol == "UDP" && number == i64::from(netplan::TUNNEL_PORT) => "the pod network".into(),
            _ if protocol == "TCP"
                && INGRESS_PORTS.contains(&number)
                && exposure::oldest_ingress(view).is_some_and(is_proxy_first) =>
            {
                "the ingress proxy".into()
            }
            Some(holder) if holder.key != record.key => {
                // A port that moves between two Services of a namespace stays in that namespace.
                if holder.key.namespace == record.key.namespace {
                    held.insert(port.clone());
                }
                holder.key.to_string()
            }
            Some(_) => {
                held.insert(port);
                continue;
            }
            None if let Some(node) = listener(view, &port) => format!("a program on node {node}"),
            None => {
                free.insert(port);
                continue;
            }
        };
        conflict.get_or_insert(format!("port {port} of the nodes' addresses is used by {user}"));
    }
    if conflict.is_none() {
        held.append(&mut free);
    }
    Decision { held, conflict }
}

/// Keeps a list in the message of a condition, given as its type and reason. An empty list has no condition.
pub(super) fn set_list(service: &mut Value, (ty, reason): (&str, &str), list: &str, now: Timestamp) {
    if list.is_empty() {
        return remove_condition(service, ty);
    }
    if Service::of(service).status().conditions().find(ty).message() != list {
        let condition = json!({"type": ty, "status": "True", "reason": reason, "message": list, "lastTransitionTime": now.rfc3339()});
        api::set_condition(service, condition);
    }
}

pub(super) fn record(service: &mut Value, held: &Ports, now: Timestamp) {
    set_list(service, (CONDITION, "NoAddressPool"), &Vec::from_iter(held.iter().map(String::as_str)).join(" "), now);
}
