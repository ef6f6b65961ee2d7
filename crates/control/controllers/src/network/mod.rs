//! Controllers for endpoints, load balancers, Ingresses and Gateways.

pub(crate) mod capabilities;
pub(crate) mod endpoints;
pub(crate) mod exposure;
pub(crate) mod gateway;
pub(crate) mod hosts;
pub(crate) mod ingress;
pub(crate) mod load_balancer;
pub(crate) mod service_cidrs;
pub(crate) mod slices;
pub(crate) mod system_services;
