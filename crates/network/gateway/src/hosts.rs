//! Decides which namespaces may serve a host name.
//!
//! A host belongs to the first namespace that names it in an Ingress, a Gateway or an HTTPRoute. Holdings are recorded in
//! ConfigMaps, because the age of objects is not enough: an old object can be edited to name a new host.

use crate::GROUP;
use crate::listeners::admits_namespace;
use objects::kinds::ingress_class::{self, CLASS_ANNOTATION};
use objects::strategy::Objects;
use objects::views::{ConfigMap, Gateway, Ingress, Route};
use objects::{Key, Record, Value, json, registry};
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
    is_record
        || [registry::INGRESS, registry::INGRESS_CLASS, registry::DEFINITION, registry::NAMESPACE].contains(&key.kind)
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
    /// A Gateway's wildcard covers any number of labels, and an Ingress's covers one.
    is_deep: bool,
    /// For a route: the wildcards of the listeners that admit it.
    admitted_under: BTreeSet<String>,
}

impl Claim {
    fn of<'a>(object: Ingress, hosts: impl Iterator<Item = &'a str>) -> Claim {
        let guests = object.annotation(SHARE_ANNOTATION).unwrap_or("").split(',');
        let class = json!({
            "metadata": {"annotations": {CLASS_ANNOTATION: object.annotation(CLASS_ANNOTATION)}},
            "spec": {"ingressClassName": object.spec().ingress_class_name()},
        });
        Claim {
            hosts: hosts.filter(|host| !host.is_empty()).map(String::from).collect(),
            guests: Arc::new(guests.map(str::trim).filter(|name| !name.is_empty()).map(String::from).collect()),
            class,
            is_deep: false,
            admitted_under: BTreeSet::new(),
        }
    }

    fn of_ingress(record: &Record) -> Claim {
        let ingress = record.value();
        let routed = Ingress::of(&ingress).spec().rules().iter().map(|rule| rule.host());
        let secured = Ingress::of(&ingress).spec().tls().iter().flat_map(|tls| tls.hosts());
        Claim::of(Ingress::of(&ingress), routed.chain(secured))
    }
}

/// The wildcards that can cover a host, the most specific first.
fn wildcards(host: &str) -> impl Iterator<Item = String> {
    let named = host.strip_prefix("*.").unwrap_or(host);
    named.match_indices('.').map(move |(at, _)| format!("*{}", &named[at..]))
}

/// The host names of the listeners that admit a route. An empty name stands for all hosts.
fn admitting_names(
    route: &Record,
    parents: &BTreeMap<(bool, &str, &str), &Record>,
    objects: &dyn Objects,
) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for reference in Route::of(&route.parsed()).spec().parent_refs() {
        let field = |name: &str| reference.member(name).as_str();
        let kind = field("kind").unwrap_or("Gateway");
        if field("group").unwrap_or(GROUP) != GROUP || !["Gateway", "ListenerSet"].contains(&kind) {
            continue;
        }
        let name = (kind == "ListenerSet", field("namespace").unwrap_or(&route.key.namespace), reference.name());
        let Some(gateway) = parents.get(&name) else { continue };
        for listener in Gateway::of(&gateway.parsed()).spec().listeners() {
            if admits_namespace(listener, gateway, &route.key.namespace, objects) {
                names.insert(listener.hostname().to_string());
            }
        }
    }
    names
}

/// The claims of the Gateways and ListenerSets that are ours, and of the routes that they admit.
fn gateway_claims<'a>(
    objects: &dyn Objects,
    gateways: &[&'a Arc<Record>],
    routes: &[&'a Arc<Record>],
) -> Vec<(&'a Arc<Record>, Arc<Claim>)> {
    let (mut claims, mut by_name) = (Vec::new(), BTreeMap::new());
    for record in gateways {
        let gateway = record.parsed();
        let claim = Claim::of(
            Ingress::of(&gateway),
            Gateway::of(&gateway).spec().listeners().iter().map(|listener| listener.hostname()),
        );
        claims.push((*record, Arc::new(Claim { is_deep: true, ..claim })));
        let is_listener_set = Gateway::of(&gateway).spec().parent_ref().is_object();
        by_name.insert((is_listener_set, record.key.namespace.as_str(), record.key.name.as_str()), record.as_ref());
    }
    for record in routes {
        let (route, admitted_under) = (record.parsed(), admitting_names(record, &by_name, objects));
        // A host that a listener names is the Gateway's to share.
        let is_own = |host: &&str| {
            !admitted_under.contains(*host)
                && (admitted_under.contains("") || wildcards(host).any(|wildcard| admitted_under.contains(&wildcard)))
        };
        let claim = Claim::of(Ingress::of(&route), Route::of(&route).spec().hostnames().iter().filter(is_own));
        claims.push((*record, Arc::new(Claim { admitted_under, ..claim })));
    }
    claims
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Holding {
    /// More than one if the host was shared before the rules applied.
    holders: BTreeSet<String>,
    /// One set for each of the holders' objects that shares the host.
    guests: Vec<Arc<BTreeSet<String>>>,
    is_deep: bool,
}

impl Holding {
    fn allows(&self, namespace: &str) -> bool {
        self.holders.contains(namespace)
            || self.guests.iter().any(|guests| guests.contains(namespace) || guests.contains("*"))
    }

    /// Adds what an object of a holder says about the host.
    fn note(&mut self, claim: &Claim) {
        self.is_deep |= claim.is_deep;
        if !claim.guests.is_empty() {
            self.guests.push(claim.guests.clone());
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Hosts {
    /// False until the existing holdings have been recorded.
    pub is_enforced: bool,
    holdings: BTreeMap<String, Holding>,
    /// The hosts that each object names and may not use.
    pub denied: BTreeMap<Key, Vec<String>>,
    /// The namespaces that name each host. `absorb` only adds to it.
    claimants: BTreeMap<String, BTreeSet<String>>,
    /// The objects with a wildcard, or with a host that another namespace may want.
    contested: BTreeSet<Key>,
    n_absorbed: usize,
}

/// After this many changes, the hosts are computed again, which forgets old claims.
const ABSORBED_MAX: usize = 10_000;

impl Hosts {
    pub(crate) fn among(objects: &dyn Objects, gateways: &[&Arc<Record>], routes: &[&Arc<Record>]) -> Hosts {
        let ingresses =
            objects.all(registry::INGRESS).map(|record| (record, record.derived(|| Claim::of_ingress(record))));
        let mut claims: Vec<_> =
            ingresses.filter(|(_, claim)| ingress_class::is_served(&claim.class, objects)).collect();
        claims.extend(gateway_claims(objects, gateways, routes));
        claims.sort_by_key(|(record, _)| (record.header.created, &record.key));

        let is_enforced = objects.get(&Key::new(registry::CONFIG_MAP, RECORD_NAMESPACE, RECORD)).is_some();
        let mut hosts = Hosts { is_enforced, ..Hosts::default() };
        let mut recorded: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for (record, claim) in &claims {
            let namespace = record.key.namespace.as_str();
            let held = recorded.entry(namespace).or_insert_with(|| {
                let stored: ConfigMap =
                    objects.get(&record_key(namespace)).map(|stored| stored.view()).unwrap_or_default();
                stored.data().get(RECORD_KEY).unwrap_or_default().lines().map(String::from).collect()
            });
            for host in claim.hosts.iter().filter(|host| !is_enforced || held.contains(*host)) {
                let holding = hosts.holdings.entry(host.clone()).or_default();
                holding.holders.insert(namespace.into());
                holding.note(claim);
            }
        }
        for (record, claim) in &claims {
            let namespace = record.key.namespace.as_str();
            let held = &recorded[namespace];
            for host in claim.hosts.iter().filter(|host| is_enforced && !held.contains(*host)) {
                let is_covered = hosts.covering(host).is_some_and(|(wildcard, holding)| {
                    !holding.allows(namespace) && !claim.admitted_under.contains(&wildcard)
                });
                if is_covered && !hosts.holdings.contains_key(host) {
                    continue;
                }
                let first = || Holding { holders: [namespace.into()].into(), ..Holding::default() };
                let holding = hosts.holdings.entry(host.clone()).or_insert_with(first);
                if holding.holders.contains(namespace) {
                    holding.note(claim);
                }
            }
        }
        for (record, claim) in &claims {
            hosts.add_claimant(&record.key.namespace, claim);
        }
        for (record, claim) in &claims {
            if hosts.is_contested(&record.key.namespace, claim) {
                hosts.contested.insert(record.key.clone());
            }
            let denied: Vec<String> =
                claim.hosts.iter().filter(|host| !hosts.allows(&record.key.namespace, host)).cloned().collect();
            if !denied.is_empty() {
                hosts.denied.insert(record.key.clone(), denied);
            }
        }
        hosts
    }

    fn add_claimant(&mut self, namespace: &str, claim: &Claim) {
        for host in &claim.hosts {
            self.claimants.entry(host.clone()).or_default().insert(namespace.into());
        }
    }

    fn is_contested(&self, namespace: &str, claim: &Claim) -> bool {
        let has_rival =
            |name: &String| self.claimants.get(name).is_some_and(|all| all.iter().any(|one| one != namespace));
        claim
            .hosts
            .iter()
            .any(|host| host.starts_with('*') || has_rival(host) || wildcards(host).any(|one| has_rival(&one)))
    }

    /// Takes a changed object into account, if it cannot change `denied`, and returns whether it did. Afterwards, only
    /// `denied` is current.
    pub fn absorb(&mut self, key: &Key, objects: &dyn Objects) -> bool {
        self.n_absorbed += 1;
        if key.kind == registry::CONFIG_MAP {
            let namespace = key.name.strip_prefix(RECORD).and_then(|rest| rest.strip_prefix('.'));
            return namespace.is_some_and(|namespace| !self.contested.iter().any(|one| one.namespace == namespace));
        }
        if key.kind != registry::INGRESS || self.contested.contains(key) || self.n_absorbed > ABSORBED_MAX {
            return false;
        }
        let Some(claim) = objects.get(key).map(|record| record.derived(|| Claim::of_ingress(record))) else {
            return true;
        };
        self.add_claimant(&key.namespace, &claim);
        !self.is_contested(&key.namespace, &claim)
    }

    /// The most specific wildcard that is held and covers a host.
    fn covering(&self, host: &str) -> Option<(String, &Holding)> {
        let is_one_label = |depth: usize| depth == 0 && !host.starts_with('*');
        wildcards(host).enumerate().find_map(|(depth, wildcard)| {
            let holding = self.holdings.get(&wildcard).filter(|holding| holding.is_deep || is_one_label(depth))?;
            Some((wildcard, holding))
        })
    }

    pub fn allows(&self, namespace: &str, host: &str) -> bool {
        let holding = self.holdings.get(host).or_else(|| Some(self.covering(host)?.1));
        !self.is_enforced || holding.is_none_or(|holding| holding.allows(namespace))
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
    fn a_wildcard_holds_its_hosts_unless_they_were_held_before() {
        for (guests, holders, allowed) in [("", &[][..], &["a"][..]), ("b", &[], &["b"]), ("", &["b"], &["b"])] {
            let mut stored = Stored::default();
            stored.enforce(holders);
            let metadata =
                json!({"creationTimestamp": "2021-01-01T00:00:00Z", "annotations": {SHARE_ANNOTATION: guests}});
            let wildcard = json!({"metadata": metadata, "spec": {"rules": [{"host": "*.test"}]}});
            stored.add(Key::new(registry::INGRESS, "a", "wildcard"), &wildcard);
            stored.claim("b", 2022, "");
            assert_eq!(stored.allowed(), allowed);
        }
    }

    #[test]
    fn a_route_holds_a_host_only_if_a_listener_admits_it() {
        for (from, holders) in [("All", &["a", "b"][..]), ("Same", &["a"])] {
            let (mut stored, kind) = (Stored::default(), KindId(KindId::CUSTOM.start));
            let listener = json!({"hostname": "*.test", "allowedRoutes": {"namespaces": {"from": from}}});
            stored.add(Key::new(kind, "a", "g"), &json!({"metadata": {}, "spec": {"listeners": [listener]}}));
            let spec = json!({"parentRefs": [{"name": "g", "namespace": "a"}], "hostnames": ["x.y.test"]});
            stored.add(Key::new(kind, "b", "r"), &json!({"metadata": {}, "spec": spec}));
            stored.enforce(&[]);
            let hosts = Hosts::among(&stored, &[&stored.0[0]], &[&stored.0[1]]);
            assert_eq!(Vec::from_iter(hosts.by_namespace().into_keys()), holders);
            assert_eq!(hosts.allows("b", "x.y.test"), from == "All");
        }
    }

    #[test]
    fn only_a_change_without_a_rival_is_absorbed() {
        let mut stored = Stored::default();
        stored.enforce(&[]);
        let (mut hosts, key) =
            (Hosts::among(&stored, &[], &[]), |namespace| Key::new(registry::INGRESS, namespace, "i"));
        stored.claim("a", 2021, "");
        assert!(hosts.absorb(&key("a"), &stored) && hosts.absorb(&record_key("a"), &stored));
        stored.claim("b", 2022, "");
        assert!(!hosts.absorb(&key("b"), &stored));
        let mut hosts = Hosts::among(&stored, &[], &[]);
        assert!(!hosts.absorb(&key("a"), &stored) && !hosts.absorb(&record_key("a"), &stored));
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
