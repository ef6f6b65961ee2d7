//! The routes of the ingress proxy: from host and path to the endpoints of a Service.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/ingress. Where Ingresses conflict, the oldest wins.

use crate::Cluster;
use crate::gateway::{self, Listener, Rule};
use crate::holders::{self, Holders};
use crate::model::{Backend, Certificate, Ingress, Name, Protocol};
use crate::rules::service::usable;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use stdx::contain::{self, Unit};

/// How the proxy talks to a backend, by the Service port's `appProtocol`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Scheme {
    #[default]
    Http,
    /// HTTP/2 without TLS.
    H2c,
    /// HTTP/1.1 over TLS. The backend's certificate is not verified.
    Https,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Upstream {
    /// Empty if the Service, its port or its endpoints do not exist.
    pub targets: Vec<SocketAddr>,
    pub scheme: Scheme,
    /// The Service has `sessionAffinity: ClientIP`.
    pub sticky: bool,
    pub timeout_seconds: u32,
    /// The time from sending a request until its response starts.
    pub deadline_ms: Option<u64>,
    /// A request waits for an endpoint if there is none.
    pub waits: bool,
    /// The Ingress asks for a restriction that the proxy does not apply.
    pub is_closed: bool,
    pub origin: Arc<Origin>,
}

/// The names under which requests are counted.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    pub namespace: String,
    pub ingress: String,
    pub service: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Route {
    /// A prefix has no trailing slash.
    path: String,
    exact: bool,
    upstream: Arc<Upstream>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Host {
    /// In order of precedence.
    routes: Vec<Route>,
    /// The default backends of the Ingresses that have rules for this host: the oldest of each namespace.
    fallbacks: Vec<Arc<Upstream>>,
}

/// A namespace's certificate for a host.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Offer {
    pub namespace: String,
    pub certificate: Arc<Certificate>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Routes {
    /// By host name. A wildcard has the key `.SUFFIX`, and rules without a host have the empty key.
    hosts: BTreeMap<String, Host>,
    /// With the same keys, oldest first.
    pub certificates: BTreeMap<String, Vec<Offer>>,
    holders: Holders,
    services: BTreeSet<Name>,
    pub has_ingresses: bool,
    /// By the port that their listeners name.
    pub gateways: BTreeMap<u16, gateway::Port>,
    pub origins: BTreeSet<Arc<Origin>>,
    /// Why Ingresses or Gateways are left out.
    pub(crate) problems: Vec<String>,
}

/// The keys under which a host name is looked up, most specific first. A wildcard covers one label.
pub fn host_keys(host: &str) -> [&str; 3] {
    [host, host.find('.').map_or("", |at| &host[at..]), ""]
}

fn upstream(cluster: &Cluster, name: &Name, backend: &Backend, missing: Upstream) -> Upstream {
    let Some(service) = cluster.services.get(name) else { return missing };
    let mut ports = service.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
    let found =
        ports.find(|port| if backend.port == 0 { port.name == backend.port_name } else { port.port == backend.port });
    let Some(port) = found else { return missing };
    // A pod of a dual-stack Service is listed once in each family.
    let is_primary =
        |address: std::net::IpAddr| service.cluster_ips.first().is_none_or(|ip| ip.is_ipv4() == address.is_ipv4());
    let endpoints: Vec<_> =
        cluster.endpoints(name, port).filter(|(endpoint, _)| is_primary(endpoint.address)).collect();
    let scheme = match port.app_protocol.as_deref().map(str::to_lowercase).as_deref() {
        Some("kubernetes.io/h2c" | "h2c" | "http2" | "grpc") => Scheme::H2c,
        Some("https" | "kubernetes.io/wss") => Scheme::Https,
        _ => Scheme::Http,
    };
    Upstream {
        targets: usable(endpoints.iter().copied()),
        scheme,
        sticky: service.affinity_seconds.is_some(),
        ..missing
    }
}

/// Decodes a path and resolves its dot segments, as a backend would. Matching the raw path would let
/// `/public/../admin` pass as `/public`.
pub(crate) fn normalized(path: &str) -> Cow<'_, str> {
    if !path.contains('%') && !path.contains("/.") && !path.contains("//") {
        return path.into();
    }
    let (mut decoded, mut rest) = (Vec::with_capacity(path.len()), path.as_bytes());
    while let [first, after @ ..] = rest {
        let hex = after.get(..2).filter(|digits| *first == b'%' && digits.iter().all(u8::is_ascii_hexdigit));
        let byte = hex.and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok());
        decoded.push(byte.unwrap_or(*first));
        rest = if byte.is_some() { &after[2..] } else { after };
    }
    let decoded = String::from_utf8_lossy(&decoded);
    let mut segments = Vec::new();
    for segment in decoded.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    let slash = if decoded.ends_with('/') && !segments.is_empty() { "/" } else { "" };
    format!("/{}{slash}", segments.join("/")).into()
}

/// The key of a host or a wildcard in `Routes::hosts`.
fn key_of(host: &str) -> String {
    host.trim_start_matches('*').into()
}

impl Routes {
    pub fn of(cluster: &Cluster) -> Routes {
        let mut routes = Routes { has_ingresses: !cluster.ingresses.is_empty(), ..Routes::default() };
        let mut ingresses = Vec::from_iter(&cluster.ingresses);
        ingresses.sort_by_key(|(name, ingress)| (ingress.created, *name));
        for (name, ingress) in ingresses {
            if let Err(panic) = contain::run(Unit::Network, || routes.add_ingress(cluster, name, ingress)) {
                routes.problems.push(format!("Ingress {}/{} is not served: {panic}", name.0, name.1));
            }
        }
        for host in routes.hosts.values_mut() {
            host.routes.sort_by_key(|route| (Reverse(route.exact), Reverse(route.path.len())));
        }
        routes.add_gateways(cluster);
        routes
    }

    fn add_ingress(&mut self, cluster: &Cluster, (namespace, ingress_name): &Name, ingress: &Ingress) {
        let mut upstreams = BTreeMap::new();
        let mut resolve = |backend: &Backend| {
            let name = (namespace.clone(), backend.service.clone());
            let origin = Origin {
                namespace: namespace.to_string(),
                ingress: ingress_name.to_string(),
                service: backend.service.to_string(),
            };
            let missing = Upstream {
                timeout_seconds: ingress.timeout_seconds,
                waits: ingress.waits,
                is_closed: ingress.is_closed,
                origin: origin.into(),
                ..Upstream::default()
            };
            let known = upstreams
                .entry(backend.clone())
                .or_insert_with(|| Arc::new(upstream(cluster, &name, backend, missing)))
                .clone();
            self.services.insert(name);
            self.origins.insert(known.origin.clone());
            known
        };
        let fallback = ingress.default_backend.as_ref().map(&mut resolve);
        for entry in &ingress.paths {
            let path = normalized(&entry.path);
            let path = if entry.exact { &path } else { path.trim_end_matches('/') };
            let route = Route { path: path.into(), exact: entry.exact, upstream: resolve(&entry.backend) };
            self.hosts.entry(key_of(&entry.host)).or_default().routes.push(route);
        }
        let routed: BTreeSet<&str> = ingress
            .paths
            .iter()
            .map(|entry| &entry.host)
            .chain(&ingress.bare_hosts)
            .map(String::as_str)
            .chain([""])
            .collect();
        for name in &routed {
            self.holders.add(name, namespace, false);
            let fallbacks = &mut self.hosts.entry(key_of(name)).or_default().fallbacks;
            if !fallbacks.iter().any(|older| older.origin.namespace == *namespace) {
                fallbacks.extend(fallback.clone());
            }
        }
        let mut covers_all = false;
        for tls in &ingress.tls {
            let Some(certificate) = cluster.certificates.get(&(namespace.clone(), tls.secret_name.clone())) else {
                continue;
            };
            let certificate = Arc::new(certificate.clone());
            if tls.hosts.is_empty() && !std::mem::replace(&mut covers_all, true) {
                routed.iter().for_each(|host| self.add_certificate(key_of(host), namespace, &certificate));
            }
            tls.hosts.iter().for_each(|host| self.add_certificate(key_of(host), namespace, &certificate));
        }
    }

    fn add_certificate(&mut self, key: String, namespace: &str, certificate: &Arc<Certificate>) {
        let offers = self.certificates.entry(key).or_default();
        if !offers.iter().any(|older| older.namespace == namespace) {
            offers.push(Offer { namespace: namespace.into(), certificate: certificate.clone() });
        }
    }

    fn add_gateways(&mut self, cluster: &Cluster) {
        let (mut gateways, mut ports) =
            (Vec::from_iter(&cluster.gateways), BTreeMap::<u16, Vec<(&str, &Listener)>>::new());
        gateways.sort_by_key(|(_, gateway)| gateway.created);
        for ((namespace, _), gateway) in gateways {
            for listener in &gateway.listeners {
                ports.entry(listener.port).or_default().push((namespace, listener));
                self.holders.add(&listener.hostname, namespace, true);
                for rule in &listener.rules {
                    let (_, (route_namespace, _)) = &rule.route;
                    rule.hostnames.iter().for_each(|host| self.holders.add(host, route_namespace, true));
                }
                if let Some(certificate) = &listener.certificate {
                    let key = gateway::certificate_key(listener.port, &listener.hostname);
                    self.add_certificate(key, namespace, &Arc::new(certificate.clone()));
                }
            }
        }
        let resolve = &mut |rule: &Rule, (name, port): &(Name, u16)| {
            let origin = Arc::new(Origin {
                namespace: name.0.to_string(),
                ingress: format!("httproute/{}", rule.route.1.1),
                service: name.1.to_string(),
            });
            self.services.insert(name.clone());
            self.origins.insert(origin.clone());
            let missing = Upstream {
                timeout_seconds: rule.timeout_seconds,
                deadline_ms: rule.deadline_ms,
                origin,
                ..Upstream::default()
            };
            let backend = Backend { port: *port, ..Backend::default() };
            cluster.services.contains_key(name).then(|| Arc::new(upstream(cluster, name, &backend, missing)))
        };
        for (number, listeners) in ports {
            match contain::run(Unit::Network, || gateway::Port::of(&listeners, &mut *resolve)) {
                Ok(port) => drop(self.gateways.insert(number, port)),
                Err(panic) => self.problems.push(format!("the Gateways on port {number} are not served: {panic}")),
            }
        }
    }

    /// The rule of an HTTPRoute for a request to a port.
    pub fn find_rule(&self, port: u16, request: &gateway::Incoming) -> Option<&Arc<gateway::Entry>> {
        self.gateways.get(&port)?.find(request, self.holders.of(request.host))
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
        let mut candidates = Vec::new();
        for (depth, key) in holders::keys(host).enumerate() {
            candidates.extend(self.certificates.get_key_value(&gateway::certificate_key(port, key)));
            if with_ingresses && depth <= 1 {
                candidates.extend(self.certificates.get_key_value(key));
            }
        }
        if with_ingresses {
            candidates.extend(self.certificates.get_key_value(""));
        }
        candidates.extend(self.certificates.get_key_value(&gateway::certificate_key(port, "")));
        let offers = || {
            candidates
                .iter()
                .flat_map(|&(key, offers)| offers.iter().map(move |offer| (key.as_str(), offer.namespace.as_str())))
                .filter(|(key, namespace)| is_usable(key, namespace))
        };
        let allowed = self.holders.of(host);
        offers().find(|(_, namespace)| allowed.has(namespace)).or_else(|| offers().next())
    }

    pub(crate) fn uses(&self, service: &Name) -> bool {
        self.services.contains(service)
    }

    /// The upstream for a lower-case host without a port, and a request path.
    pub fn find(&self, host: &str, path: &str) -> Option<&Arc<Upstream>> {
        let path = normalized(path);
        let matches = |route: &&Route| match path.strip_prefix(route.path.as_str()) {
            Some(rest) => rest.is_empty() || !route.exact && rest.starts_with('/'),
            None => false,
        };
        let allowed = self.holders.of(host);
        let is_allowed = |upstream: &&Arc<Upstream>| allowed.has(&upstream.origin.namespace);
        let hosts = || host_keys(host).into_iter().filter_map(|key| self.hosts.get(key));
        let routed =
            hosts().flat_map(|host| &host.routes).filter(matches).map(|route| &route.upstream).find(is_allowed);
        routed.or_else(|| hosts().flat_map(|host| &host.fallbacks).find(is_allowed))
    }
}
