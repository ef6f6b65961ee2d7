//! Finds the names and addresses that mean something only in the source cluster. Pure.

use base64::prelude::{BASE64_STANDARD, Engine};
use inventory::Inventory;
use ipnet::IpNet;
use objects::Value;
use objects::kinds::net::texts;
use objects::views::{ConfigMap, Node, Object, Pod, Secret, Service};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// What each address of the source belongs to.
#[derive(Debug, Default)]
pub(crate) struct Addresses(BTreeMap<IpAddr, String>);

impl Addresses {
    pub(crate) fn of(source: &Inventory) -> Addresses {
        let mut all = BTreeMap::new();
        for object in source.of_kinds(&["Pod", "Service"]).chain(source.all("Node", "")) {
            let mut own = texts(object, "spec.clusterIPs");
            own.extend([Service::of(object).spec().cluster_ip(), Pod::of(object).status().pod_ip()]);
            own.extend(Node::of(object).status().addresses().iter().map(|one| one.address()));
            own.extend(Service::of(object).status().load_balancer().ingress().iter().map(|one| one.ip()));
            let holder = format!("{} {}", Object::of(object).kind(), Object::of(object).name());
            // A manifest's own choice of a cluster IP is imported.
            if !Object::of(object).uid().is_empty() {
                all.extend(own.into_iter().filter_map(|text| Some((text.parse().ok()?, holder.clone()))));
            }
        }
        all.retain(|address: &IpAddr, _| !address.is_loopback());
        Addresses(all)
    }

    /// The holder of an address, or of one in a range.
    pub(crate) fn holder(&self, word: &str) -> Option<&str> {
        let range = word.parse::<IpNet>().or_else(|_| word.parse::<IpAddr>().map(IpNet::from)).ok()?;
        if range.prefix_len() == 0 {
            return None;
        }
        self.0.range(range.network()..=range.broadcast()).next().map(|(_, holder)| holder.as_str())
    }
}

fn add_words(text: &str, words: &mut BTreeSet<String>) {
    for part in text.split(|letter: char| !letter.is_ascii_alphanumeric() && !".-:/".contains(letter)) {
        if part.parse::<IpNet>().is_ok() || part.parse::<IpAddr>().is_ok() {
            words.insert(part.into());
        } else {
            words.extend(part.split([':', '/']).filter(|word| word.contains('.')).map(String::from));
        }
    }
}

/// The texts of an object that can be host names, addresses or ranges.
pub(super) fn words(object: &Value) -> BTreeSet<String> {
    let (mut words, mut pending) = (BTreeSet::new(), vec![object]);
    while let Some(value) = pending.pop() {
        let is_read = |key: &str| {
            !["status", "managedFields", "schema"].contains(&key) && !key.ends_with("last-applied-configuration")
        };
        match value {
            Value::String(text) => add_words(text, &mut words),
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => {
                pending.extend(fields.iter().filter(|(key, _)| is_read(key)).map(|(_, inner)| inner))
            }
            _ => {}
        }
    }
    if ConfigMap::of(object).kind() == "Secret" {
        let values = Secret::of(object).data().iter();
        for bytes in values.filter_map(|(_, text)| BASE64_STANDARD.decode(text).ok()) {
            add_words(&String::from_utf8_lossy(&bytes), &mut words);
        }
    }
    words
}

/// (namespace, name) in `[POD.]NAME.NAMESPACE.svc[.DOMAIN]`.
pub(crate) fn service_of(host: &str) -> Option<(&str, &str)> {
    let labels: Vec<&str> = host.split('.').collect();
    labels.windows(3).find_map(|three| match three {
        [name, namespace, "svc"] if !name.is_empty() && !namespace.is_empty() => Some((*namespace, *name)),
        _ => None,
    })
}
