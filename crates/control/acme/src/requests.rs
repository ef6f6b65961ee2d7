//! Finds the certificates that Ingresses and Gateways ask for.

use edge_config::acme::{self, ANNOTATION, ISSUER_ANNOTATION};
use gateway::hosts::Hosts;
use objects::kinds::ingress_class;
use objects::strategy::Objects;
use objects::views::{Gateway, Ingress, Secret};
use objects::{Key, Record, Value, ValueExt, registry};
use std::collections::{BTreeMap, BTreeSet};

/// The limit of Let's Encrypt.
const HOSTS_MAX: usize = 100;
/// As many as a Gateway can have listeners. Further Secrets are renewed if they exist.
const SECRETS_PER_OBJECT_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Request {
    pub(crate) secret: Key,
    /// The object that receives the events.
    pub(crate) owner: Key,
    /// Each with the port on which the proxy responds to its challenge.
    pub(crate) hosts: BTreeMap<String, u16>,
}

#[derive(Debug, Default)]
pub(crate) struct Requests {
    pub(crate) requests: Vec<Request>,
    pub(crate) problems: BTreeSet<(Key, String)>,
}

/// The name of a Secret in the owner's namespace, and one host for it.
type Name = (String, String);

fn is_annotated(record: &Record) -> bool {
    record.header.deletion.is_none() && record.annotation(ANNOTATION).is_some()
}

fn of_ingress(ingress: Ingress) -> Vec<Name> {
    let mut names = Vec::new();
    for tls in ingress.spec().tls() {
        let mut hosts: Vec<&str> = tls.hosts().iter().collect();
        if hosts.is_empty() {
            hosts.push("");
        }
        names.extend(hosts.into_iter().map(|host| (tls.secret_name().to_string(), host.to_string())));
    }
    names
}

fn of_gateway(gateway: Gateway) -> Vec<Name> {
    let mut names = Vec::new();
    for listener in gateway.spec().listeners() {
        let Some(reference) = listener.tls().certificate_refs().first() else { continue };
        let is_local = ["", gateway.namespace()].contains(&reference.namespace().unwrap_or_default());
        let is_secret = ["", "Secret"].contains(&reference.kind().unwrap_or_default());
        let secret = if is_local && is_secret { reference.name() } else { "" };
        names.push((secret.to_string(), listener.hostname().to_string()));
    }
    names
}

/// Whether Balsa may replace what a Secret holds.
pub(crate) fn check_secret(secret: Secret) -> Result<(), String> {
    let name = secret.name();
    if secret.annotation("cert-manager.io/certificate-name").is_some() {
        return Err(format!("Secret {name:?} belongs to cert-manager; name another Secret"));
    }
    if secret.annotation(ISSUER_ANNOTATION).is_none() {
        return Err(format!(
            "Secret {name:?} was not issued by Balsa; delete it, or annotate it with {ISSUER_ANNOTATION}=replace"
        ));
    }
    if secret.immutable() == Some(true) {
        return Err(format!("Secret {name:?} is immutable; delete it"));
    }
    Ok(())
}

struct Collector<'a> {
    objects: &'a dyn Objects,
    hosts: Hosts,
    by_secret: BTreeMap<Key, Request>,
    problems: BTreeSet<(Key, String)>,
}

impl Collector<'_> {
    fn is_requested(&mut self, owner: &Record, object: &Value) -> bool {
        let problem = match acme::is_requested(object, self.objects) {
            Ok(is_requested) => return is_requested,
            Err(problem) => problem,
        };
        self.problems.insert((owner.key.clone(), problem));
        false
    }

    fn add_name(&mut self, owner: &Key, (secret, host): Name, port: u16) -> Result<(), String> {
        if secret.is_empty() {
            return Err(format!("the host {host:?} needs the name of a Secret in this namespace"));
        }
        if host.is_empty() || host.starts_with('*') {
            return Err(format!("Secret {secret:?} needs exact host names; HTTP-01 cannot validate {host:?}"));
        }
        // A Gateway's own address is not shared, so its hosts have no holder.
        if port == 80 && !self.hosts.allows(&owner.namespace, &host) {
            return Err(gateway::hosts::conflict(&host));
        }
        let key = Key::new(registry::SECRET, &owner.namespace, &secret);
        if let Some(stored) = self.objects.get(&key) {
            check_secret(stored.view())?;
        }
        let first = || Request { secret: key.clone(), owner: owner.clone(), hosts: BTreeMap::new() };
        let request = self.by_secret.entry(key.clone()).or_insert_with(first);
        if request.hosts.len() >= HOSTS_MAX && !request.hosts.contains_key(&host) {
            return Err(format!("Secret {secret:?} can hold at most {HOSTS_MAX} hosts; use several Secrets"));
        }
        request.hosts.entry(host).or_insert(port);
        Ok(())
    }

    fn add(&mut self, owner: &Key, names: Vec<Name>, port: u16) {
        let mut problem = None;
        if names.is_empty() {
            problem = Some(format!("{ANNOTATION} needs TLS settings that name a host and a Secret"));
        }
        let mut secrets = BTreeSet::new();
        for name in names {
            if secrets.len() < SECRETS_PER_OBJECT_MAX {
                secrets.insert(name.0.clone());
            }
            if !secrets.contains(&name.0)
                && self.objects.get(&Key::new(registry::SECRET, &owner.namespace, &name.0)).is_none()
            {
                problem.get_or_insert_with(|| format!("an object can order at most {SECRETS_PER_OBJECT_MAX} certificates; put several hosts in one Secret"));
                continue;
            }
            if let Err(why) = self.add_name(owner, name, port) {
                problem.get_or_insert(why);
            }
        }
        self.problems.extend(problem.map(|problem| (owner.clone(), problem)));
    }

    fn add_gateways(&mut self) {
        let objects = self.objects;
        let mut gateways = gateway::own_gateways(objects);
        gateways.retain(|record| is_annotated(record) && self.is_requested(record, &record.value()));
        if gateways.is_empty() {
            return;
        }
        let resolution = gateway::resolve(objects);
        for record in gateways {
            let served = resolution.gateways.get(&(record.key.namespace.clone(), record.key.name.clone()));
            let mut listeners = served.into_iter().flat_map(|one| &one.listeners);
            let port = if resolution.own_addresses.contains_key(&record.key) {
                let is_http = |one: &&netplan::gateway::Listener| {
                    one.port == 80 && one.protocol == netplan::gateway::Protocol::Http && one.certificate.is_none()
                };
                listeners.find(is_http).and_then(|listener| listener.own_port)
            } else {
                Some(80)
            };
            match port {
                Some(port) => self.add(&record.key, of_gateway(record.view()), port),
                None => {
                    let problem = "waiting for an HTTP listener on port 80, which the CA connects to";
                    self.problems.insert((record.key.clone(), problem.into()));
                }
            }
        }
    }
}

impl Requests {
    pub(crate) fn of(objects: &dyn Objects) -> Requests {
        let annotated = |kind| objects.all(kind).filter(|record| is_annotated(record));
        let custom = |plural| gateway::definition(objects, plural).into_iter().flat_map(|one| annotated(one.id));
        let mut problems = BTreeSet::new();
        for set in custom("listenersets").filter(|set| set.value().annotation(ANNOTATION).is_some()) {
            problems.insert((set.key.clone(), format!("{ANNOTATION} is supported only on Ingresses and Gateways")));
        }
        if annotated(registry::INGRESS).chain(custom("gateways")).next().is_none() {
            return Requests { requests: Vec::new(), problems };
        }
        let hosts = gateway::hosts(objects);
        let mut collector = Collector { objects, hosts, by_secret: BTreeMap::new(), problems };
        for record in annotated(registry::INGRESS) {
            let ingress = record.value();
            if ingress_class::is_served(&ingress, objects) && collector.is_requested(record, &ingress) {
                collector.add(&record.key, of_ingress(Ingress::of(&ingress)), 80);
            }
        }
        collector.add_gateways();
        Requests { requests: collector.by_secret.into_values().collect(), problems: collector.problems }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::{KindId, Revision, json};
    use std::sync::Arc;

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
        fn new() -> Stored {
            let settings = json!({"data": {"acmeDirectory": "https://ca.test/dir"}});
            let hosts = Key::new(registry::CONFIG_MAP, "kube-system", gateway::hosts::RECORD);
            Stored(Vec::new()).with(objects::edge::key(), settings).with(hosts, json!({}))
        }

        fn with(mut self, key: Key, mut object: Value) -> Stored {
            object.set("metadata.name", key.name.as_str());
            self.0.push(Arc::new(Record::restore(key, Revision(1), object.to_string().into()).unwrap()));
            self
        }

        fn ingress(self, namespace: &str, name: &str, hosts: &[&str]) -> Stored {
            let spec = json!({"tls": [{"hosts": hosts, "secretName": "tls"}]});
            let ingress = json!({"metadata": {"annotations": {ANNOTATION: "true"}}, "spec": spec});
            self.with(Key::new(registry::INGRESS, namespace, name), ingress)
        }

        fn found(&self) -> (Vec<String>, String) {
            let Requests { requests, problems } = Requests::of(self);
            let describe = |one: &Request| format!("{} {:?}", one.secret.namespace, Vec::from_iter(one.hosts.keys()));
            (requests.iter().map(describe).collect(), problems.into_iter().map(|(_, problem)| problem).collect())
        }
    }

    #[test]
    fn ingresses_that_share_a_secret_share_a_certificate() {
        let stored = Stored::new().ingress("a", "one", &["x.test"]).ingress("a", "two", &["y.test", "x.test"]);
        assert_eq!(stored.found(), (vec![r#"a ["x.test", "y.test"]"#.into()], String::new()));
    }

    #[test]
    fn a_namespace_gets_no_certificate_for_the_host_of_another() {
        let (requests, problems) = Stored::new().ingress("a", "i", &["x.test"]).ingress("b", "i", &["x.test"]).found();
        assert_eq!(requests, [r#"a ["x.test"]"#]);
        assert!(problems.contains("belongs to another namespace"), "{problems}");
    }

    #[test]
    fn a_wildcard_is_reported_and_the_other_hosts_are_ordered() {
        let (requests, problems) = Stored::new().ingress("a", "i", &["*.test", "x.test"]).found();
        assert_eq!(requests, [r#"a ["x.test"]"#]);
        assert!(problems.contains("HTTP-01 cannot validate"), "{problems}");
    }

    #[test]
    fn only_a_secret_that_was_issued_or_handed_over_is_replaced() {
        for (annotations, problem) in [
            (json!({}), "was not issued by Balsa"),
            (json!({"cert-manager.io/certificate-name": "c", ISSUER_ANNOTATION: "x"}), "belongs to cert-manager"),
            (json!({ISSUER_ANNOTATION: "replace"}), ""),
        ] {
            let secret = json!({"metadata": {"annotations": annotations}});
            let stored =
                Stored::new().ingress("a", "i", &["x.test"]).with(Key::new(registry::SECRET, "a", "tls"), secret);
            let (requests, problems) = stored.found();
            assert!(problems.contains(problem) && requests.len() == usize::from(problem.is_empty()), "{problems}");
        }
    }

    #[test]
    fn one_object_orders_only_so_many_certificates() {
        let tls = Vec::from_iter(
            (0..500).map(|number| json!({"hosts": [format!("h{number}.test")], "secretName": format!("s{number}")})),
        );
        let ingress = json!({"metadata": {"annotations": {ANNOTATION: "true"}}, "spec": {"tls": tls}});
        let (requests, problems) = Stored::new().with(Key::new(registry::INGRESS, "a", "i"), ingress).found();
        assert!(requests.len() == SECRETS_PER_OBJECT_MAX && problems.contains("at most 64"), "{problems}");
    }
}
