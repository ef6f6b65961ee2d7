//! Applies the filters of a route to a request and to its response.

use super::call::{BAD_RULE, Call, FORBIDDEN, Failure, Stop, TOO_LARGE, escape};
use super::{access, cors, headers};
use base64::Engine;
use edge_config::Template;
use edge_config::options::ClientAuth;
use http::header::{CONTENT_LENGTH, HOST, STRICT_TRANSPORT_SECURITY};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use netplan::entry::{Entry, Filter};
use netplan::gateway::{Destination, HeaderChanges, Pair};
use netplan::interned::Interned;
use netplan::routes::{normalized, normalized_bytes};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const CLOSED: Failure =
    (StatusCode::SERVICE_UNAVAILABLE, "the Ingress has an access restriction that is not supported\n");
const LIMITED: Failure = (StatusCode::SERVICE_UNAVAILABLE, "the client has exceeded its rate limit\n");
pub(super) const MISDIRECTED: Failure = (StatusCode::MISDIRECTED_REQUEST, "this host needs its own TLS connection\n");

/// Successive values spread evenly over the range, so that even a few requests follow the weights.
pub(super) fn draw() -> u64 {
    static POINT: AtomicU64 = AtomicU64::new(0);
    POINT.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed)
}

/// A changed length or framing would let one message pass as two.
pub(super) fn is_framing(name: &HeaderName) -> bool {
    ["content-length", "transfer-encoding", "connection", "upgrade"].contains(&name.as_str())
}

fn change_headers(changes: &HeaderChanges, headers: &mut HeaderMap) {
    let name = |name: &str| HeaderName::try_from(name).ok().filter(|name| !is_framing(name));
    let parsed = |pair: &Pair| name(&pair.name).zip(HeaderValue::from_bytes(pair.value.as_bytes()).ok());
    changes.set.iter().filter_map(parsed).for_each(|(name, value)| drop(headers.insert(name, value)));
    for (name, value) in changes.add.iter().filter_map(parsed) {
        headers.append(name, value);
    }
    changes.remove.iter().filter_map(|text| name(text)).for_each(|name| drop(headers.remove(name)));
}

/// The path and the query after a redirect or a rewrite.
fn target(entry: &Entry, to: &Destination, uri: &Uri) -> String {
    let path = entry.changed_path(&to.path, uri.path()).unwrap_or_else(|| uri.path().into());
    let slash = if path.starts_with('/') { "" } else { "/" };
    format!("{slash}{path}{}", uri.query().map(|query| format!("?{query}")).unwrap_or_default())
}

fn redirect(entry: &Entry, to: &Destination, call: &Call) -> Stop {
    let scheme = to.scheme.as_deref().unwrap_or(if call.client.door.is_tls { "https" } else { "http" });
    let usual = if scheme == "https" { 443 } else { 80 };
    let port = to.port.or(to.scheme.is_none().then_some(call.client.public_port)).filter(|port| *port != usual);
    let location = format!(
        "{scheme}://{}{}{}",
        to.hostname.as_deref().unwrap_or(call.host),
        port.map(|port| format!(":{port}")).unwrap_or_default(),
        target(entry, to, &call.uri)
    );
    Stop::redirect(to.status_code.unwrap_or(302), location)
}

fn redirect_to_tls(call: &Call) -> Stop {
    Stop::redirect(308, format!("https://{}{}", call.host, call.request_uri()))
}

async fn capture(entry: &Arc<Entry>, call: &mut Call<'_>) -> Result<(), Failure> {
    let (own, path) = (entry.clone(), normalized_bytes(call.uri.path()));
    call.groups = call.client.shared.matcher.run(&entry.route.1.0, move |steps| own.groups(&path, steps)).await?;
    Ok(())
}

/// The `rewrite` directive of nginx: the query is kept unless the target ends with `?`, and a URL redirects.
fn rewrite(template: &Template, call: &mut Call) -> Result<(), Stop> {
    let mut target = call.expand(template);
    if target.ends_with('?') {
        target.pop();
    } else if let Some(query) = call.uri.query() {
        target = format!("{target}{}{query}", if target.contains('?') { '&' } else { '?' });
    }
    let fixed_start = template.expand(|_, text| text.push('$'));
    if fixed_start.starts_with("http") {
        return Err(Stop::redirect(302, target));
    }
    // A group such as `..` in `/app../admin` must not lead out of the target's directory.
    let path = target.split('?').next().unwrap_or("").to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/");
    if path.split('/').any(|segment| segment == "..") {
        return Err(FORBIDDEN.into());
    }
    let slash = if target.starts_with('/') { "" } else { "/" };
    call.head.uri = format!("{slash}{target}").parse().map_err(|_| BAD_RULE)?;
    Ok(())
}

fn check_certificate(auth: &ClientAuth, call: &mut Call) -> Result<(), Stop> {
    let applied = call.client.client_auth.as_deref();
    if applied
        .is_none_or(|applied| (&applied.authorities, applied.verification) != (&auth.authorities, auth.verification))
    {
        return Err(if call.client.door.is_tls { MISDIRECTED } else { FORBIDDEN }.into());
    }
    super::identity::add(&mut call.head.headers, call.client.certificate.as_deref(), auth.verification);
    if auth.passes_certificate
        && let Some(certificate) = &call.client.certificate
    {
        let encoded = base64::engine::general_purpose::STANDARD.encode(certificate);
        let lines = encoded.as_bytes().chunks(64).collect::<Vec<_>>().join(&b'\n');
        let mut value = String::new();
        escape(
            &[b"-----BEGIN CERTIFICATE-----\n", &lines[..], b"\n-----END CERTIFICATE-----\n"].concat(),
            b"",
            &mut value,
        );
        call.head.headers.insert(headers::CLIENT_CERTIFICATE, value.try_into().map_err(|_| BAD_RULE)?);
    }
    Ok(())
}

fn apply_one(filter: &Filter, entry: &Entry, call: &mut Call) -> Result<(), Stop> {
    match filter {
        Filter::Closed => return Err(CLOSED.into()),
        Filter::RedirectToTls if !call.is_https => return Err(redirect_to_tls(call)),
        Filter::RedirectSecuredHostToTls
            if !call.is_https && call.client.shared.routes.read().is_secured(call.host) =>
        {
            return Err(redirect_to_tls(call));
        }
        Filter::ClientCertificate(auth) => check_certificate(auth, call)?,
        Filter::Cors(cors) => cors::preflight(cors, &call.head)?,
        Filter::Limit(limits) if !call.is_counted => {
            let permit = call.client.shared.limiter.admit(limits, &entry.route.1, call.address).ok_or(LIMITED)?;
            call.permit = Some(permit);
        }
        Filter::BodyBytesMax(limit) => {
            let length =
                call.head.headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
            if length.is_some_and(|length| length > *limit) {
                return Err(TOO_LARGE.into());
            }
            call.body_bytes_max = call.body_bytes_max.min(*limit);
        }
        Filter::AppRoot(root) if normalized(call.uri.path()) == "/" => return Err(Stop::redirect(302, root.clone())),
        Filter::RedirectTo(code, location) => return Err(Stop::redirect(*code, call.expand(location))),
        Filter::Redirect(to) => return Err(redirect(entry, to, call)),
        Filter::Rewrite(to) => {
            call.head.uri = target(entry, to, &call.uri).parse().map_err(|_| BAD_RULE)?;
            if let Some(host) = &to.hostname {
                call.head.headers.insert(HOST, HeaderValue::from_bytes(host.as_bytes()).map_err(|_| BAD_RULE)?);
            }
        }
        Filter::RewriteTo(template) => rewrite(template, call)?,
        Filter::RequestHeaders(changes) => change_headers(changes, &mut call.head.headers),
        Filter::RequestTemplates(templates) => {
            for (name, template) in templates {
                let pair =
                    HeaderName::try_from(name).ok().zip(HeaderValue::try_from(call.expand(template).into_bytes()).ok());
                let (name, value) = pair.ok_or(BAD_RULE)?;
                call.head.headers.insert(name, value);
            }
        }
        Filter::Mirror(upstream, millionths) if rand::random_range(0..1_000_000) < *millionths => {
            call.mirrors.push(upstream.as_arc().clone());
        }
        Filter::RedirectToTls
        | Filter::AppRoot(_)
        | Filter::Mirror(..)
        | Filter::Access(..)
        | Filter::Capture
        | Filter::RedirectSecuredHostToTls
        | Filter::StrictTransport(_)
        | Filter::Limit(_)
        | Filter::ResponseHeaders(_) => {}
    }
    Ok(())
}

pub(super) async fn apply(filters: &[Interned<Filter>], entry: &Arc<Entry>, call: &mut Call<'_>) -> Result<(), Stop> {
    for filter in filters {
        match &**filter {
            Filter::Access(rules, server) => {
                Box::pin(access::check(rules, server.as_deref(), &entry.route.1.0, call)).await?
            }
            Filter::Capture => Box::pin(capture(entry, call)).await?,
            other => apply_one(other, entry, call)?,
        }
    }
    Ok(())
}

/// `origin` is the header of the request.
pub(super) fn apply_to_response(
    filters: &[Interned<Filter>],
    is_https: bool,
    origin: Option<&HeaderValue>,
    headers: &mut HeaderMap,
) {
    for filter in filters {
        match &**filter {
            Filter::Cors(cors) => cors::decorate(cors, origin, headers),
            Filter::ResponseHeaders(changes) => change_headers(changes, headers),
            Filter::StrictTransport(value) if is_https => {
                headers.extend(HeaderValue::try_from(value).ok().map(|value| (Some(STRICT_TRANSPORT_SECURITY), value)));
            }
            _ => {}
        }
    }
}
