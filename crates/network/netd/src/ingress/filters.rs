//! Finds the HTTPRoute rule of a request, and applies its filters.

use super::Door;
use super::body::Body;
use http::header::LOCATION;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use netplan::gateway::{Destination, Entry, HeaderChanges, Incoming, Pair};
use netplan::routes::Routes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A rule that names a host goes before the Ingresses on the same port, and one that does not goes after them.
pub(super) fn find<B>(routes: &Routes, door: Door, host: &str, request: &Request<B>) -> Option<Arc<Entry>> {
    let uri = request.uri();
    let has_header = &|wanted: &Pair| {
        request.headers().get_all(wanted.name.as_str()).iter().any(|value| value == wanted.value.as_str())
    };
    let entry = routes.find_rule(
        door.port,
        &Incoming {
            host,
            method: request.method().as_str(),
            path: uri.path(),
            query: uri.query().unwrap_or(""),
            has_header,
        },
    )?;
    let yields = entry.hostname.is_empty() && Door::INGRESS.contains(&door) && routes.find(host, uri.path()).is_some();
    (!yields).then(|| entry.clone())
}

/// Successive values spread evenly over the range, so that even a few requests follow the weights.
pub(super) fn draw() -> u64 {
    static POINT: AtomicU64 = AtomicU64::new(0);
    POINT.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed)
}

pub(super) fn change_headers(changes: &HeaderChanges, headers: &mut HeaderMap) {
    // A changed length or framing would let one message pass as two.
    let name = |name: &str| {
        HeaderName::try_from(name)
            .ok()
            .filter(|name| !["content-length", "transfer-encoding", "connection", "upgrade"].contains(&name.as_str()))
    };
    let parsed = |pair: &Pair| name(&pair.name).zip(HeaderValue::try_from(&pair.value).ok());
    changes.set.iter().filter_map(parsed).for_each(|(name, value)| drop(headers.insert(name, value)));
    for (name, value) in changes.add.iter().filter_map(parsed) {
        headers.append(name, value);
    }
    changes.remove.iter().filter_map(|text| name(text)).for_each(|name| drop(headers.remove(name)));
}

/// The path and the query after a redirect or a rewrite.
pub(super) fn target(entry: &Entry, to: &Destination, uri: &Uri) -> String {
    let path = entry.changed_path(&to.path, uri.path()).unwrap_or_else(|| uri.path().into());
    let slash = if path.starts_with('/') { "" } else { "/" };
    format!("{slash}{path}{}", uri.query().map(|query| format!("?{query}")).unwrap_or_default())
}

pub(super) fn redirect(entry: &Entry, to: &Destination, door: Door, host: &str, uri: &Uri) -> Option<Response<Body>> {
    let scheme = to.scheme.as_deref().unwrap_or(if door.is_tls { "https" } else { "http" });
    let usual = if scheme == "https" { 443 } else { 80 };
    let port = to.port.or(to.scheme.is_none().then_some(door.port)).filter(|port| *port != usual);
    let location = format!(
        "{scheme}://{}{}{}",
        to.hostname.as_deref().unwrap_or(host),
        port.map(|port| format!(":{port}")).unwrap_or_default(),
        target(entry, to, uri)
    );
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::from_u16(to.status_code.unwrap_or(302)).ok()?;
    response.headers_mut().insert(LOCATION, location.try_into().ok()?);
    change_headers(&entry.filters.response_header_modifier, response.headers_mut());
    Some(response)
}
