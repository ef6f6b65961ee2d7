//! The headers that the proxy removes and adds.

use super::connection::Client;
use http::header::{CONNECTION, COOKIE, FORWARDED, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue};
use netplan::entry::HeaderRules;
use objects::edge::Settings;
use std::net::{IpAddr, SocketAddr};

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(super) const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub(super) const CLIENT_CERTIFICATE: HeaderName = HeaderName::from_static("ssl-client-cert");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const SCHEMES: [HeaderName; 2] = [HeaderName::from_static("x-forwarded-scheme"), HeaderName::from_static("x-scheme")];
const ORIGINAL_FOR: HeaderName = HeaderName::from_static("x-original-forwarded-for");
const ORIGINAL_HOST: HeaderName = HeaderName::from_static("x-original-forwarded-host");

/// The name that servers in the CGI tradition take a header for: they read `Remote_User` as `Remote-User`. `None` if it
/// has only letters, digits and hyphens.
pub(super) fn alias_of(name: &HeaderName) -> Option<String> {
    let is_usual = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    if name.as_str().bytes().all(is_usual) {
        return None;
    }
    Some(name.as_str().bytes().map(|byte| if is_usual(byte) { char::from(byte) } else { '-' }).collect())
}

/// Removes the headers that only the proxy may set, and those that a backend could take for them.
pub(super) fn remove_forged(headers: &mut HeaderMap, rules: HeaderRules) {
    let is_forged = |name: &&HeaderName| match alias_of(name) {
        None => name.as_str().starts_with("ssl-client-"),
        Some(_) if rules == HeaderRules::Nginx => true,
        Some(alias) => {
            ["ssl-client-", "x-forwarded-"].iter().any(|start| alias.starts_with(start))
                || ["x-real-ip", "x-scheme", "content-length", "transfer-encoding"].contains(&alias.as_str())
        }
    };
    for name in Vec::from_iter(headers.keys().filter(is_forged).cloned()) {
        headers.remove(name);
    }
}

/// The headers that ingress-nginx adds to those of `prepare`.
pub(super) struct Forwarded {
    is_nginx: bool,
    /// The client's `X-Forwarded-For` and `X-Forwarded-Host`.
    originals: [Option<HeaderValue>; 2],
}

impl Forwarded {
    /// `headers` are those that the client sent.
    pub(super) fn of(headers: &HeaderMap, rules: HeaderRules) -> Forwarded {
        if rules == HeaderRules::Plain {
            return Forwarded { is_nginx: false, originals: [None, None] };
        }
        Forwarded { is_nginx: true, originals: [FOR, FORWARDED_HOST].map(|name| headers.get(name).cloned()) }
    }

    /// Frameworks trust the two headers with the scheme, so a client cannot set them on any route.
    pub(super) fn add_to(self, headers: &mut HeaderMap, is_https: bool) {
        for name in SCHEMES {
            if self.is_nginx || headers.contains_key(&name) {
                headers.insert(name, HeaderValue::from_static(if is_https { "https" } else { "http" }));
            }
        }
        if !self.is_nginx {
            return;
        }
        for (name, original) in [ORIGINAL_FOR, ORIGINAL_HOST].into_iter().zip(self.originals) {
            headers.remove(&name);
            headers.extend(original.map(|value| (name, value)));
        }
        if headers.get(REQUEST_ID).is_none_or(HeaderValue::is_empty) {
            let id = HeaderValue::try_from(format!("{:032x}", rand::random::<u128>()));
            headers.extend(id.ok().map(|id| (Some(REQUEST_ID), id)));
        }
    }
}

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
