//! Predicts whether the hosts and the published ports of a release are free. Pure.
//!
//! A user who cannot list the objects of other namespaces learns of a conflict only from the rollout.

use crate::kind::Kind;
use crate::object::{self, LiveState, is_entrance, kind, name, subject};
use crate::render::DesiredState;
use objects::Value;
use objects::network::RESERVED_PORTS;
use objects::views::{Ingress, Object, Service};
use std::collections::{BTreeMap, BTreeSet};

const PROXY_PORTS: [i64; 2] = [80, 443];
const SHARED_WITH: &str = "balsa.dev/share-hosts-with";

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Pool {
    Configured,
    Absent,
    #[default]
    Unknown,
}

fn ports(service: &Value) -> BTreeSet<(i64, &str)> {
    Service::of(service).spec().ports().iter().map(|port| (port.port().unwrap_or(0), port.protocol())).collect()
}

fn is_published(object: &Value) -> bool {
    kind(object) == Kind::Service && is_entrance(object)
}

fn is_proxy_port((number, protocol): (i64, &str)) -> bool {
    protocol == "TCP" && PROXY_PORTS.contains(&number)
}

fn host_conflict(ingress: &Value, others: &[&Value]) -> Option<String> {
    let (host, namespace) = (name(ingress), Object::of(ingress).namespace());
    let names_it = |other: &&&Value| Ingress::of(other).spec().rules().iter().any(|rule| rule.host() == host);
    let holders =
        Vec::from_iter(others.iter().filter(|other| Object::of(other).namespace() != namespace).filter(names_it));
    let shares = |other: &&&Value| {
        Object::of(other)
            .annotation(SHARED_WITH)
            .is_some_and(|list| list.split(',').any(|one| ["*", namespace].contains(&one.trim())))
    };
    if holders.iter().any(shares) {
        return None;
    }
    Some(format!(
        "{host} belongs to {}; choose another host, or share it there with the annotation {SHARED_WITH}",
        subject(holders.first()?)
    ))
}

pub(crate) fn conflicts(wanted: &DesiredState, live: LiveState, pool: Pool) -> Vec<String> {
    let own = &wanted.contents.objects;
    let is_other = |object: &&Value| {
        Object::of(object).namespace() != live.namespace || !(live.is_own(object) || crate::plan::is_imported(object))
    };
    let is_served = |one: &&Value| !object::addresses(one).is_empty();
    let ingresses = Vec::from_iter(live.cluster.of_kinds(&["Ingress"]).filter(is_other).filter(is_served));
    let new_hosts =
        Vec::from_iter(own.iter().filter(|one| kind(one) == Kind::Ingress && live.counterpart(one).is_none()));
    let mut conflicts = Vec::from_iter(new_hosts.iter().filter_map(|ingress| host_conflict(ingress, &ingresses)));
    if pool != Pool::Absent {
        return conflicts;
    }
    let services =
        live.cluster.of_kinds(&["Service"]).filter(|one| is_published(one)).filter(is_other).filter(is_served);
    let mut holders =
        BTreeMap::from_iter(services.flat_map(|service| ports(service).into_iter().map(move |port| (port, service))));
    let proxy_holder = holders.iter().find(|(port, _)| is_proxy_port(**port)).map(|(_, service)| *service);
    if let (Some(ingress), Some(holder)) = (new_hosts.first(), proxy_holder) {
        let holder = subject(holder);
        conflicts.push(format!(
            "{}: the {holder} has port 80 or 443 of the nodes; give its project a --host too, or another port",
            subject(ingress)
        ));
    }
    let held = BTreeSet::from_iter(
        live.own(&[Kind::Service]).filter(|one| is_published(one)).filter(is_served).flat_map(ports),
    );
    let has_sites = !ingresses.is_empty() || own.iter().any(|one| kind(one) == Kind::Ingress);
    for service in own.iter().filter(|one| is_published(one)) {
        for port @ (number, protocol) in ports(service) {
            let (user, remedy) = match holders.insert(port, service) {
                _ if protocol == "TCP" && RESERVED_PORTS.contains(&number) => {
                    ("SSH or the masters".into(), "publish another port")
                }
                Some(other) => (format!("the {}", subject(other)), "publish another port"),
                None if is_proxy_port(port) && has_sites && !held.contains(&port) => {
                    ("the ingress proxy".into(), "serve the project with --host, or publish another port")
                }
                None => continue,
            };
            conflicts.push(format!(
                "{}: port {number}/{protocol} of the nodes is used by {user}; {remedy}",
                subject(service)
            ));
        }
    }
    conflicts
}
