//! Probes and lifecycle hooks.

mod dial;
pub(crate) mod grpc_probe;
pub(crate) mod hook;
pub(crate) mod http_get;
pub(crate) mod probe;
