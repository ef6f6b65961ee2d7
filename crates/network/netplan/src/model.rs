//! The entries of the feed: what a worker needs to know of each cluster-wide object.
//!
//! Entries are JSON on the wire and on the worker's disk. Add fields with defaults, and never rename one.

use compact_str::CompactString;
use edge_config::blob::Blob;
use ipnet::IpNet;
use objects::Value;
use objects::selector::Labels;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// (namespace, name).
pub type Name = (CompactString, CompactString);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
    Sctp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub pod_cidrs: Vec<IpNet>,
    pub service_cidrs: Vec<IpNet>,
    pub dns: Option<IpAddr>,
    pub always_vxlan: bool,
    #[serde(skip_serializing_if = "objects::network::StubDomains::is_empty")]
    pub stub_domains: objects::network::StubDomains,
    #[serde(skip_serializing_if = "is_default")]
    pub edge: objects::edge::Settings,
    #[serde(skip_serializing_if = "is_default")]
    pub encryption: Encryption,
}

/// See `objects::encryption`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Encryption {
    pub phase: mesh::Phase,
    pub relays: Vec<String>,
    pub relaying: mesh::config::Relaying,
    pub key_rotation: String,
    /// The phase is `Sending` on the way to `Enforced`, so every node still accepts plain text.
    #[serde(skip_serializing_if = "is_default")]
    pub is_rising: bool,
    /// While the phase is rising: the nodes that are not ready. The switch does not wait for paths to them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<CompactString>,
}

/// A node as a member of the encrypted network.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct TunnelIdentity {
    pub key: mesh::PublicKey,
    /// The source address of its session. It is not one of the host's addresses if the node is behind NAT.
    pub seen_at: IpAddr,
    /// Another address of the host, from which a session has come as well.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub also_at: Option<IpAddr>,
    /// The generation of the certificate that published the key.
    pub generation: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    /// The first one is the primary address.
    pub addresses: Vec<IpAddr>,
    /// Its `ExternalIP` addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub public: Vec<IpAddr>,
    /// The host's addresses with their prefix lengths.
    pub links: Vec<IpNet>,
    pub pod_cidrs: Vec<IpNet>,
    pub zone: CompactString,
    /// It has `PROXY_PEER_CAPABILITY`.
    #[serde(skip_serializing_if = "is_default")]
    pub marks_proxy: bool,
    /// It has `PROXY_SOURCE_CAPABILITY`.
    #[serde(skip_serializing_if = "is_default")]
    pub knows_proxy_source: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub tunnel: Option<TunnelIdentity>,
}

impl Node {
    /// Whether an interface of the host has the address.
    pub fn has(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address) || self.links.iter().any(|link| link.addr() == address)
    }

    /// Whether a router or a load balancer replaces the source of its session. This is known only with encryption.
    pub fn is_behind_nat(&self) -> bool {
        self.tunnel.is_some_and(|identity| !self.has(identity.seen_at))
    }

    /// Whether the masters have seen it only at addresses that its Node does not list.
    pub fn is_unconfirmed(&self) -> bool {
        self.tunnel.is_some_and(|identity| !self.addresses.contains(&identity.seen_at))
    }
}

/// A port of a Service, an EndpointSlice or a pod.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Port {
    pub name: CompactString,
    pub protocol: Protocol,
    #[serde(alias = "containerPort")]
    pub port: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_port: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_protocol: Option<CompactString>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Preference {
    #[default]
    None,
    #[serde(alias = "PreferClose")]
    PreferSameZone,
    PreferSameNode,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    /// Empty for a headless or ExternalName Service.
    pub cluster_ips: Vec<IpAddr>,
    pub external_name: Option<String>,
    pub ports: Vec<Port>,
    pub selector: Labels,
    pub affinity_seconds: Option<u32>,
    pub internal_local: bool,
    pub preference: Preference,
    pub external: Option<Box<External>>,
    /// The value of `project::PROXY_GUESTS_ANNOTATION`.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub proxy_guests: CompactString,
    /// See `objects::compose::ALL_PORTS`.
    #[serde(skip_serializing_if = "is_default")]
    pub all_ports: bool,
    /// See `objects::compose::PREFER_READY`.
    #[serde(skip_serializing_if = "is_default")]
    pub prefers_ready: bool,
    /// See `objects::compose::DNS_NAMES`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_names: Vec<String>,
    /// See `project::PUBLIC_MASTERS_ANNOTATION`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub public_masters: Vec<String>,
}

/// The part of a Service that concerns traffic from outside the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct External {
    pub external_ips: Vec<IpAddr>,
    pub load_balancer_ips: Vec<IpAddr>,
    /// The node that announces `load_balancer_ips`, if they come from the pool.
    pub announcer: Option<CompactString>,
    pub source_ranges: Vec<IpNet>,
    pub local: bool,
    pub health_port: Option<u16>,
    /// The Service is the address of a Gateway. Its traffic goes to the local proxy, which listens on the node ports.
    #[serde(skip_serializing_if = "is_default")]
    pub is_gateway: bool,
    /// In addition, the node ports 80 and 443 stand for the proxy's configured ports.
    #[serde(skip_serializing_if = "is_default")]
    pub is_ingress: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Endpoint {
    pub address: IpAddr,
    pub ready: bool,
    pub serving: bool,
    pub terminating: bool,
    /// Its pod was ready until its node stopped being ready, so it may still be serving.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_last_resort: bool,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub hostname: CompactString,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub node: CompactString,
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub zone: CompactString,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<Box<Canary>>,
}

/// The new pods of a canary rollout, and their share of the proxy's requests.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Canary {
    pub replica_set: CompactString,
    pub percent: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Slice {
    pub service: CompactString,
    pub ports: Vec<Port>,
    pub endpoints: Vec<Endpoint>,
}

/// A Service port by name, or else by number.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Backend {
    pub service: CompactString,
    /// Replaces an empty `service`. Only masters of feature level 6 set it, and a worker stores its feed.
    #[serde(skip_serializing_if = "is_default")]
    pub newer_service: CompactString,
    pub port_name: CompactString,
    pub port: u16,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressPath {
    pub host: String,
    pub path: String,
    pub exact: bool,
    /// The path type is `ImplementationSpecific`.
    #[serde(skip_serializing_if = "is_default")]
    pub is_unspecified: bool,
    pub backend: Backend,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct IngressTls {
    pub hosts: Vec<String>,
    pub secret_name: CompactString,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ingress {
    /// Creation time in milliseconds. The older Ingress wins a conflict.
    pub created: i64,
    pub timeout_seconds: u32,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub waits: bool,
    /// It asks for a restriction that the proxy does not apply. Its backends name no Service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_closed: bool,
    pub default_backend: Option<Backend>,
    /// The hosts of rules without paths. All their requests go to the default backend.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bare_hosts: Vec<String>,
    pub paths: Vec<IngressPath>,
    pub tls: Vec<IngressTls>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub options: Option<Box<edge_config::options::Options>>,
    /// A canary has these instead of `paths`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub canary_paths: Vec<IngressPath>,
}

impl Ingress {
    /// Removes the routes and certificates of the other hosts.
    pub fn retain_hosts(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.paths.retain(|path| is_kept(&path.host));
        self.canary_paths.retain(|path| is_kept(&path.host));
        self.bare_hosts.retain(|host| is_kept(host));
        // An entry without hosts is for all of them.
        self.tls.retain(|tls| tls.hosts.is_empty() || tls.hosts.iter().any(|host| is_kept(host)));
        self.tls.iter_mut().for_each(|tls| tls.hosts.retain(|host| is_kept(host)));
    }
}

/// The certificate chain and key of a Secret, as the Secret stores them: PEM in base64.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificate {
    pub chain: Blob,
    pub key: Blob,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate").finish_non_exhaustive()
    }
}

/// The `spec` of a NetworkPolicy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Policy {
    pub pod_selector: Value,
    pub policy_types: Vec<String>,
    pub ingress: Vec<PolicyRule>,
    pub egress: Vec<PolicyRule>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PolicyRule {
    #[serde(alias = "from", alias = "to")]
    pub peers: Vec<PolicyPeer>,
    pub ports: Vec<PolicyPort>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PolicyPeer {
    pub pod_selector: Value,
    pub namespace_selector: Value,
    pub ip_block: Option<IpBlock>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IpBlock {
    pub cidr: String,
    pub except: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PolicyPort {
    pub protocol: Protocol,
    /// A number, a name, or null for all ports.
    pub port: Value,
    pub end_port: Option<u16>,
}

/// A pod as a peer of network policies.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pod {
    pub labels: Labels,
    pub addresses: Vec<IpAddr>,
    pub named_ports: Vec<Port>,
}

/// A terminating pod of a node that the masters have lost.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Evicted {
    pub node: CompactString,
    pub addresses: Vec<IpAddr>,
    /// The pod's object still exists, so it keeps its connections while its host responds.
    #[serde(skip_serializing_if = "is_default")]
    pub is_terminating: bool,
}
