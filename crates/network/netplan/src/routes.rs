//! The routes of the ingress proxy: from host and path to the endpoints of a Service.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/ingress. Where Ingresses conflict, the oldest wins.

use crate::Cluster;
use crate::gateway::{self, Listener, Rule};
use crate::model::{Backend, Certificate, Name, Protocol};
use crate::rules::service::usable;
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

/// How the proxy talks to a backend, by the Service port's `appProtocol`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scheme {
    #[default]
    Http,
    /// HTTP/2 without TLS.
    H2c,
    /// HTTP/1.1 over TLS. The backend's certificate is not verified.
    Https,
}

#[derive(Debug, Default, PartialEq)]
pub struct Upstream {
    /// Empty if the Service, its port or its endpoints do not exist.
    pub targets: Vec<SocketAddr>,
    pub scheme: Scheme,
    /// The Service has `sessionAffinity: ClientIP`.
    pub sticky: bool,
    pub timeout_seconds: u32,
    /// A request waits for an endpoint if there is none.
    pub waits: bool,
    /// The Ingress asks for a restriction that the proxy does not apply.
    pub is_closed: bool,
    pub origin: Arc<Origin>,
}

/// The names under which requests are counted.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    pub namespace: String,
    pub ingress: String,
    pub service: String,
}

#[derive(Debug, PartialEq)]
struct Route {
    /// A prefix has no trailing slash.
    path: String,
    exact: bool,
    upstream: Arc<Upstream>,
}

#[derive(Debug, Default, PartialEq)]
struct Host {
    /// In order of precedence.
    routes: Vec<Route>,
    /// The default backend of an Ingress that has rules for this host.
    fallback: Option<Arc<Upstream>>,
}

#[derive(Debug, Default, PartialEq)]
pub struct Routes {
    /// By host name. A wildcard has the key `.SUFFIX`, and rules without a host have the empty key.
    hosts: BTreeMap<String, Host>,
    /// With the same keys.
    pub certificates: BTreeMap<String, Certificate>,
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

impl Routes {
    pub fn of(cluster: &Cluster) -> Routes {
        let mut routes = Routes { has_ingresses: !cluster.ingresses.is_empty(), ..Routes::default() };
        let mut ingresses = Vec::from_iter(&cluster.ingresses);
        ingresses.sort_by_key(|(name, ingress)| (ingress.created, *name));
        let key = |host: &str| host.trim_start_matches('*').to_string();
        for ((namespace, ingress_name), ingress) in ingresses {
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
                routes.services.insert(name);
                routes.origins.insert(known.origin.clone());
                known
            };
            let fallback = ingress.default_backend.as_ref().map(&mut resolve);
            for entry in &ingress.paths {
                let host = routes.hosts.entry(key(&entry.host)).or_default();
                let path = normalized(&entry.path);
                let path = if entry.exact { &path } else { path.trim_end_matches('/') };
                host.routes.push(Route { path: path.into(), exact: entry.exact, upstream: resolve(&entry.backend) });
                host.fallback = host.fallback.take().or(fallback.clone());
            }
            let any = routes.hosts.entry(String::new()).or_default();
            any.fallback = any.fallback.take().or(fallback);
            for tls in &ingress.tls {
                let Some(certificate) = cluster.certificates.get(&(namespace.clone(), tls.secret_name.clone())) else {
                    continue;
                };
                let all =
                    ingress.paths.iter().map(|entry| entry.host.as_str()).chain([""]).filter(|_| tls.hosts.is_empty());
                for host in tls.hosts.iter().map(String::as_str).chain(all) {
                    routes.certificates.entry(key(host)).or_insert_with(|| certificate.clone());
                }
            }
        }
        for host in routes.hosts.values_mut() {
            host.routes.sort_by_key(|route| (Reverse(route.exact), Reverse(route.path.len())));
        }
        routes.add_gateways(cluster);
        routes
    }

    fn add_gateways(&mut self, cluster: &Cluster) {
        let (mut gateways, mut ports) =
            (Vec::from_iter(cluster.gateways.values()), BTreeMap::<u16, Vec<&Listener>>::new());
        gateways.sort_by_key(|gateway| gateway.created);
        for listener in gateways.into_iter().flat_map(|gateway| &gateway.listeners) {
            ports.entry(listener.port).or_default().push(listener);
            if let Some(certificate) = &listener.certificate {
                self.certificates
                    .entry(gateway::certificate_key(listener.port, &listener.hostname))
                    .or_insert_with(|| certificate.clone());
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
            let missing = Upstream { timeout_seconds: rule.timeout_seconds, origin, ..Upstream::default() };
            let backend = Backend { port: *port, ..Backend::default() };
            cluster.services.contains_key(name).then(|| Arc::new(upstream(cluster, name, &backend, missing)))
        };
        self.gateways =
            ports.into_iter().map(|(port, listeners)| (port, gateway::Port::of(&listeners, &mut *resolve))).collect();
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
        let hosts = || host_keys(host).into_iter().filter_map(|key| self.hosts.get(key));
        let routed = hosts().find_map(|host| host.routes.iter().find(matches)).map(|route| &route.upstream);
        routed.or_else(|| hosts().find_map(|host| host.fallback.as_ref()))
    }
}
