//! The headers that the proxy removes and adds.

use super::connection::Client;
use http::header::{CONNECTION, COOKIE, FORWARDED, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue};

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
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

/// Only WebSocket upgrades are passed on. An upgrade to HTTP/2 would let later requests bypass the routes.
pub(super) fn asks_for_websocket(headers: &HeaderMap) -> bool {
    headers.get(UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Prepares a request's headers for the backend. Forwarding headers from the client are replaced, never trusted.
pub(super) fn prepare(headers: &mut HeaderMap, host: HeaderValue, client: &Client, is_websocket: bool, is_http2: bool) {
    let takes_trailers =
        headers.remove(TE).is_some_and(|value| value.to_str().is_ok_and(|text| text.contains("trailers")));
    remove_hop_by_hop(headers);
    headers.remove(FORWARDED);
    if takes_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    if is_websocket {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    }
    // HTTP/2 clients split the cookies into several fields; HTTP/1.1 allows only one.
    if is_http2 && headers.get_all(COOKIE).iter().nth(1).is_some() {
        let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
            headers.insert(COOKIE, joined);
        }
    }
    headers.reserve(6);
    headers.insert(FOR, client.forwarded_for.clone());
    headers.insert(REAL_IP, client.forwarded_for.clone());
    headers.insert(PROTO, HeaderValue::from_static(if client.door.is_tls { "https" } else { "http" }));
    headers.insert(PORT, client.forwarded_port.clone());
    headers.insert(FORWARDED_HOST, host.clone());
    headers.insert(HOST, host);
}
