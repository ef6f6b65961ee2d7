//! The environment variables that describe the Services that exist when a container starts.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/service#environment-variables.

use crate::Cluster;
use crate::model::{Name, Service};
use objects::network::API_SERVICE;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The variables of `default/kubernetes` and, with `links`, of every Service in the namespace.
pub fn variables(cluster: &Cluster, namespace: &str, links: bool) -> Vec<(String, String)> {
    let api: Name = (API_SERVICE.0.into(), API_SERVICE.1.into());
    let linked = cluster.services_in(namespace).take_while(|_| links);
    let services = cluster.services.get_key_value(&api).into_iter().chain(linked);
    let services: BTreeMap<&str, &Service> = services
        .filter(|(_, service)| !service.cluster_ips.is_empty())
        .map(|(name, service)| (name.1.as_str(), service))
        .collect();
    let upper = |name: &str| name.to_uppercase().replace('-', "_");
    let mut all = Vec::new();
    for (name, service) in services {
        let (name, host) = (upper(name), service.cluster_ips[0]);
        all.push((format!("{name}_SERVICE_HOST"), host.to_string()));
        for (i, port) in service.ports.iter().enumerate() {
            let (number, url) =
                (port.port.to_string(), format!("{}://{}", port.protocol, SocketAddr::new(host, port.port)));
            if i == 0 {
                all.push((format!("{name}_SERVICE_PORT"), number.clone()));
                all.push((format!("{name}_PORT"), url.clone()));
            }
            if !port.name.is_empty() {
                all.push((format!("{name}_SERVICE_PORT_{}", upper(&port.name)), number.clone()));
            }
            let prefix = format!("{name}_PORT_{number}_{}", upper(&port.protocol.to_string()));
            let values =
                [("", url), ("_PROTO", port.protocol.to_string()), ("_PORT", number), ("_ADDR", host.to_string())];
            all.extend(values.map(|(suffix, value)| (format!("{prefix}{suffix}"), value)));
        }
    }
    all
}
