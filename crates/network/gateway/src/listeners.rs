//! One listener of a Gateway or a ListenerSet: whether it is valid, and which routes it admits.

use crate::routes::RouteKind;
use crate::world::{Referrer, World};
use crate::{GROUP, Problem, condition, raised};
use edge_config::options::{ClientAuth, Verification};
use netplan::gateway::{Listener, Protocol};
use objects::selector::Selector;
use objects::strategy::Objects;
use objects::views::{self, AllowedNamespaces, Gateway, Reference};
use objects::{Key, Record, Value, json, registry};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Listeners can share a port if their connections start in the same way.
#[derive(Clone, Copy, PartialEq)]
enum Family {
    Http,
    Tls,
    Tcp,
    Udp,
}

/// (`TCP` or `UDP`, port).
type Socket = (&'static str, u16);

/// The ports and host names that are in use on one address.
#[derive(Default)]
pub(crate) struct Claims {
    families: BTreeMap<Socket, Family>,
    namespaces: BTreeMap<(Socket, String), String>,
}

impl Claims {
    /// The claims on the workers' addresses before any Gateway.
    pub(crate) fn shared() -> Claims {
        Claims { families: [(("TCP", 80), Family::Http), (("TCP", 443), Family::Tls)].into(), ..Claims::default() }
    }
}

pub(crate) struct Slot<'a> {
    /// The Gateway or the ListenerSet.
    pub(crate) owner: &'a Arc<Record>,
    pub(crate) spec: Value,
    pub(crate) served: Listener,
    pub(crate) routes: BTreeSet<Key>,
    pub(crate) unaccepted: Option<Problem>,
    family: Option<Family>,
    unresolved: Option<Problem>,
    lacks_certificate: bool,
    /// The certificate is unusable. Workers still receive the listener, and keep its previous certificate.
    pub(crate) is_malformed: bool,
}

/// Whether the `namespaces` field of `allowedRoutes` or `allowedListeners` includes a namespace.
pub(crate) fn includes(rule: AllowedNamespaces, own: &str, namespace: &str, objects: &dyn Objects) -> bool {
    let is_selected = |(selector, namespace): (Selector, &Arc<Record>)| selector.matches(&namespace.header.labels);
    match rule.from().unwrap_or_default() {
        "All" => true,
        "Selector" => Selector::from_object(&rule.selector().tree())
            .zip(objects.get(&Key::new(registry::NAMESPACE, "", namespace)))
            .is_some_and(is_selected),
        "" | "Same" => namespace == own,
        _ => false,
    }
}

/// Whether the `allowedRoutes` of a listener include a namespace.
pub(crate) fn admits_namespace(
    listener: views::Listener,
    owner: &Record,
    namespace: &str,
    objects: &dyn Objects,
) -> bool {
    includes(listener.allowed_routes().namespaces(), &owner.key.namespace, namespace, objects)
}

impl<'a> Slot<'a> {
    pub(crate) fn of(owner: &'a Arc<Record>, gateway: &Record, spec: views::Listener, world: &World) -> Slot<'a> {
        let (family, protocol, is_terminated) = match (spec.protocol(), spec.tls().mode() == "Passthrough") {
            ("HTTP", _) => (Some(Family::Http), Protocol::Http, false),
            ("HTTPS", false) => (Some(Family::Tls), Protocol::Http, true),
            ("TLS", is_passthrough) => (Some(Family::Tls), Protocol::Tls, !is_passthrough),
            ("TCP", _) => (Some(Family::Tcp), Protocol::Tcp, false),
            ("UDP", _) => (Some(Family::Udp), Protocol::Udp, false),
            _ => (None, Protocol::Http, false),
        };
        let port = spec.port().and_then(|port| port.try_into().ok()).unwrap_or(0);
        let unsupported = || ("UnsupportedProtocol", "the protocol must be HTTP, HTTPS, TLS, TCP or UDP".to_string());
        let mut slot = Slot {
            owner,
            spec: spec.to_value(),
            served: Listener { port, hostname: spec.hostname().into(), protocol, ..Listener::default() },
            routes: BTreeSet::new(),
            unaccepted: family.is_none().then(unsupported),
            family,
            unresolved: None,
            lacks_certificate: false,
            is_malformed: false,
        };
        if is_terminated {
            slot.read_certificate((owner, if owner.key == gateway.key { "Gateway" } else { "ListenerSet" }), world);
            slot.read_client_auth(gateway, world);
        }
        let is_supported = |named: Reference| slot.kinds().iter().any(|kind| kind.is_named_by(named));
        if !spec.allowed_routes().kinds().iter().all(is_supported) {
            slot.unresolved
                .get_or_insert(("InvalidRouteKinds", "a kind in allowedRoutes does not fit the protocol".into()));
        }
        slot
    }

    fn read_certificate(&mut self, owner: Referrer, world: &World) {
        let reference = views::Listener::of(&self.spec).tls().certificate_refs().first().unwrap_or_default();
        match world.certificate(owner, &reference.tree(), "InvalidCertificateRef") {
            Ok(certificate) => {
                if let Err(why) = certificate.pem {
                    let message = format!("Secret {:?} {why}", reference.name());
                    (self.unresolved, self.is_malformed) = (Some(("InvalidCertificateRef", message)), true);
                }
                self.served.certificate = Some(certificate.stored);
            }
            Err(problem) => (self.unresolved, self.lacks_certificate) = (Some(problem), true),
        }
    }

    fn read_client_auth(&mut self, gateway: &Record, world: &World) {
        let object = gateway.parsed();
        let object = Gateway::of(&object);
        let of_port =
            object.spec().tls().frontend().per_port().iter().find(|one| one.port() == Some(self.served.port.into()));
        let validation = of_port.map_or(object.spec().tls().frontend().default(), |one| one.tls()).validation();
        if !validation.is_set() {
            return;
        }
        let (authorities, problem) = world.authorities((gateway, "Gateway"), validation.ca_certificate_refs());
        if let Some((reason, why)) = problem {
            self.unresolved
                .get_or_insert((if reason == "InvalidKind" { "InvalidCACertificateKind" } else { reason }, why));
        }
        if authorities.is_empty() {
            self.unaccepted
                .get_or_insert(("NoValidCACertificate", "spec.tls.frontend has no valid CA certificate".into()));
        }
        let is_lenient = validation.mode() == "AllowInsecureFallback";
        let verification = if is_lenient { Verification::None } else { Verification::Required };
        self.served.client_auth = Some(ClientAuth { authorities, verification, ..ClientAuth::default() });
    }

    /// `None` for an unsupported protocol.
    pub(crate) fn socket(&self) -> Option<Socket> {
        Some((if self.family? == Family::Udp { "UDP" } else { "TCP" }, self.served.port))
    }

    /// Claims the port and the host name within the Gateway and, without an address of its own, on the workers.
    pub(crate) fn claim(&mut self, own: &mut Claims, shared: Option<&mut Claims>, world: &World) {
        if self.unaccepted.is_none() {
            self.unaccepted = self.try_claim(own, shared, world).err();
        }
    }

    fn try_claim(&self, own: &mut Claims, shared: Option<&mut Claims>, world: &World) -> Result<(), Problem> {
        let Some((socket @ (_, port), family)) = self.socket().zip(self.family) else { return Ok(()) };
        let (namespace, host) = (self.owner.key.namespace.as_str(), &self.served.hostname);
        if *own.families.entry(socket).or_insert(family) != family {
            return Err(("ProtocolConflict", format!("another listener uses port {port} with another protocol")));
        }
        if own.namespaces.insert((socket, host.clone()), namespace.into()).is_some() {
            return Err(("HostnameConflict", format!("another listener has the same host name on port {port}")));
        }
        let Some(shared) = shared else { return Ok(()) };
        let is_reserved = match family {
            Family::Udp => [netplan::TUNNEL_PORT, netplan::DNS_PORT].contains(&port),
            _ => objects::network::RESERVED_PORTS.contains(&i64::from(port)),
        };
        if is_reserved {
            return Err(("PortUnavailable", format!("port {port} is reserved for SSH or the cluster")));
        }
        if !world.hosts.allows(namespace, host) {
            return Err(("HostnameConflict", crate::hosts::conflict(host)));
        }
        if *shared.families.entry(socket).or_insert(family) != family {
            return Err(("PortUnavailable", format!("port {port} is used with another protocol")));
        }
        let is_exclusive = !host.is_empty() || matches!(family, Family::Tcp | Family::Udp);
        if is_exclusive && shared.namespaces.entry((socket, host.clone())).or_insert(namespace.into()) != namespace {
            let reason = if host.is_empty() { "PortUnavailable" } else { "HostnameConflict" };
            return Err((reason, format!("an older Gateway in another namespace listens on {host}:{port}")));
        }
        Ok(())
    }

    fn kinds(&self) -> Vec<RouteKind> {
        let possible: &[RouteKind] = match self.served.protocol {
            _ if self.family.is_none() => &[],
            Protocol::Http => &[RouteKind::Http, RouteKind::Grpc],
            Protocol::Tls => &[RouteKind::Tls],
            Protocol::Tcp => &[RouteKind::Tcp],
            Protocol::Udp => &[RouteKind::Udp],
        };
        let named = views::Listener::of(&self.spec).allowed_routes().kinds();
        possible
            .iter()
            .copied()
            .filter(|kind| named.is_empty() || named.iter().any(|one| kind.is_named_by(one)))
            .collect()
    }

    pub(crate) fn admits(&self, kind: RouteKind, namespace: &str, world: &World) -> bool {
        self.kinds().contains(&kind)
            && admits_namespace(views::Listener::of(&self.spec), self.owner, namespace, world.objects)
    }

    fn conflict(&self) -> Option<&Problem> {
        self.unaccepted.as_ref().filter(|(reason, _)| ["HostnameConflict", "ProtocolConflict"].contains(reason))
    }

    /// Why the listener is not programmed.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let is_unusable = self.is_malformed || self.lacks_certificate;
        let unresolved = if is_unusable { self.unresolved.as_ref() } else { None };
        let cause = self.unaccepted.as_ref().or(unresolved);
        self.conflict().cloned().or(cause.map(|(_, why)| ("Invalid", why.clone())))
    }

    pub(crate) fn status(&self) -> Value {
        let own = [("Accepted", &self.unaccepted), ("ResolvedRefs", &self.unresolved), ("Programmed", &self.problem())];
        let mut conditions = Vec::from(own.map(|(ty, problem)| condition(self.owner, ty, problem.as_ref())));
        conditions.extend(self.conflict().map(|problem| raised(self.owner, "Conflicted", problem)));
        let kinds: Value = self.kinds().iter().map(|kind| json!({"group": GROUP, "kind": kind.name()})).collect();
        json!({"name": views::Listener::of(&self.spec).name(), "supportedKinds": kinds, "attachedRoutes": self.routes.len(), "conditions": conditions})
    }
}
