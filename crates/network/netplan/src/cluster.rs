//! A worker's copy of the feed, and the record of what changed in it.

use crate::model::{Certificate, Endpoint, Evicted, Ingress, Name, Node, Pod, Policy, Port, Service, Settings, Slice};
use compact_str::CompactString;
use objects::selector::Labels;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cluster {
    pub settings: Settings,
    pub nodes: BTreeMap<CompactString, Node>,
    pub services: BTreeMap<Name, Service>,
    /// By Service, then by the slice's name.
    slices: BTreeMap<(Name, CompactString), Slice>,
    /// The Service of each slice.
    slice_owners: BTreeMap<Name, CompactString>,
    /// The keys of the slices that have an endpoint of last resort.
    doubtful_slices: BTreeSet<(Name, CompactString)>,
    /// The nodes that do not respond to this worker's probes. This is not part of the feed.
    unresponsive: BTreeSet<CompactString>,
    pub ingresses: BTreeMap<Name, Ingress>,
    pub gateways: BTreeMap<Name, crate::gateway::Gateway>,
    pub certificates: BTreeMap<Name, Certificate>,
    /// By ID. An entry that refers to a blob can be read only while the blob is here.
    blobs: BTreeMap<CompactString, edge_config::blob::Blob>,
    /// By the name of their order.
    pub challenges: BTreeMap<CompactString, Vec<edge_config::acme::Challenge>>,
    pub policies: BTreeMap<Name, Policy>,
    pub pods: BTreeMap<Name, Pod>,
    pub evicted: BTreeMap<Name, Evicted>,
    pub namespaces: BTreeMap<CompactString, Labels>,
}

/// The parts of the plan that must be computed again.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Dirty {
    pub everything: bool,
    pub nodes: bool,
    pub services: BTreeSet<Name>,
    /// Anything about the routes.
    pub ingresses: bool,
    /// The shards that a changed Ingress or certificate concerns; `None` if nothing about the routes changed.
    pub shards: Option<BTreeSet<u8>>,
    pub policies: bool,
    /// A NetworkPolicy itself, and not only the pods that it may select.
    pub isolation: bool,
    /// The addresses of the pods that are gone.
    pub released: BTreeSet<IpAddr>,
    pub evicted: bool,
}

/// Stores or removes an entry, and returns whether that changed the map.
fn put<K: Ord, V: DeserializeOwned + PartialEq>(
    map: &mut BTreeMap<K, V>,
    key: K,
    json: Option<&[u8]>,
) -> serde_json::Result<bool> {
    let Some(json) = json else { return Ok(map.remove(&key).is_some()) };
    let value = serde_json::from_slice(json)?;
    let changed = map.get(&key) != Some(&value);
    map.insert(key, value);
    Ok(changed)
}

impl Cluster {
    /// Whether a NetworkPolicy selects a pod with these labels.
    pub fn is_isolated(&self, namespace: &str, labels: &objects::selector::Labels) -> bool {
        let own = self.policies.range((namespace.into(), "".into())..).take_while(|(name, _)| name.0 == namespace);
        own.map(|(_, policy)| objects::selector::Selector::from_object(&policy.pod_selector))
            .any(|selector| selector.is_none_or(|selector| selector.matches(labels)))
    }

    /// The key of the settings. All other keys are `KIND/NAME` or `KIND/NAMESPACE/NAME`.
    pub const SETTINGS: &str = "settings";

    /// The shard of an entry, as `FeedDigests` in the dispatch protocol defines it.
    pub fn shard_of(key: &str) -> Option<u8> {
        if key.starts_with("pod/") {
            return None;
        }
        let hash = key.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        Some(hash.to_le_bytes()[0])
    }

    /// The start of the key of a blob. Such entries must be applied before the others.
    pub const BLOB_PREFIX: &str = "blob/";

    /// Applies one entry of the feed; `None` removes it. Entries of unknown kinds are ignored.
    pub fn set(&mut self, key: &str, json: Option<&[u8]>, dirty: &mut Dirty) -> serde_json::Result<()> {
        let mut parts = key.splitn(3, '/');
        let kind = parts.next().unwrap_or("");
        let name: Name = (parts.next().unwrap_or("").into(), parts.next().unwrap_or("").into());
        match kind {
            Cluster::SETTINGS => {
                let settings = json.map(serde_json::from_slice).transpose()?.unwrap_or_default();
                dirty.everything |= self.settings != settings;
                self.settings = settings;
            }
            "blob" => drop(put(&mut self.blobs, name.0, json)?),
            "node" => dirty.nodes |= put(&mut self.nodes, name.0, json)?,
            "service" if put(&mut self.services, name.clone(), json)? => drop(dirty.services.insert(name)),
            "endpointslice" => self.set_slice(name, json.map(serde_json::from_slice).transpose()?, dirty),
            "ingress" => {
                let shards = |cluster: &Cluster| {
                    Vec::from_iter(cluster.ingresses.get(&name).into_iter().flat_map(crate::shards::of_ingress))
                };
                let before = shards(self);
                if put(&mut self.ingresses, name.clone(), json)? {
                    dirty.shards.get_or_insert_default().extend(before.into_iter().chain(shards(self)));
                }
            }
            "gateway" => dirty.ingresses |= put(&mut self.gateways, name, json)?,
            "secret" if put(&mut self.certificates, name.clone(), json)? => {
                let own = self.ingresses.range((name.0.clone(), CompactString::default())..);
                let own = own.take_while(|(other, _)| other.0 == name.0).map(|(_, ingress)| ingress);
                let users = own.filter(|ingress| ingress.tls.iter().any(|tls| tls.secret_name == name.1));
                dirty.shards.get_or_insert_default().extend(users.flat_map(crate::shards::of_ingress));
            }
            // Challenges are in no shard.
            "challenges" if put(&mut self.challenges, name.0.clone(), json)? => {
                dirty.shards.get_or_insert_default();
            }
            "networkpolicy" if put(&mut self.policies, name.clone(), json)? => {
                (dirty.policies, dirty.isolation) = (true, true)
            }
            "pod" => {
                if let (None, Some(pod)) = (json, self.pods.get(&name)) {
                    dirty.released.extend(&pod.addresses);
                }
                dirty.policies |= put(&mut self.pods, name, json)?;
            }
            "evicted" => dirty.evicted |= put(&mut self.evicted, name, json)?,
            "namespace" => dirty.policies |= put(&mut self.namespaces, name.0, json)?,
            _ => {}
        }
        Ok(())
    }

    fn set_slice(&mut self, name: Name, slice: Option<Slice>, dirty: &mut Dirty) {
        if let Some(service) = self.slice_owners.remove(&name) {
            let service = (name.0.clone(), service);
            self.slices.remove(&(service.clone(), name.1.clone()));
            self.doubtful_slices.remove(&(service.clone(), name.1.clone()));
            dirty.services.insert(service);
        }
        if let Some(slice) = slice {
            let service = (name.0.clone(), slice.service.clone());
            if slice.endpoints.iter().any(|endpoint| endpoint.is_last_resort) {
                self.doubtful_slices.insert((service.clone(), name.1.clone()));
            }
            self.slice_owners.insert(name.clone(), slice.service.clone());
            self.slices.insert((service.clone(), name.1), slice);
            dirty.services.insert(service);
        }
    }

    /// Records which nodes do not respond. Their endpoints of last resort get no traffic.
    pub fn set_unresponsive(&mut self, nodes: &BTreeSet<CompactString>, dirty: &mut Dirty) {
        if self.unresponsive != *nodes {
            self.unresponsive = nodes.clone();
            dirty.services.extend(self.doubtful_slices.iter().map(|(service, _)| service.clone()));
            dirty.evicted = true;
        }
    }

    pub(crate) fn is_unresponsive(&self, node: &str) -> bool {
        self.unresponsive.contains(node)
    }

    /// Whether the masters have lost the endpoint's node, but this worker has not.
    pub(crate) fn may_still_serve(&self, endpoint: &Endpoint) -> bool {
        endpoint.is_last_resort && !self.is_unresponsive(&endpoint.node)
    }

    /// The slices that have an endpoint of last resort.
    pub(crate) fn doubtful_slices(&self) -> impl Iterator<Item = &Slice> {
        self.doubtful_slices.iter().filter_map(|key| self.slices.get(key))
    }

    pub(crate) fn all_slices(&self) -> impl Iterator<Item = &Slice> {
        self.slices.values()
    }

    pub fn slices_of<'a>(&'a self, service: &'a Name) -> impl Iterator<Item = &'a Slice> {
        let slices = self.slices.range((service.clone(), CompactString::default())..);
        slices.take_while(move |((owner, _), _)| owner == service).map(|(_, slice)| slice)
    }

    /// Every endpoint, with its Service.
    pub(crate) fn all_endpoints(&self) -> impl Iterator<Item = (&Name, &Endpoint)> {
        self.slices.iter().flat_map(|((service, _), slice)| slice.endpoints.iter().map(move |one| (service, one)))
    }

    /// The endpoints behind a Service port, each with its target port.
    pub fn endpoints<'a>(&'a self, service: &'a Name, port: &'a Port) -> impl Iterator<Item = (&'a Endpoint, u16)> {
        let is_healthy = |endpoint: &Endpoint| endpoint.serving && !endpoint.terminating;
        let has = |is_wanted: &dyn Fn(&Endpoint) -> bool| {
            self.slices_of(service).flat_map(|slice| &slice.endpoints).any(is_wanted)
        };
        let prefers_ready = self.services.get(service).is_some_and(|service| service.prefers_ready);
        let only_healthy = prefers_ready && has(&is_healthy);
        let only_last_resort = prefers_ready && !only_healthy && has(&|endpoint| self.may_still_serve(endpoint));
        let all = self.slices_of(service).flat_map(move |slice| {
            let target = slice.ports.iter().find(|target| target.name == port.name && target.protocol == port.protocol);
            target.into_iter().flat_map(|target| slice.endpoints.iter().map(|endpoint| (endpoint, target.port)))
        });
        all.filter(move |(endpoint, _)| {
            if only_healthy {
                return is_healthy(endpoint);
            }
            self.may_still_serve(endpoint) || (!only_last_resort && (endpoint.ready || !endpoint.is_last_resort))
        })
    }

    pub fn services_in<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = (&'a Name, &'a Service)> {
        let first: Name = (namespace.into(), CompactString::default());
        self.services.range(first..).take_while(move |(name, _)| name.0 == namespace)
    }

    /// Whether a Service selects a pod with these labels.
    pub fn selects(&self, namespace: &str, labels: &Labels) -> bool {
        let matches = |selector: &Labels| selector.iter().all(|(label, value)| labels.get(label) == Some(value));
        self.services_in(namespace).any(|(_, service)| !service.selector.is_empty() && matches(&service.selector))
    }

    /// Whether a Service of the namespace has one of these addresses as an endpoint that is serving and not leaving.
    pub fn routes_to(&self, namespace: &str, addresses: &[IpAddr]) -> bool {
        let selecting = self.services_in(namespace).filter(|(_, service)| !service.selector.is_empty());
        let mut endpoints = selecting.flat_map(|(name, _)| self.slices_of(name)).flat_map(|slice| &slice.endpoints);
        endpoints.any(|endpoint| endpoint.serving && !endpoint.terminating && addresses.contains(&endpoint.address))
    }
}
