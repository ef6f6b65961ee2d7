//! Decides which namespaces may serve a host name.
//!
//! A host belongs to the first namespace that names it in an Ingress, a Gateway or an HTTPRoute. Holdings are recorded in
//! ConfigMaps, because the age of objects is not enough: an old object can be edited to name a new host.

use crate::GROUP;
use objects::kinds::ingress_class::{self, CLASS_ANNOTATION};
use objects::strategy::Objects;
use objects::{Key, Record, Value, ValueExt, json, registry};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// On an object of the holder: the namespaces that may also use its hosts, separated by commas, or `*`.
pub const SHARE_ANNOTATION: &str = "balsa.dev/share-hosts-with";
/// The ConfigMap whose existence turns the rules on. Each namespace's record is this name, a dot and the namespace.
pub const RECORD: &str = "balsa-hosts";
pub const RECORD_NAMESPACE: &str = "kube-system";
/// The key in a record. Its value has one host on each line.
pub const RECORD_KEY: &str = "hosts";

/// The key of a namespace's record.
pub fn record_key(namespace: &str) -> Key {
    Key::new(registry::CONFIG_MAP, RECORD_NAMESPACE, &format!("{RECORD}.{namespace}"))
}

/// Whether a change of this object can change who holds a host. Custom resources are not covered.
pub fn matters(key: &Key) -> bool {
    let is_record =
        key.kind == registry::CONFIG_MAP && key.namespace == RECORD_NAMESPACE && key.name.starts_with(RECORD);
    is_record || [registry::INGRESS, registry::INGRESS_CLASS, registry::DEFINITION].contains(&key.kind)
}

/// The reason that is reported on an object whose host is denied.
pub fn conflict(host: &str) -> String {
    format!("the host {host} belongs to another namespace, which can share it with the annotation {SHARE_ANNOTATION}")
}

/// The hosts that one object names.
struct Claim {
    hosts: BTreeSet<String>,
    guests: Arc<BTreeSet<String>>,
    /// The fields of an Ingress that select its class.
    class: Value,
}

impl Claim {
    fn of<'a>(object: &Value, hosts: impl Iterator<Item = &'a str>) -> Claim {
        let guests = object.annotation(SHARE_ANNOTATION).unwrap_or("").split(',');
        let class = json!({
            "metadata": {"annotations": {CLASS_ANNOTATION: object.annotation(CLASS_ANNOTATION)}},
            "spec": {"ingressClassName": object.at("spec.ingressClassName")},
        });
        Claim {
            hosts: hosts.filter(|host| !host.is_empty()).map(String::from).collect(),
            guests: Arc::new(guests.map(str::trim).filter(|name| !name.is_empty()).map(String::from).collect()),
            class,
        }
    }

    fn of_ingress(record: &Record) -> Claim {
        let ingress = record.value();
        let routed = ingress.items("spec.rules").iter().map(|rule| rule.text("host"));
        let secured = ingress.items("spec.tls").iter().flat_map(|tls| tls.items("hosts")).filter_map(Value::as_str);
        Claim::of(&ingress, routed.chain(secured))
    }
}

/// The claims of the Gateways that are ours, and of the routes that refer to them.
fn gateway_claims<'a>(gateways: &[&'a Arc<Record>], routes: &[&'a Arc<Record>]) -> Vec<(&'a Arc<Record>, Arc<Claim>)> {
    let mut by_name = BTreeMap::new();
    for record in gateways {
        let gateway = record.parsed();
        let claim =
            Claim::of(&gateway, gateway.items("spec.listeners").iter().map(|listener| listener.text("hostname")));
        by_name.insert((record.key.namespace.to_string(), record.key.name.to_string()), (*record, Arc::new(claim)));
    }
    let mut claims = Vec::new();
    for record in routes {
        let route = record.parsed();
        let parent = |reference: &Value| {
            let field = |name: &str| reference.at(name).as_str();
            if (field("group").unwrap_or(GROUP), field("kind").unwrap_or("Gateway")) != (GROUP, "Gateway") {
                return None;
            }
            let name = (field("namespace").unwrap_or(&record.key.namespace), reference.text("name"));
            by_name.get(&(name.0.to_string(), name.1.to_string())).map(|(_, claim)| claim.clone())
        };
        let parents: Vec<Arc<Claim>> = route.items("spec.parentRefs").iter().filter_map(parent).collect();
        // A host that a listener names is the Gateway's to share.
        let is_own = |host: &&str| !parents.is_empty() && !parents.iter().any(|parent| parent.hosts.contains(*host));
        let hosts = route.items("spec.hostnames").iter().filter_map(Value::as_str).filter(is_own);
        claims.push((*record, Arc::new(Claim::of(&route, hosts))));
    }
    claims.extend(by_name.into_values());
    claims
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Holding {
    /// More than one if the host was shared before the rules applied.
    holders: BTreeSet<String>,
    /// One set for each of the holders' objects that shares the host.
    guests: Vec<Arc<BTreeSet<String>>>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Hosts {
    /// False until the existing holdings have been recorded.
    pub is_enforced: bool,
    holdings: BTreeMap<String, Holding>,
    /// The hosts that each object names and may not use.
    pub denied: BTreeMap<Key, Vec<String>>,
}

impl Hosts {
    pub(crate) fn among(objects: &dyn Objects, gateways: &[&Arc<Record>], routes: &[&Arc<Record>]) -> Hosts {
        let ingresses =
            objects.all(registry::INGRESS).map(|record| (record, record.derived(|| Claim::of_ingress(record))));
        let mut claims: Vec<_> =
            ingresses.filter(|(_, claim)| ingress_class::is_served(&claim.class, objects)).collect();
        claims.extend(gateway_claims(gateways, routes));
        claims.sort_by_key(|(record, _)| (record.header.created, &record.key));

        let is_enforced = objects.get(&Key::new(registry::CONFIG_MAP, RECORD_NAMESPACE, RECORD)).is_some();
        let mut hosts = Hosts { is_enforced, ..Hosts::default() };
        let mut recorded: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for (record, claim) in &claims {
            let namespace = record.key.namespace.as_str();
            let held = recorded.entry(namespace).or_insert_with(|| {
                let stored = objects.get(&record_key(namespace)).map(|stored| stored.value()).unwrap_or_default();
                stored.at("data").text(RECORD_KEY).lines().map(String::from).collect()
            });
            for host in claim.hosts.iter().filter(|host| !is_enforced || held.contains(*host)) {
                hosts.holdings.entry(host.clone()).or_default().holders.insert(namespace.into());
            }
        }
        for (record, claim) in &claims {
            let namespace = record.key.namespace.as_str();
            for host in &claim.hosts {
                let holding = hosts
                    .holdings
                    .entry(host.clone())
                    .or_insert_with(|| Holding { holders: [namespace.into()].into(), ..Holding::default() });
                if holding.holders.contains(namespace) && !claim.guests.is_empty() {
                    holding.guests.push(claim.guests.clone());
                }
            }
        }
        for (record, claim) in &claims {
            let denied: Vec<String> =
                claim.hosts.iter().filter(|host| !hosts.allows(&record.key.namespace, host)).cloned().collect();
            if !denied.is_empty() {
                hosts.denied.insert(record.key.clone(), denied);
            }
        }
        hosts
    }

    pub fn allows(&self, namespace: &str, host: &str) -> bool {
        let Some(Holding { holders, guests }) = self.holdings.get(host) else { return true };
        !self.is_enforced
            || holders.contains(namespace)
            || guests.iter().any(|guests| guests.contains(namespace) || guests.contains("*"))
    }

    /// The hosts that each namespace holds.
    pub fn by_namespace(&self) -> BTreeMap<&str, Vec<&str>> {
        let mut held: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (host, holding) in &self.holdings {
            holding.holders.iter().for_each(|holder| held.entry(holder).or_default().push(host));
        }
        held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use objects::KindId;

    #[derive(Default)]
    struct Stored(Vec<Arc<Record>>);

    impl Objects for Stored {
        fn get(&self, key: &Key) -> Option<&Arc<Record>> {
            self.0.iter().find(|record| record.key == *key)
        }

        fn all(&self, kind: KindId) -> Box<dyn Iterator<Item = &Arc<Record>> + '_> {
            Box::new(self.0.iter().filter(move |record| record.key.kind == kind))
        }
    }

    impl Stored {
        fn add(&mut self, key: Key, object: &Value) {
            self.0.push(Arc::new(Record::restore(key, objects::Revision(1), object.to_string().into()).unwrap()));
        }

        fn claim(&mut self, namespace: &str, year: u16, guests: &str) {
            let metadata = json!({"creationTimestamp": format!("{year}-01-01T00:00:00Z"), "annotations": {SHARE_ANNOTATION: guests}});
            let ingress = json!({"metadata": metadata, "spec": {"rules": [{"host": "h.test"}]}});
            self.add(Key::new(registry::INGRESS, namespace, "i"), &ingress);
        }

        fn enforce(&mut self, holders: &[&str]) {
            self.add(Key::new(registry::CONFIG_MAP, RECORD_NAMESPACE, RECORD), &json!({"metadata": {}}));
            for holder in holders {
                self.add(record_key(holder), &json!({"metadata": {}, "data": {RECORD_KEY: "h.test\n"}}));
            }
        }

        fn allowed(&self) -> Vec<&'static str> {
            let hosts = Hosts::among(self, &[], &[]);
            ["a", "b", "c"].into_iter().filter(|namespace| hosts.allows(namespace, "h.test")).collect()
        }
    }

    #[test]
    fn a_host_that_was_shared_before_the_upgrade_stays_shared() {
        let mut stored = Stored::default();
        stored.claim("a", 2021, "");
        stored.claim("b", 2022, "");
        assert_eq!(Vec::from_iter(Hosts::among(&stored, &[], &[]).by_namespace().into_keys()), ["a", "b"]);
        stored.enforce(&["a", "b"]);
        stored.claim("c", 2020, "");
        assert_eq!(stored.allowed(), ["a", "b"]);
    }

    #[test]
    fn the_oldest_claim_wins_and_only_the_holder_can_share() {
        for (of_holder, of_rival, allowed) in
            [("", "*", &["b"][..]), ("c, x", "", &["b", "c"]), ("*", "", &["a", "b", "c"])]
        {
            let mut stored = Stored::default();
            stored.enforce(&[]);
            stored.claim("a", 2022, of_rival);
            stored.claim("b", 2021, of_holder);
            assert_eq!(stored.allowed(), allowed);
        }
    }
}
