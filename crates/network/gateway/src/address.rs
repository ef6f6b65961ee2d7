//! Gateways with their own address. Each has a LoadBalancer Service, whose node ports the proxy listens on.

use crate::world::World;
use objects::network::Settings;
use objects::strategy::Objects;
use objects::views::{Gateway, Service};
use objects::{Key, Record, registry};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// The condition that records the decision, so that it outlasts changes to the pool.
pub const CONDITION: &str = "balsa.dev/OwnAddress";
/// With the prefix and the digest, the name of the Service is a DNS label.
const NAME_BYTES_MAX: usize = 40;

#[derive(Clone, Debug)]
pub struct OwnAddress {
    pub service_key: Key,
    /// `None` until it is created, or if the name is taken by a Service that is not the Gateway's.
    pub service: Option<Arc<Record>>,
    /// (`TCP` or `UDP`, port) of each listener.
    pub ports: BTreeSet<(&'static str, u16)>,
    /// The address in `spec.addresses`, or why it cannot be used.
    pub requested: Result<Option<IpAddr>, String>,
}

/// Whether a Gateway has its own address, or gets one. A Gateway that is already served on the workers' addresses
/// stays there, unless it asks for an address.
pub(crate) fn is_own(gateway: Gateway, objects: &dyn Objects) -> bool {
    if gateway.status().conditions().iter().any(|one| one.type_() == CONDITION) {
        return true;
    }
    let is_open = gateway.status().listeners().is_empty() || !gateway.spec().addresses().is_empty();
    is_open && !Settings::of(objects).load_balancer_pool.is_empty()
}

fn requested(gateway: Gateway, objects: &dyn Objects) -> Result<Option<IpAddr>, String> {
    let values = gateway.spec().addresses().iter().map(|address| address.value());
    match values.filter(|value| !value.is_empty()).collect::<Vec<_>>()[..] {
        [] => Ok(None),
        [text] => {
            let pool = Settings::of(objects).load_balancer_pool;
            let address = text.parse().ok().filter(|address| pool.iter().any(|range| range.contains(*address)));
            address.map(Some).ok_or_else(|| format!("spec.addresses: {text} is not in loadBalancerPool"))
        }
        _ => Err("spec.addresses: a Gateway can request one address".into()),
    }
}

impl OwnAddress {
    pub(crate) fn of(gateway: &Record, world: &World) -> OwnAddress {
        let readable: String = gateway.key.name.replace('.', "-").chars().take(NAME_BYTES_MAX).collect();
        let digest = hex::encode(Sha256::digest(gateway.key.name.as_bytes()));
        let service_key =
            Key::new(registry::SERVICE, &gateway.key.namespace, &format!("gateway-{readable}-{digest:.8}"));
        let is_owned =
            |service: &&Arc<Record>| service.header.controller().is_some_and(|owner| owner.uid == gateway.header.uid);
        let service = world.get(&service_key).filter(is_owned).cloned();
        OwnAddress {
            service_key,
            service,
            ports: BTreeSet::new(),
            requested: requested(Gateway::of(&gateway.parsed()), world.objects),
        }
    }

    /// The node port that a port of the address is translated to.
    pub fn node_port(&self, protocol: &str, port: u16) -> Option<u16> {
        let service = self.service.as_ref()?.parsed();
        let mut ports = Service::of(&service).spec().ports().iter();
        let found = ports.find(|one| one.protocol() == protocol && one.port() == Some(port.into()))?;
        found.node_port()?.try_into().ok()
    }
}
