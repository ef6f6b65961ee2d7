//! Controllers for endpoints, load balancers, Ingresses and Gateways.

pub(crate) mod capabilities;
mod cloud;
mod conditions;
pub(crate) mod endpoints;
pub(crate) mod exposure;
pub(crate) mod gateway;
mod gateway_service;
mod held_ports;
pub(crate) mod hosts;
pub mod ingress;
pub(crate) mod ingress_address;
pub(crate) mod load_balancer;
mod published;
pub(crate) mod service_cidrs;
pub(crate) mod slices;
pub(crate) mod system_services;
