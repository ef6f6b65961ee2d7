//! The headers that the proxy removes and adds.

use super::connection::Client;
use http::header::{CONNECTION, COOKIE, FORWARDED, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue};
use objects::edge::Settings;
use std::net::{IpAddr, SocketAddr};

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(super) const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub(super) const CLIENT_CERTIFICATE: HeaderName = HeaderName::from_static("ssl-client-cert");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Whether a header applies to one connection only (RFC 9110, section 7.6.1). `Proxy` is removed for CVE-2016-5385.
fn is_hop_by_hop(name: &HeaderName) -> bool {
    [CONNECTION, TRANSFER_ENCODING, UPGRADE].contains(name)
        || matches!(
            name.as_str(),
            "keep-alive" | "proxy-connection" | "proxy-authorization" | "proxy" | "http2-settings"
        )
}

pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let Some(connection) = headers.remove(CONNECTION) else {
        while let Some(name) = headers.keys().find(|name| is_hop_by_hop(name)).cloned() {
            headers.remove(name);
        }
        return;
    };
    let listed = connection.to_str().unwrap_or("").split(',').map(str::trim);
    listed.filter(|name| !name.eq_ignore_ascii_case("keep-alive")).for_each(|name| drop(headers.remove(name)));
    remove_hop_by_hop(headers);
}

/// The `Upgrade` header to pass on. An upgrade to HTTP or TLS is dropped, because later requests on the connection
/// would bypass the routes.
pub(super) fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let offer = headers.get(UPGRADE)?;
    // Backends differ in how they split the list, so every word counts.
    let mut words = offer.to_str().ok()?.split(|letter: char| !letter.is_ascii_alphanumeric());
    let carries_http = |word: &str| ["h2c", "h2", "http", "tls"].iter().any(|name| word.eq_ignore_ascii_case(name));
    if offer.is_empty() || words.any(carries_http) {
        return None;
    }
    Some(offer.clone())
}

/// The client behind trusted proxies: the last address in `X-Forwarded-For` that is not one of theirs.
pub(super) fn client_address(headers: &HeaderMap, peer: IpAddr, settings: &Settings) -> IpAddr {
    let mut client = peer;
    for hop in headers.get_all(FOR).iter().rev().flat_map(|value| value.to_str().unwrap_or("").rsplit(',')) {
        let parsed = hop.trim().parse().or_else(|_| hop.trim().parse::<SocketAddr>().map(|address| address.ip()));
        match parsed {
            Ok(address) if settings.trusts(client) => client = IpAddr::to_canonical(&address),
            _ => break,
        }
    }
    client
}

/// Prepares a request's headers for the backend. Forwarding headers are replaced, unless the peer is a trusted proxy.
/// Then `behind_proxy` is the client's address.
pub(super) fn prepare(
    headers: &mut HeaderMap,
    host: HeaderValue,
    (client, behind_proxy): (&Client, Option<IpAddr>),
    upgrade: Option<HeaderValue>,
    is_http2: bool,
) {
    let takes_trailers =
        headers.remove(TE).is_some_and(|value| value.to_str().is_ok_and(|text| text.contains("trailers")));
    remove_hop_by_hop(headers);
    super::identity::remove(headers);
    if behind_proxy.is_none() {
        headers.remove(FORWARDED);
    }
    if takes_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    if let Some(protocol) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, protocol);
    }
    // HTTP/2 clients split the cookies into several fields; HTTP/1.1 allows only one.
    if is_http2 && headers.get_all(COOKIE).iter().nth(1).is_some() {
        let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
            headers.insert(COOKIE, joined);
        }
    }
    headers.reserve(6);
    let scheme = HeaderValue::from_static(if client.door.is_tls { "https" } else { "http" });
    let own = [(PROTO, scheme), (PORT, client.forwarded_port.clone()), (FORWARDED_HOST, host.clone())];
    headers.insert(HOST, host);
    let Some(address) = behind_proxy else {
        headers.insert(FOR, client.forwarded_for.clone());
        headers.insert(REAL_IP, client.forwarded_for.clone());
        return own.into_iter().for_each(|(name, value)| drop(headers.insert(name, value)));
    };
    let hops: Vec<&[u8]> =
        headers.get_all(FOR).iter().chain([&client.forwarded_for]).map(HeaderValue::as_bytes).collect();
    let chain = HeaderValue::from_bytes(&hops.join(&b", "[..])).unwrap_or_else(|_| client.forwarded_for.clone());
    headers.insert(FOR, chain);
    headers.insert(REAL_IP, address.to_string().try_into().unwrap_or_else(|_| client.forwarded_for.clone()));
    for (name, value) in own {
        headers.entry(name).or_insert(value);
    }
}

/// The value of a cookie.
pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let pairs =
        headers.get_all(COOKIE).iter().flat_map(|value| str::from_utf8(value.as_bytes()).unwrap_or("").split(';'));
    pairs.filter_map(|pair| pair.trim().split_once('=')).find(|(own, _)| *own == name).map(|(_, value)| value)
}

/// The proxy removes `Transfer-Encoding`, so it would pass on a compressed body as if it were plain.
pub(super) fn has_other_coding(headers: &HeaderMap) -> bool {
    headers
        .get_all(http::header::TRANSFER_ENCODING)
        .iter()
        .any(|value| !value.as_bytes().eq_ignore_ascii_case(b"chunked"))
}
