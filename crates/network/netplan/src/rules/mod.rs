//! The nftables rules of a worker, by owner: the base chains, each Service, and the local pods.

pub(crate) mod affinity;
pub(crate) mod api;
pub(crate) mod base;
mod encryption;
pub(crate) mod evicted;
pub(crate) mod policy;
pub(crate) mod proxy_peer;
mod ranges;
pub(crate) mod service;
mod usage;

use crate::model::Node;
use crate::nft::Family;
use crate::{Cluster, Local};
use ipnet::IpNet;

/// The packet mark that asks `postrouting` to masquerade a connection. kube-proxy uses the same bit.
const MASQUERADE: &str = "0x4000";

/// The bit of the connection mark that means "translated for a Service". The host's forward chains accept only those
/// translated connections. It is not a bit of 51820, which wg-quick stores in that mark.
pub const SERVICE_MARK: u32 = 0x2000;

/// What every rule may depend on.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) local: &'a Local,
    /// This worker's node.
    pub(crate) node: &'a Node,
}

fn mark_connection() -> String {
    format!("ct mark set ct mark | {SERVICE_MARK:#x}")
}

fn of_family(networks: &[IpNet], family: Family) -> Vec<IpNet> {
    networks.iter().map(IpNet::trunc).filter(|network| Family::of(network.addr()) == family).collect()
}

/// A match for addresses outside all these networks. An anonymous set would reject networks that overlap.
fn outside(selector: &str, networks: &[IpNet]) -> String {
    networks.iter().map(|network| format!("{selector} != {network} ")).collect()
}

impl Context<'_> {
    /// Whether this node's pods have addresses of a family.
    pub(crate) fn has(&self, family: Family) -> bool {
        !of_family(&self.node.pod_cidrs, family).is_empty()
    }
}
