//! Keeps what the source's ingress controllers did, now that Balsa's proxy takes their place. Pure.

pub(crate) mod controllers;
pub(crate) mod policies;
mod settings;
pub(crate) mod traefik;

pub(crate) use inventory::ingress::read;
