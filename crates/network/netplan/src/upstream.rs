//! The endpoints that the proxy sends a backend's requests to.

use crate::interned::Interned;
use crate::model::{Backend, Endpoint, Name, Protocol};
use crate::rules::service::usable;
use crate::{Cluster, destinations};
use edge_config::options::BackendTls;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// How the proxy talks to a backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Scheme {
    #[default]
    Http,
    /// HTTP/2 without TLS.
    H2c,
    /// HTTP/1.1 over TLS.
    Https,
    /// HTTP/2 over TLS.
    H2,
}

impl Scheme {
    pub fn new(is_http2: bool, is_tls: bool) -> Scheme {
        match (is_http2, is_tls) {
            (false, false) => Scheme::Http,
            (true, false) => Scheme::H2c,
            (false, true) => Scheme::Https,
            (true, true) => Scheme::H2,
        }
    }

    pub fn is_http2(self) -> bool {
        matches!(self, Scheme::H2c | Scheme::H2)
    }

    pub fn is_tls(self) -> bool {
        matches!(self, Scheme::Https | Scheme::H2)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Upstream {
    /// Empty if the Service, its port or its endpoints do not exist.
    pub targets: Interned<Vec<SocketAddr>>,
    /// A name outside the cluster and a port, which replace `targets`.
    pub outside: Option<(String, u16)>,
    /// A NetworkPolicy stands between the route's namespace and the Service, so there are no targets.
    pub is_denied: bool,
    pub scheme: Scheme,
    /// Applies if the scheme has TLS.
    pub tls: BackendTls,
    /// The Service has `sessionAffinity: ClientIP`.
    pub sticky: bool,
    pub timeout_seconds: u32,
    pub connect_seconds: Option<u32>,
    /// The time from sending a request until its response starts.
    pub deadline_ms: Option<u64>,
    /// A request waits for an endpoint if there is none.
    pub waits: bool,
    pub origin: Arc<Origin>,
    /// Divides `targets` while some, but not all, belong to a canary rollout.
    pub split: Option<Box<Split>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Split {
    pub percent: u8,
    pub canary: Arc<Upstream>,
    pub stable: Arc<Upstream>,
}

impl Upstream {
    pub fn must_wait(&self) -> bool {
        self.waits && self.targets.is_empty() && self.outside.is_none() && !self.is_denied
    }

    /// Also applies to both sides of a split.
    pub(crate) fn set_scheme(&mut self, scheme: Scheme) {
        self.scheme = scheme;
        if let Some(split) = &mut self.split {
            Arc::make_mut(&mut split.canary).scheme = scheme;
            Arc::make_mut(&mut split.stable).scheme = scheme;
        }
    }
}

/// The names under which requests are counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    pub namespace: String,
    pub ingress: String,
    pub service: String,
    /// The ReplicaSet, for the requests to the new pods of a canary rollout.
    pub canary: String,
}

/// The Service that a cluster DNS name stands for.
fn service_named(host: &str) -> Option<Name> {
    let (namespace, name) = objects::destination::service_of(host)?;
    Some((namespace.into(), name.into()))
}

/// Looks up Services, and records which ones the routes depend on.
pub(crate) struct Resolver<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) used: Used,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Used {
    pub(crate) services: BTreeSet<Name>,
    pub(crate) origins: BTreeSet<Arc<Origin>>,
    /// The result depends on which namespaces have NetworkPolicies.
    pub(crate) policies: bool,
    /// An upstream has a name outside the cluster.
    pub(crate) outside: bool,
}

impl Resolver<'_> {
    pub(crate) fn new(cluster: &Cluster) -> Resolver<'_> {
        Resolver { cluster, used: Used::default() }
    }

    /// Adds the endpoints of a Service port to `base`. The scheme follows the port's `appProtocol`.
    pub(crate) fn service(&mut self, name: &Name, backend: &Backend, protocol: Protocol, base: Upstream) -> Upstream {
        self.used.origins.insert(base.origin.clone());
        self.used.services.insert(name.clone());
        let service = self.cluster.services.get(name);
        let Some((service, host)) = service.and_then(|service| Some((service, service.external_name.as_ref()?))) else {
            return self.endpoints(name, backend, protocol, base);
        };
        let named = service.ports.iter().find(|port| port.name == backend.port_name).map_or(0, |port| port.port);
        let port = if backend.port == 0 { named } else { backend.port };
        self.host(host, port, base)
    }

    /// Adds the endpoints behind a DNS name that the namespace of `base` has chosen.
    pub(crate) fn host(&mut self, host: &str, port: u16, base: Upstream) -> Upstream {
        let Some(name) = service_named(host) else {
            self.used.outside = true;
            return Upstream { outside: Some((host.trim_matches(['[', ']']).into(), port)), ..base };
        };
        self.used.services.insert(name.clone());
        self.used.policies |= name.0 != base.origin.namespace;
        let Some(service) = self.cluster.services.get(&name) else { return base };
        if !destinations::allows_service(self.cluster, &base.origin.namespace, &name.0, service) {
            return Upstream { is_denied: true, ..base };
        }
        match &service.external_name {
            Some(alias) if service_named(alias).is_none() => self.host(alias, port, base),
            _ => self.endpoints(&name, &Backend { port, ..Backend::default() }, Protocol::Tcp, base),
        }
    }

    fn endpoints(&mut self, name: &Name, backend: &Backend, protocol: Protocol, base: Upstream) -> Upstream {
        self.used.services.insert(name.clone());
        let Some(service) = self.cluster.services.get(name) else { return base };
        let mut ports = service.ports.iter().filter(|port| port.protocol == protocol);
        let found = ports
            .find(|port| if backend.port == 0 { port.name == backend.port_name } else { port.port == backend.port });
        let Some(port) = found else { return base };
        // A pod of a dual-stack Service is listed once in each family.
        let is_primary =
            |address: IpAddr| service.cluster_ips.first().is_none_or(|ip| ip.is_ipv4() == address.is_ipv4());
        let endpoints: Vec<_> =
            self.cluster.endpoints(name, port).filter(|(endpoint, _)| is_primary(endpoint.address)).collect();
        let scheme = match port.app_protocol.as_deref().map(str::to_lowercase).as_deref() {
            Some("kubernetes.io/h2c" | "h2c" | "http2" | "grpc") => Scheme::H2c,
            Some("https" | "kubernetes.io/wss") => Scheme::Https,
            _ => Scheme::Http,
        };
        let (targets, sticky) = (Interned::new(usable(endpoints.iter().copied())), service.affinity_seconds.is_some());
        let whole = Upstream { targets, scheme, sticky, ..base };
        Upstream { split: self.split(&whole, &endpoints), ..whole }
    }

    /// If several Deployments behind one Service roll out at once, one of them is weighted.
    fn split(&mut self, whole: &Upstream, endpoints: &[(&Endpoint, u16)]) -> Option<Box<Split>> {
        let canary = endpoints.iter().filter_map(|(endpoint, _)| endpoint.canary.as_deref()).min()?;
        let of_canary = endpoints.iter().filter(|(endpoint, _)| endpoint.canary.as_deref() == Some(canary));
        let addresses: BTreeSet<IpAddr> = of_canary.map(|(endpoint, _)| endpoint.address).collect();
        let (new, old): (Vec<_>, Vec<_>) = whole.targets.iter().partition(|target| addresses.contains(&target.ip()));
        if new.is_empty() || old.is_empty() {
            return None;
        }
        let origin = Arc::new(Origin { canary: canary.replica_set.to_string(), ..Origin::clone(&whole.origin) });
        self.used.origins.insert(origin.clone());
        Some(Box::new(Split {
            percent: canary.percent,
            canary: Arc::new(Upstream { targets: Interned::new(new), origin, ..whole.clone() }),
            stable: Arc::new(Upstream { targets: Interned::new(old), ..whole.clone() }),
        }))
    }
}
