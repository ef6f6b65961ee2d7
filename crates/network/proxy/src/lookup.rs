//! Finds the route of a request.

use super::call::Failure;
use super::connection::Client;
use super::{Door, filters, matcher};
use edge_config::{Incomplete, Steps};
use http::header::HOST;
use http::request::Parts;
use http::{HeaderValue, StatusCode, Version};
use netplan::entry::{Entry, Incoming};
use netplan::gateway::{Pair, Protocol};
use netplan::routes::Routes;
use std::borrow::Cow;
use std::sync::Arc;

pub(super) const BAD_HOST: Failure = (StatusCode::BAD_REQUEST, "the request must have exactly one valid Host header\n");
pub(super) const NO_ROUTE: Failure = (StatusCode::NOT_FOUND, "no Ingress rule matches this host and path\n");

/// The authority that the client asked for. An absolute request target takes precedence (RFC 9112, section 3.2.2).
pub(super) fn authority(head: &Parts) -> Option<HeaderValue> {
    let mut hosts = head.headers.get_all(HOST).iter();
    match (head.uri.authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) => None,
        (Some(authority), ..) => HeaderValue::from_str(authority.as_str()).ok(),
        (None, Some(host), _) => Some(host.clone()),
        (None, None, _) => (head.version == Version::HTTP_10).then(|| HeaderValue::from_static("")),
    }
}

/// The host of an authority in lower case, without the port and a final dot.
pub(super) fn host_name(authority: &HeaderValue) -> Option<Cow<'_, str>> {
    let text = authority.to_str().ok().filter(|text| !text.starts_with('.') && !text.contains(['@', '/', ' ']))?;
    let host = text.rsplit_once(':').filter(|(_, port)| !port.contains(']')).map_or(text, |(host, _)| host);
    let host = host.trim_end_matches('.');
    Some(if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        host.to_ascii_lowercase().into()
    } else {
        host.into()
    })
}

/// `head` is as the client sent it.
pub(super) async fn find(client: &Arc<Client>, host: &str, head: &Parts) -> Result<Arc<Entry>, Failure> {
    let quick = |steps: &Steps| find_in(&client.shared.routes.read(), client, host, head, steps);
    let namespace = match Steps::run(matcher::INLINE_STEPS_MAX, quick) {
        Ok(found) => return found,
        Err(Incomplete(reached)) => reached.map(|entry| entry.route.1.0.clone()).unwrap_or_default(),
    };
    let (own, host, head) = (client.clone(), host.to_string(), head.clone());
    let slow = move |steps: &Steps| {
        // The lock must not delay new routes.
        let routes = own.shared.routes.read().clone();
        find_in(&routes, &own, &host, &head, steps)
    };
    Box::pin(client.shared.matcher.run_in_turn(&namespace, slow)).await?
}

/// A Gateway's rule that names a host goes before the Ingresses on the same port, and one that does not goes after them.
fn find_in(routes: &Routes, client: &Client, host: &str, head: &Parts, steps: &Steps) -> Result<Arc<Entry>, Failure> {
    let door = client.door;
    let has_header =
        &|wanted: &Pair| head.headers.get_all(&wanted.name).iter().any(|value| wanted.accepts(value.as_bytes(), steps));
    let (method, path, query) = (head.method.as_str(), head.uri.path(), head.uri.query().unwrap_or(""));
    let incoming = Incoming { host, method, path, query, has_header, steps };
    let listener = routes.listener(door.port, host);
    let has_other_name = !client.server_name.is_empty() && client.server_name != host;
    if has_other_name
        && let Some(listener) = listener
        && routes.listener(door.port, &client.server_name).is_some_and(|other| other.hostname != listener.hostname)
    {
        return Err(filters::MISDIRECTED);
    }
    let is_http = listener.is_some_and(|listener| listener.protocol == Protocol::Http);
    let rule = if is_http { routes.find_rule(door.port, &incoming) } else { None };
    if !Door::INGRESS.contains(&door) || rule.is_some_and(|rule| !rule.hostname.is_empty()) || steps.are_exhausted() {
        return rule.cloned().ok_or(NO_ROUTE);
    }
    let Some(entry) = routes.find_ingress(&incoming) else { return rule.cloned().ok_or(NO_ROUTE) };
    // A check of client certificates applies to all Ingresses of its host.
    let is_unchecked = || routes.client_auth(host).is_some_and(|auth| client.client_auth.as_ref() != Some(auth));
    if door.is_tls && (is_unchecked() || (entry.is_passthrough && routes.passthrough(host).is_some())) {
        return Err(filters::MISDIRECTED);
    }
    Ok(entry.clone())
}
