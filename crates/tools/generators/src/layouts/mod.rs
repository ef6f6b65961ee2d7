//! Generates the networks that people have: sites, NATs, ways to the masters, and bad links.
//!
//! A `Layout` has one value of each part. Its `Topology` has the hosts and their addresses, and predicts where a packet
//! arrives. `plans` checks the workers' plans against that, and `tests/it/network/layouts` runs a real cluster on it.

mod layout;
#[cfg(test)]
mod plans;
mod script;
mod topology;

pub use layout::{Addresses, Event, Families, Layout, Link, Naming, Roles, Site, Way};
pub use topology::{API_PORT, BALANCED_PORT, Host, Network, Topology, VISITOR};
