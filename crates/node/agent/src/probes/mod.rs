//! Probes and lifecycle hooks.

pub(crate) mod command;
mod dial;
pub(crate) mod grpc_probe;
pub(crate) mod hook;
pub(crate) mod http_get;
pub(crate) mod probe;
