//! The rules for every connection that Balsa makes to a host that a user has named.

use crate::network::CLUSTER_DOMAIN;
use std::net::{IpAddr, Ipv6Addr};

/// The namespace and the name of the Service with this DNS name. For one of its pods, the name is `HOSTNAME.SERVICE`.
pub fn service_of(host: &str) -> Option<(&str, &str)> {
    let host = host.trim_end_matches('.');
    let short = host.strip_suffix(CLUSTER_DOMAIN).and_then(|rest| rest.strip_suffix('.')).unwrap_or(host);
    let (name, namespace) = short.strip_suffix(".svc")?.rsplit_once('.')?;
    Some((namespace, name))
}

/// Whether an address leads to the connecting host itself, to a metadata service, or to several hosts.
pub fn is_forbidden(address: IpAddr) -> bool {
    const EC2_METADATA: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);
    let address = address.to_canonical();
    let is_on_link = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6 == EC2_METADATA,
    };
    is_on_link || address.is_loopback() || address.is_unspecified() || address.is_multicast()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_and_link_local_services_are_forbidden() {
        let check = |text: &str| is_forbidden(text.parse().unwrap());
        let forbidden =
            ["127.0.0.2", "::1", "0.0.0.0", "169.254.1.1", "::ffff:169.254.1.1", "fe80::1", "fd00:ec2::254"];
        assert!(forbidden.into_iter().all(check) && !check("192.0.2.1") && !check("2001:db8::1"));
    }

    #[test]
    fn a_service_has_a_short_and_a_full_name() {
        for host in ["s3.store.svc", "s3.store.svc.cluster.local", "s3.store.svc.cluster.local."] {
            assert_eq!(service_of(host), Some(("store", "s3")));
        }
        assert_eq!([service_of("s3.store"), service_of("s3.store.svc.example.com")], [None, None]);
    }
}
