//! Cross-origin resource sharing. Rules: fetch.spec.whatwg.org/#http-cors-protocol.

use super::body::Body;
use super::call::Stop;
use edge_config::options::Cors;
use http::header::{self, HeaderName};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};

fn is_allowed(cors: &Cors, origin: &HeaderValue) -> bool {
    let origin = origin.to_str().unwrap_or("").to_ascii_lowercase();
    cors.allow_origins.iter().map(|allowed| allowed.to_ascii_lowercase()).any(|allowed| match allowed.split_once('*') {
        Some((before, after)) => {
            origin.strip_prefix(before).is_some_and(|rest| rest.len() > after.len() && rest.ends_with(after))
        }
        None => allowed == origin,
    })
}

/// A wildcard is replaced by what the browser asked for, because it is not valid with credentials.
fn set_list(headers: &mut HeaderMap, name: HeaderName, list: &[String], requested: Option<&HeaderValue>) {
    let value = match requested {
        Some(requested) if list.iter().any(|one| one == "*") => Some(requested.clone()),
        _ => HeaderValue::try_from(list.join(", ")).ok().filter(|value| !value.is_empty()),
    };
    if let Some(value) = value {
        headers.insert(name, value);
    }
}

/// Responds to a preflight request. `decorate` adds the remaining headers.
pub(super) fn preflight(cors: &Cors, request: &Parts) -> Result<(), Stop> {
    let (origin, method) =
        (request.headers.get(header::ORIGIN), request.headers.get(header::ACCESS_CONTROL_REQUEST_METHOD));
    let (Some(origin), Some(_), &Method::OPTIONS) = (origin, method, &request.method) else { return Ok(()) };
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    if is_allowed(cors, origin) {
        let (headers, requested) =
            (response.headers_mut(), request.headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS));
        set_list(headers, header::ACCESS_CONTROL_ALLOW_METHODS, &cors.allow_methods, method);
        set_list(headers, header::ACCESS_CONTROL_ALLOW_HEADERS, &cors.allow_headers, requested);
        headers.extend(cors.max_age.map(|seconds| (header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from(seconds))));
    }
    Err(Stop(Box::new(response)))
}

pub(super) fn decorate(cors: &Cors, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
    headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    headers.remove(header::ACCESS_CONTROL_ALLOW_CREDENTIALS);
    let allowed = if cors.has_literal_wildcard && cors.allow_origins.iter().any(|one| one == "*") {
        Some(HeaderValue::from_static("*"))
    } else {
        headers.append(header::VARY, HeaderValue::from_static("Origin"));
        origin.filter(|origin| is_allowed(cors, origin)).cloned()
    };
    let Some(allowed) = allowed else { return };
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
    if cors.allow_credentials {
        headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    }
    set_list(headers, header::ACCESS_CONTROL_EXPOSE_HEADERS, &cors.expose_headers, None);
}
