//! Starts real Kubernetes and development clusters of Balsa, for the benchmarks and for `compare`.

pub mod client;
pub mod control_plane;
pub mod dev_cluster;
pub mod etcd;
pub mod node;
pub mod process;
