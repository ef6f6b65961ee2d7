//! The listeners of a Gateway: whether each is valid, and which routes it admits.

use crate::{GROUP, Problem, World, condition};
use base64::Engine;
use netplan::gateway::{Gateway, Listener};
use netplan::model::Certificate;
use objects::selector::Selector;
use objects::strategy::Objects;
use objects::{Key, Record, Value, ValueExt, json, registry};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) struct Slot {
    pub(crate) spec: Value,
    pub(crate) served: Listener,
    pub(crate) n_routes: usize,
    unaccepted: Option<Problem>,
    unresolved: Option<Problem>,
    /// The certificate is unusable. Workers still receive the listener, and keep its previous certificate.
    is_malformed: bool,
}

pub(crate) struct Parent<'a> {
    pub(crate) record: &'a Arc<Record>,
    pub(crate) slots: Vec<Slot>,
    unaccepted: Option<Problem>,
}

fn is_http_route(kind: &Value) -> bool {
    kind.text("kind") == "HTTPRoute" && kind.at("group").as_str().is_none_or(|group| group == GROUP)
}

/// Only a worker finds out whether the key belongs to the certificate.
fn is_pem(certificate: &Certificate) -> bool {
    let decode = |text: &str| base64::engine::general_purpose::STANDARD.decode(text).unwrap_or_default();
    CertificateDer::from_pem_slice(&decode(&certificate.chain)).is_ok()
        && PrivateKeyDer::from_pem_slice(&decode(&certificate.key)).is_ok()
}

impl Slot {
    /// `is_tls` has the protocol of each port that is in use. All Gateways share the addresses of the workers.
    fn of(
        gateway: &Record,
        spec: &Value,
        world: &World,
        is_tls: &mut BTreeMap<u16, bool>,
        secrets: &mut BTreeSet<Key>,
    ) -> Slot {
        let (port, protocol): (u16, &str) =
            (spec.at("port").as_u64().and_then(|port| port.try_into().ok()).unwrap_or(0), spec.text("protocol"));
        let unaccepted = match protocol {
            "HTTPS" if spec.text("tls.mode") == "Passthrough" => {
                Some(("UnsupportedProtocol", "TLS passthrough is not supported".into()))
            }
            _ if objects::network::RESERVED_PORTS.contains(&i64::from(port)) => {
                Some(("PortUnavailable", format!("port {port} is reserved for SSH or the masters")))
            }
            _ if !world.hosts.allows(&gateway.key.namespace, spec.text("hostname")) => {
                Some(("HostnameConflict", crate::hosts::conflict(spec.text("hostname"))))
            }
            "HTTP" | "HTTPS" if *is_tls.entry(port).or_insert(protocol == "HTTPS") == (protocol == "HTTPS") => None,
            "HTTP" | "HTTPS" => Some(("PortUnavailable", format!("port {port} is used with another protocol"))),
            _ => Some(("UnsupportedProtocol", "only HTTP and HTTPS are supported".into())),
        };
        let mut certificate = || {
            let key = world.referent((gateway, "Gateway"), &spec.at("tls.certificateRefs")[0], registry::SECRET);
            let key = key.map_err(|(reason, why)| {
                (if reason == "InvalidKind" { "InvalidCertificateRef" } else { reason }, why)
            })?;
            secrets.insert(key.clone());
            let found = world.objects.get(&key).and_then(|secret| netplan::project::certificate(&secret.value()));
            found.ok_or((
                "InvalidCertificateRef",
                format!("Secret {:?} does not exist, or lacks tls.crt or tls.key", key.name),
            ))
        };
        let certificate = (protocol == "HTTPS").then(&mut certificate).transpose();
        let other_kind = (!spec.items("allowedRoutes.kinds").iter().all(is_http_route))
            .then(|| ("InvalidRouteKinds", "only HTTPRoute is supported".into()));
        let is_malformed = matches!(&certificate, Ok(Some(found)) if !is_pem(found));
        let malformed =
            is_malformed.then(|| ("InvalidCertificateRef", "tls.crt or tls.key is not in PEM format".into()));
        let unresolved = certificate.as_ref().err().cloned().or(malformed).or(other_kind);
        let served = Listener {
            port,
            hostname: spec.text("hostname").into(),
            certificate: certificate.unwrap_or(None),
            rules: Vec::new(),
        };
        Slot { spec: spec.clone(), served, n_routes: 0, unaccepted, unresolved, is_malformed }
    }

    fn takes_http_routes(&self) -> bool {
        let kinds = self.spec.items("allowedRoutes.kinds");
        self.spec.text("protocol").starts_with("HTTP") && (kinds.is_empty() || kinds.iter().any(is_http_route))
    }

    pub(crate) fn admits(&self, gateway: &Record, namespace: &str, world: &World) -> bool {
        self.takes_http_routes() && admits_namespace(&self.spec, gateway, namespace, world.objects)
    }

    fn problem(&self) -> Option<Problem> {
        let lacks_certificate =
            self.is_malformed || (self.spec.text("protocol") == "HTTPS" && self.served.certificate.is_none());
        let cause = self.unaccepted.as_ref().or(self.unresolved.as_ref().filter(|_| lacks_certificate));
        cause.map(|(_, why)| ("Invalid", why.clone()))
    }
}

/// Whether the `allowedRoutes` of a listener include a namespace.
pub(crate) fn admits_namespace(listener: &Value, gateway: &Record, namespace: &str, objects: &dyn Objects) -> bool {
    let rule = listener.at("allowedRoutes.namespaces");
    let is_selected = |(selector, namespace): (Selector, &Arc<Record>)| selector.matches(&namespace.header.labels);
    match rule.text("from") {
        "All" => true,
        "Selector" => Selector::from_object(rule.at("selector"))
            .zip(objects.get(&Key::new(registry::NAMESPACE, "", namespace)))
            .is_some_and(is_selected),
        "" | "Same" => namespace == gateway.key.namespace,
        _ => false,
    }
}

/// A host name on a port belongs to the namespace of the oldest Gateway that names it. `parents` are ordered by age.
pub(crate) fn reject_taken_hosts(parents: &mut [Parent]) {
    let mut owners = BTreeMap::new();
    for parent in parents.iter_mut().filter(|parent| parent.unaccepted.is_none()) {
        let namespace = &parent.record.key.namespace;
        for slot in parent.slots.iter_mut().filter(|slot| slot.unaccepted.is_none() && !slot.served.hostname.is_empty())
        {
            if *owners.entry((slot.served.port, slot.served.hostname.clone())).or_insert(namespace) != namespace {
                let why = format!("an older Gateway in another namespace has the host name {}", slot.served.hostname);
                slot.unaccepted = Some(("HostnameConflict", why));
            }
        }
    }
}

impl<'a> Parent<'a> {
    pub(crate) fn of(
        record: &'a Arc<Record>,
        world: &World,
        is_tls: &mut BTreeMap<u16, bool>,
        secrets: &mut BTreeSet<Key>,
    ) -> Parent<'a> {
        let gateway = record.parsed();
        let slots: Vec<Slot> =
            gateway.items("spec.listeners").iter().map(|spec| Slot::of(record, spec, world, is_tls, secrets)).collect();
        let problems = [
            (
                !gateway.items("spec.addresses").is_empty(),
                "UnsupportedAddress",
                "a Gateway has the addresses of the workers; remove spec.addresses",
            ),
            (gateway.at("spec.tls").is_object(), "Invalid", "client certificates (spec.tls) are not supported"),
            (
                gateway.at("spec.infrastructure.parametersRef").is_object(),
                "InvalidParameters",
                "this controller has no parameters",
            ),
            (slots.iter().all(|slot| slot.unaccepted.is_some()), "ListenersNotValid", "no listener is valid"),
        ];
        Parent {
            record,
            slots,
            unaccepted: problems
                .into_iter()
                .find(|(applies, ..)| *applies)
                .map(|(_, reason, why)| (reason, why.into())),
        }
    }

    /// Whether a route of this namespace may serve a host. A listener that names the host shares it with its routes.
    pub(crate) fn permits(&self, namespace: &str, host: &str, world: &World) -> bool {
        let shares = |slot: &Slot| slot.served.hostname == host && slot.admits(self.record, namespace, world);
        world.hosts.allows(namespace, host)
            || (world.hosts.allows(&self.record.key.namespace, host) && self.slots.iter().any(shares))
    }

    pub(crate) fn status(&self) -> Value {
        let listener = |slot: &Slot| {
            let conditions =
                [("Accepted", &slot.unaccepted), ("ResolvedRefs", &slot.unresolved), ("Programmed", &slot.problem())]
                    .map(|(ty, problem)| condition(self.record, ty, problem.as_ref()));
            let kinds = Vec::from_iter(slot.takes_http_routes().then(|| json!({"group": GROUP, "kind": "HTTPRoute"})));
            json!({"name": slot.spec["name"], "supportedKinds": kinds, "attachedRoutes": slot.n_routes, "conditions": conditions})
        };
        let is_idle = self.unaccepted.is_some() || self.slots.iter().all(|slot| slot.problem().is_some());
        let idle = is_idle.then(|| ("Invalid", "no listener is served".to_string()));
        let mut accepted = condition(self.record, "Accepted", self.unaccepted.as_ref());
        if self.unaccepted.is_none() && self.slots.iter().any(|slot| slot.unaccepted.is_some()) {
            accepted.set("reason", "ListenersNotValid");
            accepted.set("message", "some listeners are not valid");
        }
        let conditions = [accepted, condition(self.record, "Programmed", idle.as_ref())];
        json!({"conditions": conditions, "listeners": self.slots.iter().map(listener).collect::<Value>()})
    }

    pub(crate) fn into_served(self) -> Gateway {
        let is_served = |slot: &Slot| slot.problem().is_none() || (slot.is_malformed && slot.unaccepted.is_none());
        let valid = self.slots.into_iter().filter(|slot| self.unaccepted.is_none() && is_served(slot));
        Gateway {
            created: self.record.header.created.unwrap_or_default().0,
            listeners: valid.map(|slot| slot.served).collect(),
        }
    }
}
