//! Validation rules and table cells that the networking kinds share.

use super::container::{PORT, port_name_problems};
use crate::views::Service;
use crate::{FieldErrors, Value, ValueExt, json, validate};
use ipnet::IpNet;
use std::fmt::Display;
use std::net::IpAddr;

pub(super) const PROTOCOLS: &[&str] = &["TCP", "UDP", "SCTP"];

/// The items of the list at `path`, for changing them.
pub(super) fn each<'a>(object: &'a mut Value, path: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    let list = path.split('.').try_fold(object, |value, field| value.get_mut(field));
    list.and_then(Value::as_array_mut).into_iter().flatten()
}

/// Sets `path` if it is absent or the empty string.
pub(super) fn default_text(object: &mut Value, path: &str, text: &str) {
    if object.text(path).is_empty() {
        object.set(path, text);
    }
}

/// The strings of the list at `path`.
pub fn texts<'a>(object: &'a Value, path: &str) -> Vec<&'a str> {
    object.items(path).iter().filter_map(Value::as_str).collect()
}

pub(super) fn ip(value: &Value, path: &str, errors: &mut FieldErrors) -> Option<IpAddr> {
    let parsed = value.as_str().and_then(|text| text.parse::<IpAddr>().ok());
    match parsed {
        None => errors.invalid(path, value, "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"),
        Some(address) if address.to_canonical() != address => {
            errors.invalid(path, value, "must not be an IPv4-mapped IPv6 address");
        }
        Some(address) => return Some(address),
    }
    None
}

/// Validates an address that traffic is sent to. Addresses that are local to a node or link are rejected.
pub(super) fn endpoint_ip(value: &Value, path: &str, errors: &mut FieldErrors) -> Option<IpAddr> {
    let address = ip(value, path, errors)?;
    let (link_local, link_multicast) = match address {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (v6.is_unicast_link_local(), v6.segments()[0] & 0xff0f == 0xff02),
    };
    let problems = [
        (address.is_unspecified(), "may not be unspecified (0.0.0.0, ::)"),
        (address.is_loopback(), "may not be in the loopback range (127.0.0.0/8, ::1/128)"),
        (link_local, "may not be in the link-local range (169.254.0.0/16, fe80::/10)"),
        (link_multicast, "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)"),
    ];
    problems.iter().filter(|(applies, _)| *applies).for_each(|(_, why)| errors.invalid(path, value, why));
    Some(address)
}

pub(super) fn cidr(value: &Value, path: &str, errors: &mut FieldErrors) -> Option<IpNet> {
    let parsed = value.as_str().and_then(|text| text.trim().parse().ok());
    if parsed.is_none() {
        errors.invalid(path, value, "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)");
    }
    parsed
}

/// Warns of a range with bits after its prefix. Its author may have meant one address, but it covers the whole network.
pub(super) fn ambiguous_cidr(text: &str, path: impl Display) -> Option<String> {
    let range: IpNet = text.trim().parse().ok()?;
    let (network, address) = (range.trunc(), IpNet::from(range.addr()));
    if range == network {
        return None;
    }
    Some(format!(
        "{path}: {text:?} is ambiguous, and covers all of {network}; write that, or {address} for one address"
    ))
}

/// The same for each range of the list at `path`.
pub(super) fn ambiguous_cidrs<'a>(list: impl IntoIterator<Item = &'a str>, path: impl Display) -> Vec<String> {
    list.into_iter().enumerate().filter_map(|(i, text)| ambiguous_cidr(text, format_args!("{path}[{i}]"))).collect()
}

/// Validates a port number; an absent one counts as 0.
pub(super) fn port_number(value: &Value, path: &str, errors: &mut FieldErrors) {
    let number = value.as_i64().unwrap_or(0);
    if !(PORT.0..=PORT.1).contains(&number) {
        errors.invalid(path, &json!(number), "must be between 1 and 65535, inclusive");
    }
}

pub(super) fn port_number_or_name(value: &Value, path: &str, errors: &mut FieldErrors) {
    match value.as_str() {
        Some(name) => port_name_problems(name).iter().for_each(|why| errors.invalid(path, value, why)),
        None => port_number(value, path, errors),
    }
}

/// Validates the protocol and `appProtocol` of a port at `path`.
pub(super) fn protocols(port: &Value, path: &str, errors: &mut FieldErrors) {
    validate::one_of(port, path, "protocol", PROTOCOLS, errors);
    if let Some(name) = port.at("appProtocol").as_str() {
        validate::qualified_name(name, &format!("{path}.appProtocol"), errors);
    }
}

/// Validates `status.loadBalancer` of a Service or an Ingress.
pub(super) fn load_balancer_status(object: &Value, errors: &mut FieldErrors) {
    for (i, entry) in object.items("status.loadBalancer.ingress").iter().enumerate() {
        let path = format!("status.loadBalancer.ingress[{i}]");
        if !entry.text("ip").is_empty() {
            ip(entry.at("ip"), &format!("{path}.ip"), errors);
        } else if !entry.at("ipMode").is_null() {
            errors.forbidden(format!("{path}.ipMode"), "may not be specified when `ip` is not set");
        }
        validate::one_of(entry, &path, "ipMode", &["VIP", "Proxy"], errors);
        if !entry.text("hostname").is_empty() {
            host_name(entry.at("hostname"), &format!("{path}.hostname"), errors);
        }
    }
}

pub(super) fn host_name(value: &Value, path: &str, errors: &mut FieldErrors) {
    validate::name(validate::NameRule::Subdomain, value, path, errors);
    if value.as_str().is_some_and(|text| text.parse::<IpAddr>().is_ok()) {
        errors.invalid(path, value, "must be a DNS name, not an IP address");
    }
}

/// The addresses and host names in `status.loadBalancer`.
pub(super) fn load_balancer_addresses(object: &Value) -> Vec<&str> {
    let entries = Service::of(object).status().load_balancer().ingress().iter();
    entries.map(|entry| if entry.ip().is_empty() { entry.hostname() } else { entry.ip() }).collect()
}

/// A cell that shows the first three items and counts the rest.
pub(super) fn abbreviated(items: &[String], empty: &str) -> Value {
    match items.len() {
        0 => empty.into(),
        1..=3 => items.join(",").into(),
        n => format!("{} + {} more...", items[..3].join(","), n - 3).into(),
    }
}
