//! The address of a host that is not on its interface. The operator states it, because no outside service is asked.

use crate::config::{bare_address, host_of, host_port};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::str::FromStr;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PublicAddress {
    /// An IP address, or a name in lower case.
    pub host: String,
    /// Of a master's API.
    pub port: Option<u16>,
}

impl FromStr for PublicAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<PublicAddress, String> {
        let invalid =
            || format!("{text:?} is not a public address; specify an IP address or a host name, such as 203.0.113.10");
        let (host, port) = match bare_address("", text) {
            Ok(host) => (host, None),
            Err(_) => {
                let port: NonZeroU16 =
                    text.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).ok_or_else(invalid)?;
                (bare_address("", host_of(text)).map_err(|_| invalid())?, Some(port.get()))
            }
        };
        match host.parse::<IpAddr>() {
            Ok(address) if mesh::is_routable(address) => Ok(PublicAddress { host: address.to_string(), port }),
            // No top-level domain is a number, so this is a mistyped IPv4 address.
            Err(_) if host.rsplit('.').next().is_some_and(|last| last.parse::<u64>().is_err()) => {
                Ok(PublicAddress { host: host.to_lowercase(), port })
            }
            _ => Err(invalid()),
        }
    }
}

impl fmt::Display for PublicAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => f.write_str(&host_port(&self.host, port)),
            None => f.write_str(&self.host),
        }
    }
}

impl From<PublicAddress> for String {
    fn from(address: PublicAddress) -> String {
        address.to_string()
    }
}

impl TryFrom<String> for PublicAddress {
    type Error = String;

    fn try_from(text: String) -> Result<PublicAddress, String> {
        text.parse().map_err(|why| format!("publicAddress: {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_or_a_name_can_have_a_port() {
        for (text, expected) in [
            ("203.0.113.10", "203.0.113.10"),
            ("Shop.Example:16443", "shop.example:16443"),
            ("[2001:DB8::1]", "2001:db8::1"),
            ("[2001:db8::1]:443", "[2001:db8::1]:443"),
        ] {
            assert_eq!(text.parse::<PublicAddress>().unwrap().to_string(), expected);
        }
        for text in [
            "",
            "0.0.0.0",
            "127.0.0.1",
            "fe80::1",
            "203.0.113.300",
            "a:0",
            "a:65536",
            "https://a",
            "a b",
            "10.0.0.1/24",
        ] {
            assert!(text.parse::<PublicAddress>().is_err(), "{text}");
        }
    }
}
