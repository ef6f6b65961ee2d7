//! The annotation in which the masters record a node's part in the encrypted network.

use crate::encryption::is_site_local;
use crate::model::{self, TunnelIdentity};
use mesh::{Phase, Progress};
use objects::kinds::node::{CAPABILITY_NETWORK, Summary, tunnel_addresses};
use objects::views::Node;
use objects::{Record, Value, ValueExt};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

pub const ANNOTATION: &str = "balsa.dev/tunnel";

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Registration {
    #[serde(flatten)]
    pub identity: TunnelIdentity,
    /// `None` for a new node that has not set up its network yet.
    pub phase: Option<Phase>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub private: Option<PrivateAddress>,
}

/// A node's private IPv4 address.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct PrivateAddress {
    pub address: IpAddr,
    /// Another Node has listed it too, so that node cannot reach this one there.
    pub is_shared: bool,
}

impl Registration {
    /// A damaged annotation counts as none, and the worker's next report replaces it.
    pub fn read(node: &Value) -> Option<Registration> {
        serde_json::from_str(node.annotation(ANNOTATION)?).ok()
    }

    pub fn of(node: &Record) -> Option<Registration> {
        *node.derived(|| serde_json::from_str(node.view::<Node>().annotation(ANNOTATION)?).ok())
    }
}

/// A Node with the identity of its registration.
pub fn node(node: &Value) -> model::Node {
    model::Node { tunnel: Registration::read(node).map(|own| own.identity), ..crate::project::node(node) }
}

/// `None` for a node that routes no pod traffic.
pub fn progress(node: &Record) -> Option<Progress> {
    let summary = Summary::of(node);
    let has_subnet = || !node.view::<Node>().spec().pod_cidrs().is_empty();
    let phase = match Registration::of(node) {
        Some(registration) => registration.phase?,
        None if summary.has_capability(CAPABILITY_NETWORK) && has_subnet() => Phase::Off,
        None => return None,
    };
    Some(Progress { phase, is_ready: summary.ready == "True" })
}

/// The tunnel addresses of a node whose own addresses may not lead to it from every other node. Otherwise none.
pub fn substitute_addresses(object: &Value) -> Vec<IpAddr> {
    let Some(own) = Registration::read(object).filter(|own| own.phase >= Some(Phase::Sending)) else {
        return Vec::new();
    };
    let node = node(object);
    // A host at home can reach the masters over IPv6, and have a private IPv4 address.
    let has_site = !mesh::is_private(own.identity.seen_at) && node.addresses.iter().copied().any(is_site_local);
    let is_shared = own.private.is_some_and(|private| private.is_shared);
    if node.is_unconfirmed() || has_site || is_shared { tunnel_addresses(object) } else { Vec::new() }
}
