//! Plans a worker's network: nftables rules, DNS records, proxy routes and host routes.
//!
//! Pure. The masters `project` objects to the compact entries of `model` and feed them to every worker. A worker keeps
//! them in a `Cluster`, and a `Planner` turns each change into a `Diff` that `netd` applies.

mod cluster;
mod derived;
pub mod destinations;
pub mod dns;
pub mod encryption;
pub mod entry;
pub mod environment;
pub mod gateway;
mod holders;
pub mod host;
mod ingress;
pub mod interned;
pub mod model;
pub mod nft;
pub mod peers;
mod planner;
pub mod project;
pub mod reach;
pub mod registration;
pub mod routes;
mod rules;
pub mod sample;
pub mod service_budget;
mod shards;
pub mod suspicion;
#[cfg(test)]
mod tests;
mod upstream;

pub use cluster::{Cluster, Dirty};
pub use derived::{Change, Changes};
pub use planner::{Diff, Frontend, HealthCheck, HostPort, Local, LocalPod, Planner};
pub use rules::SERVICE_MARK;
pub use rules::proxy_peer::{PROXY_LABEL, PROXY_MARK, PROXY_PEER_CAPABILITY, PROXY_SOURCE_CAPABILITY};

/// The bridge that the pods of a node are attached to.
pub const BRIDGE: &str = "balsa0";
/// The VXLAN device that leads to workers on other links.
pub const TUNNEL: &str = "balsa-vxlan";
pub const TUNNEL_PORT: u16 = 8472;
/// The port that the DNS server listens on. Port 53 of the DNS address is translated to it, which leaves port 53 free
/// for programs on the node.
pub const DNS_PORT: u16 = 10_053;
/// The condition that a Node has while the host's firewall drops its pods' DNS queries.
pub const DNS_BLOCKED: &str = "FirewallBlocksDNS";
/// The condition of a Node whose firewall does not forward the traffic of pods.
pub const PODS_BLOCKED: &str = "FirewallBlocksPods";
