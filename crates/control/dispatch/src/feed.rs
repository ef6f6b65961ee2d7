//! The feed of cluster-wide objects. Each entry is projected and encoded once per master, for all its workers.
//!
//! Pods and Namespaces are in it only while a NetworkPolicy exists, and a Secret only while a served Ingress
//! refers to it.

use crate::blobs::Blobs;
use crate::canaries::Canaries;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use edge_config::acme;
use netplan::{Cluster, project};
use objects::kinds::ingress_class;
use objects::views::{Ingress, Secret};
use objects::{Key, KindId, Record, network, registry};
use protos::dispatch as pb;
use serde::Serialize;
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use stdx::contain::{self, Unit};
use trust::Trust;

/// The kinds whose changes can change the feed.
pub(crate) const KINDS: [KindId; 14] = [
    registry::DEPLOYMENT,
    registry::REPLICA_SET,
    registry::SERVICE_CIDR,
    registry::DEFINITION,
    registry::POD,
    registry::CONFIG_MAP,
    registry::SECRET,
    registry::NODE,
    registry::NAMESPACE,
    registry::SERVICE,
    registry::ENDPOINT_SLICE,
    registry::INGRESS,
    registry::INGRESS_CLASS,
    registry::NETWORK_POLICY,
];

#[derive(Default)]
pub(crate) struct Feed {
    entries: BTreeMap<Key, Bytes>,
    has_policies: bool,
    /// (Secret, Ingress) for each reference of a served Ingress.
    secrets: BTreeSet<(Key, Key)>,
    /// The same for annotations. The entry of the Ingress holds what it needs of the Secret.
    annotated_secrets: BTreeSet<(Key, Key)>,
    /// By the key of the entry. A Gateway's entry holds its routes and certificates.
    gateways: BTreeMap<String, Bytes>,
    gateway_references: BTreeSet<Key>,
    hosts: gateway::hosts::Hosts,
    canaries: Canaries,
    evicted: crate::evicted::EvictedPods,
    blobs: Blobs,
    switch: crate::tunnels::Switch,
    is_encrypted: bool,
    /// The step of the CA rotation. It has an entry unless it is 0.
    trust_step: u64,
}

fn encode(entry: impl Serialize) -> Option<Bytes> {
    serde_json::to_vec(&entry).ok().map(Bytes::from)
}

fn entry(key: &Key, value: Bytes) -> pb::FeedEntry {
    if acme::is_order(key) {
        return pb::FeedEntry { key: format!("challenges/{}", key.name), value };
    }
    pb::FeedEntry { key: if *key == network::key() { Cluster::SETTINGS.into() } else { key.to_string() }, value }
}

fn challenges(order: &Record) -> Option<Vec<acme::Challenge>> {
    serde_json::from_slice(
        &BASE64_STANDARD.decode(order.view::<Secret>().data().get(acme::CHALLENGES).unwrap_or_default()).ok()?,
    )
    .ok()
}

impl Feed {
    fn trust_entry(&self) -> Option<pb::FeedEntry> {
        if self.trust_step == 0 {
            return None;
        }
        Some(pb::FeedEntry { key: trust::FEED_KEY.into(), value: encode(self.trust_step)? })
    }

    /// If the holder of a host may have changed, returns the objects that were denied a host before.
    fn update_hosts(&mut self, view: &View, changed: Option<&BTreeSet<Key>>) -> Option<Vec<Key>> {
        let updated = contain::run(Unit::Network, || {
            let is_harmless =
                |key: &Key| !key.kind.is_custom() && (!gateway::hosts::matters(key) || self.hosts.absorb(key, view));
            if changed.is_some_and(|keys| keys.iter().all(is_harmless)) { None } else { Some(gateway::hosts(view)) }
        });
        let before = std::mem::replace(&mut self.hosts, updated.ok()??);
        Some(before.denied.into_keys().collect())
    }

    fn update_gateways(&mut self, view: &View, changed: Option<&BTreeSet<Key>>) -> Vec<pb::FeedEntry> {
        let matters = |key: &Key| {
            key.kind.is_custom()
                || [registry::DEFINITION, registry::NAMESPACE].contains(&key.kind)
                || *key == network::key()
                || self.gateway_references.contains(key)
        };
        if changed.is_some_and(|keys| !keys.iter().any(matters)) {
            return Vec::new();
        }
        // After a panic, workers keep the routes that they have.
        let Ok(resolution) = contain::run(Unit::Network, || gateway::resolve(view)) else { return Vec::new() };
        let before = std::mem::take(&mut self.gateways);
        before.keys().for_each(|key| self.blobs.hold(key.clone(), BTreeSet::new()));
        for ((namespace, name), gateway) in &resolution.gateways {
            let (key, (value, blobs)) =
                (format!("gateway/{namespace}/{name}"), edge_config::blob::by_reference(|| encode(gateway)));
            self.blobs.hold(key.clone(), blobs);
            self.gateways.extend(value.map(|value| (key, value)));
        }
        self.gateway_references = resolution.references;
        let keys: BTreeSet<&String> = before
            .keys()
            .chain(self.gateways.keys())
            .filter(|key| before.get(*key) != self.gateways.get(*key))
            .collect();
        keys.into_iter()
            .map(|key| pb::FeedEntry { key: key.clone(), value: self.gateways.get(key).cloned().unwrap_or_default() })
            .collect()
    }

    /// Brings the feed up to `view`, and returns the entries that changed. `changed` is `None` if it is unknown.
    pub(crate) fn update(&mut self, view: &View, changed: Option<BTreeSet<Key>>) -> Vec<pb::FeedEntry> {
        let denied_before = self.update_hosts(view, changed.as_ref());
        let mut changes = self.update_gateways(view, if denied_before.is_some() { None } else { changed.as_ref() });
        changes.extend(self.evicted.update(view, changed.as_ref()));
        let trust_step = Trust::of(view).map_or(0, |trust| trust.extras.step);
        if std::mem::replace(&mut self.trust_step, trust_step) != trust_step {
            changes.extend(self.trust_entry());
        }
        let mut rescan = BTreeSet::from_iter(changed.is_none().then_some(KINDS).into_iter().flatten());
        let reweighted = contain::run(Unit::Network, || self.canaries.update(view, changed.as_ref()));
        let mut keys = changed.unwrap_or_default();
        keys.extend(reweighted.unwrap_or_default());
        if let Some(before) = denied_before {
            keys.extend(
                before.into_iter().chain(self.hosts.denied.keys().cloned()).filter(|key| key.kind == registry::INGRESS),
            );
        }
        let has_policies = view.list(registry::NETWORK_POLICY, "", None).next().is_some();
        if std::mem::replace(&mut self.has_policies, has_policies) != has_policies {
            rescan.extend([registry::POD, registry::NAMESPACE]);
        }
        // A revocation removes a node's key.
        let is_encrypted = objects::encryption::Settings::of(view).is_on;
        if std::mem::replace(&mut self.is_encrypted, is_encrypted) != is_encrypted
            || is_encrypted && keys.contains(&trust::key())
        {
            rescan.insert(registry::NODE);
        }
        if keys.iter().any(|key| key.kind == registry::INGRESS_CLASS) {
            rescan.insert(registry::INGRESS);
        }
        if !rescan.is_empty() {
            keys.insert(network::key());
        }
        if keys.contains(&objects::edge::key()) || keys.iter().any(|key| key.kind == registry::SERVICE_CIDR) {
            keys.insert(network::key());
        }
        if rescan.contains(&registry::SECRET) {
            let secrets = view.list(registry::SECRET, acme::NAMESPACE, None).map(|record| record.key.clone());
            keys.extend(secrets.filter(acme::is_order));
        }
        if !rescan.is_empty() {
            keys.extend(self.entries.keys().filter(|key| rescan.contains(&key.kind)).cloned());
            // The others are found through what refers to them.
            let listed = rescan
                .iter()
                .filter(|kind| ![registry::CONFIG_MAP, registry::SECRET, registry::DEFINITION].contains(kind));
            keys.extend(listed.flat_map(|kind| view.list(*kind, "", None)).map(|record| record.key.clone()));
        }
        if self.switch.update(view, &keys) {
            keys.insert(network::key());
        }
        let dependent = self.annotated_secrets.iter().filter(|(secret, _)| keys.contains(secret));
        let dependent: Vec<Key> = dependent.map(|(_, ingress)| ingress.clone()).collect();
        keys.extend(dependent);
        let ingresses: Vec<Key> = keys.iter().filter(|key| key.kind == registry::INGRESS).cloned().collect();
        ingresses.iter().for_each(|ingress| self.track_secrets(ingress, view, &mut keys));
        for key in keys {
            let project =
                || contain::run(Unit::Network, || view.get(&key).and_then(|record| self.project(record, view)));
            let (projected, blobs) = edge_config::blob::by_reference(project);
            if [registry::INGRESS, registry::SECRET].contains(&key.kind) {
                self.blobs.hold(key.to_string(), blobs);
            }
            let value = match projected {
                Ok(value) => value,
                // A policy that cannot be read isolates its namespace.
                Err(_) if key.kind == registry::NETWORK_POLICY => encode(project::policy(&objects::Value::Null)),
                Err(_) => None,
            };
            if value.as_ref() != self.entries.get(&key) {
                changes.push(entry(&key, value.clone().unwrap_or_default()));
                match value {
                    Some(value) => drop(self.entries.insert(key, value)),
                    None => drop(self.entries.remove(&key)),
                }
            }
        }
        self.blobs.add_entries(&mut changes);
        changes
    }

    /// Updates the references of an Ingress, and adds the Secrets that it referred or now refers to to `keys`.
    fn track_secrets(&mut self, ingress: &Key, view: &View, keys: &mut BTreeSet<Key>) {
        keys.extend(self.secrets.extract_if(.., |(_, referrer)| referrer == ingress).map(|(secret, _)| secret));
        let object =
            view.get(ingress).map(|record| record.value()).filter(|object| ingress_class::is_served(object, view));
        self.annotated_secrets.retain(|(_, referrer)| referrer != ingress);
        let annotated = object.iter().flat_map(|object| edge_config::nginx::read(object, view).secrets);
        self.annotated_secrets.extend(annotated.map(|secret| (secret, ingress.clone())));
        for tls in object.iter().flat_map(|object| Ingress::of(object).spec().tls()) {
            let secret = Key::new(registry::SECRET, &ingress.namespace, tls.secret_name());
            self.secrets.insert((secret.clone(), ingress.clone()));
            keys.insert(secret);
        }
    }

    fn project(&self, record: &Record, view: &View) -> Option<Bytes> {
        let is_referred_to = || {
            let first = (record.key.clone(), Key::new(KindId(0), "", ""));
            self.secrets.range(first..).next().is_some_and(|(secret, _)| *secret == record.key)
        };
        match record.key.kind {
            registry::CONFIG_MAP if record.key == network::key() => {
                let edge = objects::edge::Settings::of(view);
                encode(netplan::model::Settings {
                    edge,
                    encryption: self.switch.entry.clone(),
                    ..project::settings(&network::Settings::of(view))
                })
            }
            registry::NODE => encode(crate::tunnels::project(view, record)?),
            registry::SERVICE => encode(project::service(&record.value())),
            registry::ENDPOINT_SLICE => {
                let canary_of = |pod: &str| self.canaries.of_pod(view, &record.key.namespace, pod);
                encode(project::slice_with_canaries(&record.value(), canary_of)?)
            }
            registry::INGRESS => {
                let object = Some(record.value()).filter(|object| ingress_class::is_served(object, view))?;
                let mut ingress = project::ingress(record, &object, view);
                if let Some(denied) = self.hosts.denied.get(&record.key) {
                    ingress.retain_hosts(|host| denied.binary_search_by(|one| one.as_str().cmp(host)).is_err());
                }
                encode(ingress)
            }
            registry::SECRET if acme::is_order(&record.key) => encode(challenges(record)?),
            registry::SECRET if is_referred_to() => encode(project::certificate(&record.value())?),
            registry::NETWORK_POLICY => encode(project::policy(&record.value())),
            registry::POD if self.has_policies => encode(project::pod(record)?),
            registry::NAMESPACE if self.has_policies => encode(&*record.header.labels),
            _ => None,
        }
    }
}
