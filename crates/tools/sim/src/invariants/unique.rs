//! No cluster IP, load balancer address or node port belongs to two Services at once, and every claim has a holder.
//!
//! Source: kubernetes.io/docs/concepts/services-networking/cluster-ip-allocation.

use crate::chronicle::Chronicle;
use objects::{Key, Record, ValueExt, registry};
use std::collections::{BTreeMap, BTreeSet};

/// Read from the object, and not through the product's own list of claims.
fn values(service: &Record) -> BTreeSet<String> {
    let object = service.value();
    let addresses = object.items("spec.clusterIPs").iter();
    let balanced = object.items("status.loadBalancer.ingress").iter().map(|entry| entry.at("ip"));
    let ports = object.items("spec.ports").iter().map(|port| port.at("nodePort"));
    let all = addresses.chain(balanced).chain(ports).filter(|value| !value.is_null());
    all.map(|value| value.as_str().map_or_else(|| value.to_string(), String::from)).collect()
}

pub(super) fn check(chronicle: &Chronicle) -> Vec<String> {
    let mut wrong = Vec::new();
    let (mut holders, mut claims) = (BTreeMap::<String, &Key>::new(), BTreeSet::new());
    for (revision, (_, event)) in &chronicle.events {
        match event.key.kind {
            registry::SERVICE => {
                holders.retain(|_, holder| **holder != event.key);
                for value in event.new.iter().flat_map(|service| values(service)) {
                    if let Some(other) = holders.insert(value.clone(), &event.key) {
                        wrong.push(format!("revision {revision}: {} was given {value}, which {other} has", event.key));
                    }
                }
            }
            registry::IP_ADDRESS | registry::NODE_PORT_CLAIM if event.new.is_some() => {
                claims.extend([event.key.name.as_str()])
            }
            registry::IP_ADDRESS | registry::NODE_PORT_CLAIM => claims.retain(|claim| *claim != event.key.name),
            _ => continue,
        }
        if let Some(leaked) =
            claims.iter().find(|claim| event.revision == event.txn_end && !holders.contains_key(**claim))
        {
            wrong.push(format!("revision {revision}: {leaked} is claimed and no Service has it"));
        }
    }
    wrong
}
