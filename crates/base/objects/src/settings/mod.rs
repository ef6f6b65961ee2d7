//! Cluster-wide settings, each stored in a ConfigMap of `kube-system`.

pub mod edge;
pub mod encryption;
pub mod monitoring;
pub mod network;
pub mod scheduling;
pub(crate) mod tunnel_port;
