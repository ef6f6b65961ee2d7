//! The routes of the ingress proxy: from host and path to the endpoints of a Service.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/ingress. Where Ingresses conflict, the oldest wins.

pub use crate::upstream::{Origin, Scheme, Upstream};

use crate::destinations::Destinations;
use crate::entry::{Entry, Incoming};
use crate::gateway::{self, Listener, Merged, Rule, WeightedBackend};
use crate::holders::{self, Allowed, Holders};
use crate::interned::Interned;
use crate::model::{Backend, Certificate, Name, Protocol};
use crate::shards::{self, Host, Shard, ShardId};
use crate::upstream::Resolver;
use crate::{Cluster, Local};
use edge_config::acme::{CHALLENGE_PATH, Challenge};
use edge_config::options::ClientAuth;
use objects::edge::Settings;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use stdx::contain::{self, Unit};

/// A namespace's certificate for a host.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Offer {
    pub namespace: String,
    pub certificate: Arc<Certificate>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Routes {
    shards: BTreeMap<ShardId, Arc<Shard>>,
    /// The certificates, dependencies and problems of the Gateways.
    of_gateways: Shard,
    pub has_ingresses: bool,
    /// By the port that their listeners name, or by the node port for a Gateway with its own address.
    pub gateways: BTreeMap<u16, Arc<gateway::Port>>,
    pub udp_gateways: BTreeMap<u16, Arc<gateway::Port>>,
    pub settings: Settings,
    /// The ACME challenges in progress, by token.
    challenges: BTreeMap<String, Challenge>,
    /// Where a name outside the cluster may lead.
    pub destinations: Arc<Destinations>,
}

/// The keys under which a host name is looked up, most specific first. A wildcard covers one label.
pub fn host_keys(host: &str) -> [&str; 3] {
    [host, host.find('.').map_or("", |at| &host[at..]), ""]
}

/// Decodes a path and resolves its dot segments, as a backend would. Matching the raw path would let
/// `/public/../admin` pass as `/public`.
pub fn normalized(path: &str) -> Cow<'_, str> {
    if !path.contains('%') && !path.contains("/.") && !path.contains("//") {
        return path.into();
    }
    String::from_utf8_lossy(&normalized_bytes(path)).into_owned().into()
}

/// The same without loss, for a path that is passed on. It need not be UTF-8.
pub fn normalized_bytes(path: &str) -> Vec<u8> {
    let (mut decoded, mut rest) = (Vec::with_capacity(path.len()), path.as_bytes());
    while let [first, after @ ..] = rest {
        let hex = after.get(..2).filter(|digits| *first == b'%' && digits.iter().all(u8::is_ascii_hexdigit));
        let byte = hex.and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok());
        decoded.push(byte.unwrap_or(*first));
        rest = if byte.is_some() { &after[2..] } else { after };
    }
    let mut segments = Vec::new();
    for segment in decoded.split(|byte| *byte == b'/') {
        match segment {
            b"" | b"." => {}
            b".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    let slash: &[u8] = if decoded.ends_with(b"/") && !segments.is_empty() { b"/" } else { b"" };
    [b"/", &segments.join(&b'/')[..], slash].concat()
}

impl Routes {
    pub fn of(cluster: &Cluster) -> Routes {
        Routes::default().updated(cluster, &shards::all()).with_destinations(cluster, &Local::default())
    }

    /// Whether an upstream has a name outside the cluster.
    pub(crate) fn lead_outside(&self) -> bool {
        self.parts().any(|part| part.used.outside)
    }

    pub(crate) fn with_destinations(mut self, cluster: &Cluster, local: &Local) -> Routes {
        if self.lead_outside() {
            self.destinations = Arc::new(Destinations::of(cluster, local));
        }
        self
    }

    /// The routes after a change that concerns only the `stale` shards and the Gateways.
    pub(crate) fn updated(&self, cluster: &Cluster, stale: &BTreeSet<ShardId>) -> Routes {
        let mut routes = Routes {
            shards: self.shards.clone(),
            has_ingresses: !cluster.ingresses.is_empty(),
            settings: cluster.settings.edge.clone(),
            challenges: cluster.challenges.values().flatten().map(|one| (one.token.clone(), one.clone())).collect(),
            ..Routes::default()
        };
        for (id, shard) in shards::compile(cluster, stale) {
            if self.shards.get(&id).is_none_or(|known| **known != shard) {
                routes.shards.insert(id, Arc::new(shard));
            }
        }
        let mut resolver = Resolver::new(cluster);
        routes.add_gateways(&mut resolver);
        routes.of_gateways.used = resolver.used;
        routes
    }

    /// These routes without the shards that the holder of `known` has.
    pub fn without_known(&self, known: &Routes) -> Routes {
        let is_known =
            |id: &ShardId, shard: &Arc<Shard>| known.shards.get(id).is_some_and(|own| Arc::ptr_eq(own, shard));
        let mut changed = self.clone();
        changed.shards.retain(|id, shard| !is_known(id, shard));
        changed
    }

    /// The reverse of `without_known`.
    pub fn with_known(mut self, known: &Routes) -> Routes {
        for (id, shard) in &known.shards {
            self.shards.entry(*id).or_insert_with(|| shard.clone());
        }
        self
    }

    fn shard(&self, key: &str) -> Option<&Shard> {
        self.shards.get(&shards::id_of(key)).map(Arc::as_ref)
    }

    fn parts(&self) -> impl Iterator<Item = &Shard> {
        self.shards.values().map(Arc::as_ref).chain([&self.of_gateways])
    }

    /// The certificates of each host key, oldest first.
    pub fn certificates(&self) -> impl Iterator<Item = (&String, &Vec<Offer>)> {
        self.parts().flat_map(|part| &part.certificates)
    }

    pub fn has_origin(&self, origin: &Origin) -> bool {
        self.parts().any(|part| part.used.origins.contains(origin))
    }

    /// Why Ingresses or Gateways are left out.
    pub(crate) fn problems(&self) -> impl Iterator<Item = &String> {
        self.parts().flat_map(|part| &part.problems)
    }

    /// The shards that a change concerns. `None` if it concerns neither a shard nor a Gateway.
    pub(crate) fn stale_shards(&self, services: &BTreeSet<Name>, policies: bool) -> Option<BTreeSet<ShardId>> {
        let is_stale = |part: &Shard| (policies && part.used.policies) || !part.used.services.is_disjoint(services);
        let stale = BTreeSet::from_iter(self.shards.iter().filter(|(_, shard)| is_stale(shard)).map(|(id, _)| *id));
        if stale.is_empty() && !is_stale(&self.of_gateways) { None } else { Some(stale) }
    }

    fn holders_of(&self, host: &str) -> Allowed<'_> {
        Holders::of(host, |key| Some(&self.shard(key)?.holders))
    }

    fn add_gateways(&mut self, resolver: &mut Resolver) {
        let cluster = resolver.cluster;
        let mut gateways = Vec::from_iter(&cluster.gateways);
        gateways.sort_by_key(|(_, gateway)| gateway.created);
        // By (has its own address, protocol, port). A node port goes last, so it replaces a listener that names it.
        let mut ports = BTreeMap::<(bool, Protocol, u16), Vec<(&str, &Listener)>>::new();
        for ((namespace, _), gateway) in gateways {
            for listener in gateway.listeners.iter().chain(&gateway.newer_listeners) {
                let protocol = if listener.protocol == gateway::Protocol::Udp { Protocol::Udp } else { Protocol::Tcp };
                let number = listener.own_port.unwrap_or(listener.port);
                ports.entry((listener.own_port.is_some(), protocol, number)).or_default().push((namespace, listener));
                if let Some(certificate) = &listener.certificate {
                    let key = gateway::certificate_key(number, &listener.hostname);
                    self.of_gateways.add_certificate(key, namespace, &Arc::new(certificate.clone()));
                }
            }
        }
        for ((_, protocol, number), listeners) in ports {
            let resolve =
                &mut |rule: &Rule, backend: &WeightedBackend| gateway_upstream(rule, backend, protocol, resolver);
            let served = if protocol == Protocol::Udp { &mut self.udp_gateways } else { &mut self.gateways };
            match contain::run(Unit::Network, || gateway::Port::of(&listeners, resolve)) {
                Ok(port) => drop(served.insert(number, Arc::new(port))),
                Err(panic) => {
                    self.of_gateways.problems.push(format!("the Gateways on port {number} are not served: {panic}"))
                }
            }
        }
    }

    /// Hosts have holders only on the addresses that all namespaces share.
    fn allowed_at(&self, port: u16, host: &str) -> Allowed<'_> {
        let is_own = self.gateways.get(&port).is_some_and(|port| port.public_port.is_some());
        if is_own { Allowed::ALL } else { self.holders_of(host) }
    }

    /// The Gateway listener for a host or server name.
    pub fn listener(&self, port: u16, host: &str) -> Option<&Merged> {
        self.gateways.get(&port)?.listener(host, self.allowed_at(port, host))
    }

    /// The rule of a Gateway API route for a request or a connection to a port.
    pub fn find_rule(&self, port: u16, request: &Incoming) -> Option<&Arc<Entry>> {
        self.listener(port, request.host)?.find(request, self.allowed_at(port, request.host))
    }

    pub fn find_udp_rule(&self, port: u16) -> Option<&Arc<Entry>> {
        self.udp_gateways.get(&port)?.listener("", Allowed::ALL)?.find(&Incoming::get("", "/"), Allowed::ALL)
    }

    /// The certificate for a server name, as its key in `certificates` and its namespace. The most specific one of a
    /// namespace that serves the host comes first. Any other is better than a self-signed one.
    pub fn certificate_for(
        &self,
        port: u16,
        host: &str,
        with_ingresses: bool,
        is_usable: impl Fn(&str, &str) -> bool,
    ) -> Option<(&str, &str)> {
        let of_ingresses = |key: &str| self.shard(key)?.certificates.get_key_value(key);
        let mut candidates = Vec::new();
        for (depth, key) in holders::keys(host).enumerate() {
            candidates.extend(self.of_gateways.certificates.get_key_value(&gateway::certificate_key(port, key)));
            if with_ingresses && depth <= 1 {
                candidates.extend(of_ingresses(key));
            }
        }
        if with_ingresses {
            candidates.extend(of_ingresses(""));
        }
        candidates.extend(self.of_gateways.certificates.get_key_value(&gateway::certificate_key(port, "")));
        let offers = || {
            candidates
                .iter()
                .flat_map(|&(key, offers)| offers.iter().map(move |offer| (key.as_str(), offer.namespace.as_str())))
                .filter(|(key, namespace)| is_usable(key, namespace))
        };
        let allowed = self.allowed_at(port, host);
        offers().find(|(_, namespace)| allowed.has(namespace)).or_else(|| offers().next())
    }

    /// The response to a CA's HTTP-01 request. It goes before all routes, so that no redirect or restriction applies.
    pub fn challenge(&self, port: u16, host: &str, path: &str) -> Option<&str> {
        let challenge = self.challenges.get(path.strip_prefix(CHALLENGE_PATH)?)?;
        if challenge.port == port && challenge.host == host { Some(&challenge.response) } else { None }
    }

    /// The keys of the TCP ports that the proxy must listen on.
    pub fn ports(&self) -> BTreeSet<u16> {
        let mut ports: BTreeSet<u16> = self.gateways.keys().copied().collect();
        if self.has_ingresses {
            ports.extend([80, 443]);
        }
        if self.challenges.values().any(|challenge| challenge.port == 80) {
            ports.insert(80);
        }
        ports
    }

    fn hosts<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Host> + use<'a> {
        host_keys(name).map(|key| self.shard(key)?.hosts.get(key)).into_iter().flatten()
    }

    /// The entry of an Ingress for a request. Its host is in lower case, and has no port.
    pub fn find_ingress(&self, request: &Incoming) -> Option<&Arc<Entry>> {
        let (path, allowed) = (normalized(request.path), self.holders_of(request.host));
        let routed = self.hosts(request.host).find_map(|host| host.table.find(request, &path, allowed));
        let fallback =
            || self.hosts(request.host).flat_map(|host| &host.fallbacks).find(|one| allowed.has(&one.route.1.0));
        routed.or_else(fallback)
    }

    /// The upstream of the Ingress for a host and a path.
    pub fn find(&self, host: &str, path: &str) -> Option<&Arc<Upstream>> {
        self.find_ingress(&Incoming::get(host, path))?.backend(0)
    }

    /// The Ingress that receives the TLS connections for a server name unopened.
    pub fn passthrough(&self, name: &str) -> Option<&Arc<Entry>> {
        let allowed = self.holders_of(name);
        let host = self.hosts(name).next().filter(|host| !host.is_restricted)?;
        host.passthrough.iter().find(|entry| allowed.has(&entry.route.1.0))
    }

    /// Whether an Ingress that may serve a host names it, or its wildcard, in `tls`.
    pub fn is_secured(&self, host: &str) -> bool {
        let (allowed, [name, wildcard, _]) = (self.holders_of(host), host_keys(host));
        let keys = [name, wildcard].into_iter().filter(|key| !key.is_empty());
        keys.filter_map(|key| self.shard(key)?.secured.get(key)).flatten().any(|namespace| allowed.has(namespace))
    }

    /// The check of client certificates that an Ingress asks for under a server name.
    pub fn client_auth(&self, name: &str) -> Option<&Arc<ClientAuth>> {
        let allowed = self.holders_of(name);
        self.hosts(name).next()?.client_auth.iter().find(|(namespace, _)| allowed.has(namespace)).map(|(_, auth)| auth)
    }
}

fn gateway_upstream(
    rule: &Rule,
    backend: &WeightedBackend,
    protocol: Protocol,
    resolver: &mut Resolver,
) -> Option<Interned<Upstream>> {
    let (name, port) = backend.service.as_ref()?;
    let ingress = format!("{}/{}", if rule.is_grpc { "grpcroute" } else { "httproute" }, rule.route.1.1);
    let base = Upstream {
        timeout_seconds: rule.timeout_seconds,
        deadline_ms: rule.deadline_ms,
        tls: backend.tls.clone().unwrap_or_default(),
        origin: Arc::new(Origin {
            namespace: name.0.to_string(),
            ingress,
            service: name.1.to_string(),
            ..Origin::default()
        }),
        ..Upstream::default()
    };
    let mut upstream = resolver.service(name, &Backend { port: *port, ..Backend::default() }, protocol, base);
    let scheme = upstream.scheme;
    upstream.set_scheme(Scheme::new(rule.is_grpc || scheme.is_http2(), backend.tls.is_some() || scheme.is_tls()));
    resolver.cluster.services.contains_key(name).then(|| Interned::new(upstream))
}
