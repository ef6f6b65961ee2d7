//! The records of the cluster's DNS zone, and the lookup in them.
//!
//! Rules: github.com/kubernetes/dns/blob/master/docs/specification.md (schema 1.1.0) and
//! kubernetes.io/docs/concepts/services-networking/dns-pod-service.

use crate::model::{Name, Service};
use crate::{Changes, Cluster};
use ipnet::IpNet;
use objects::network::CLUSTER_DOMAIN;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Key {
    /// A name with its labels in reverse order, so that the names below it follow it.
    Name(Box<str>),
    /// The reverse name of an address.
    Address(IpAddr),
    /// The same for an endpoint without a host name. It applies only if no Service gives the address a name.
    Unnamed(IpAddr),
}

/// Names have no trailing dot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Record {
    Address(IpAddr),
    Alias(Box<str>),
    Service { port: u16, target: Box<str> },
    Pointer(Box<str>),
    Text(Box<str>),
}

#[derive(Debug, PartialEq)]
pub enum Lookup<'a> {
    /// The name exists and has these records, possibly none.
    Found(Cow<'a, [Record]>),
    NoSuchName,
    /// The name is outside the cluster.
    Foreign,
}

type Records = BTreeMap<Key, Vec<Record>>;

fn reversed(name: &str) -> String {
    name.rsplit('.').collect::<Vec<_>>().join(".")
}

fn add(records: &mut Records, name: &str, record: Record) {
    records.entry(Key::Name(reversed(name).into())).or_default().push(record);
}

pub(crate) fn plan_zone(records: &mut Records) {
    add(records, &format!("dns-version.{CLUSTER_DOMAIN}"), Record::Text("1.1.0".into()));
}

/// A headless Service repeats this many of its addresses under each further name.
const FURTHER_ADDRESSES_MAX: usize = 32;

/// A name that a Service could have is left out, so that it never hides one.
fn add_further_names(name: &Name, service: &Service, full: &str, records: &mut Records) {
    if service.dns_names.is_empty() {
        return;
    }
    let own = records.get(&Key::Name(reversed(full).into())).into_iter().flatten();
    let addresses = own.filter(|record| matches!(record, Record::Address(_)));
    let addresses = Vec::from_iter(addresses.take(FURTHER_ADDRESSES_MAX).cloned());
    let could_be_service = |name: &str| {
        objects::validate::is_dns_label(name) && name.starts_with(|first: char| first.is_ascii_alphabetic())
    };
    for further in service.dns_names.iter().filter(|further| !could_be_service(further)) {
        for address in &addresses {
            add(records, &format!("{further}.{}.svc.{CLUSTER_DOMAIN}", name.0), address.clone());
        }
    }
}

pub(crate) fn plan_service(cluster: &Cluster, name: &Name, service: &Service, records: &mut Records) {
    let full = format!("{}.{}.svc.{CLUSTER_DOMAIN}", name.1, name.0);
    if let Some(target) = &service.external_name {
        return add(records, &full, Record::Alias(target.trim_end_matches('.').into()));
    }
    let add_ports = |records: &mut Records, ports: &[crate::model::Port], target: &str| {
        for port in ports {
            let record = Record::Service { port: port.port, target: target.into() };
            if !port.name.is_empty() {
                add(records, &format!("_{}._{}.{full}", port.name, port.protocol), record.clone());
            }
            add(records, &full, record);
        }
    };
    let is_headless = service.cluster_ips.is_empty();
    for address in &service.cluster_ips {
        add(records, &full, Record::Address(*address));
        records.insert(Key::Address(*address), vec![Record::Pointer(full.as_str().into())]);
    }
    if !is_headless {
        add_ports(records, &service.ports, &full);
    }
    let has_ready = cluster.slices_of(name).flat_map(|slice| &slice.endpoints).any(|endpoint| endpoint.ready);
    for slice in cluster.slices_of(name) {
        for endpoint in slice.endpoints.iter().filter(|endpoint| endpoint.ready || cluster.may_still_serve(endpoint)) {
            let own = match endpoint.hostname.as_str() {
                "" => format!("{}.{full}", endpoint.address.to_string().replace(['.', ':'], "-")),
                hostname => format!("{hostname}.{full}"),
            };
            add(records, &own, Record::Address(endpoint.address));
            if is_headless && (endpoint.ready || !has_ready) {
                add(records, &full, Record::Address(endpoint.address));
                add_ports(records, &slice.ports, &own);
            }
            if is_headless || !endpoint.hostname.is_empty() {
                let key = if endpoint.hostname.is_empty() { Key::Unnamed } else { Key::Address };
                records.entry(key(endpoint.address)).or_insert_with(|| vec![Record::Pointer(own.into())]);
            }
        }
    }
    add_further_names(name, service, &full, records);
    for list in records.values_mut() {
        list.sort();
        list.dedup();
        list.shrink_to_fit();
    }
}

/// The zone as the DNS server holds it.
#[derive(Debug, Default, PartialEq)]
pub struct Zone {
    records: Records,
    /// The pod and Service networks, whose reverse names are not forwarded.
    pub networks: Vec<IpNet>,
}

impl Zone {
    pub fn apply(&mut self, changes: Changes<Key, Vec<Record>>) {
        for (key, change) in changes {
            match change.new {
                Some(records) => drop(self.records.insert(key, records)),
                None => drop(self.records.remove(&key)),
            }
        }
    }

    /// Looks up a lower-case name without a trailing dot.
    pub fn lookup(&self, name: &str) -> Lookup<'_> {
        let Some(prefix) = name.strip_suffix(CLUSTER_DOMAIN).filter(|rest| rest.is_empty() || rest.ends_with('.'))
        else {
            return if objects::images::is_reserved_host(name) { Lookup::NoSuchName } else { Lookup::Foreign };
        };
        let key = reversed(name);
        if let Some(records) = self.records.get(&Key::Name(key.as_str().into())) {
            return Lookup::Found(records.into());
        }
        let below = format!("{key}.");
        let next = self.records.range(Key::Name(below.as_str().into())..).next();
        let has_children = matches!(next, Some((Key::Name(next), _)) if next.starts_with(&below));
        match prefix.split('.').collect::<Vec<_>>()[..] {
            [dashed, _, "pod", ""] => {
                let address = dashed.replace('-', ".").parse().or_else(|_| dashed.replace('-', ":").parse());
                address.map_or(Lookup::NoSuchName, |address| Lookup::Found(vec![Record::Address(address)].into()))
            }
            ["pod", ""] | [_, "pod", ""] => Lookup::Found(Cow::default()),
            _ if has_children => Lookup::Found(Cow::default()),
            _ => Lookup::NoSuchName,
        }
    }

    pub fn lookup_address(&self, address: IpAddr) -> Lookup<'_> {
        match self.records.get(&Key::Address(address)).or_else(|| self.records.get(&Key::Unnamed(address))) {
            Some(records) => Lookup::Found(records.into()),
            None if self.networks.iter().any(|network| network.contains(&address)) => Lookup::NoSuchName,
            None => Lookup::Foreign,
        }
    }
}
