//! Shares a bounded resource among tenants, so that one of them cannot use it up.
//!
//! | Type | For | When it is full |
//! | --- | --- | --- |
//! | [`Turns`] | Work that can wait | The tenant that has used the least time goes next. |
//! | [`Slots`] | Connections, and work that cannot wait | Large holders are rejected first. |
//! | [`Cache`] | Values that can be computed again | The largest holder loses its values. |
//! | [`Unauthenticated`] | Connections whose tenant is not known yet | The largest holder loses its oldest. |
//!
//! [`Batcher`] shares a fixed cost among concurrent requests.

mod batcher;
mod cache;
mod queue;
mod slots;
mod unauthenticated;

pub use batcher::{Batcher, Outstanding};
pub use cache::Cache;
pub use queue::{Turn, Turns};
pub use slots::{Slot, Slots};
pub use unauthenticated::{Ticket, Unauthenticated};

use std::net::{IpAddr, Ipv6Addr};

/// The address under which a client is counted. An IPv6 client can choose any address of its /64.
pub fn client_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_ipv6_network_is_one_client() {
        let client = |text: &str| super::client_of(text.parse().unwrap()).to_string();
        assert_eq!([client("2001:db8::1:2"), client("::ffff:192.0.2.1")], ["2001:db8::", "192.0.2.1"]);
    }
}
