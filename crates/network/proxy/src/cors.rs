//! Cross-origin resource sharing. Rules: fetch.spec.whatwg.org/#http-cors-protocol.

use super::body::Body;
use super::call::Stop;
use edge_config::options::Cors;
use http::header::{self, HeaderName};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};

fn is_allowed(cors: &Cors, origin: &HeaderValue) -> bool {
    let origin = origin.to_str().unwrap_or("").to_ascii_lowercase();
    // A wildcard of ingress-nginx covers one label.
    let is_covered = |part: &str| {
        !part.is_empty() && (!cors.is_nginx || part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-'))
    };
    cors.allow_origins.iter().map(|allowed| allowed.to_ascii_lowercase()).any(|allowed| match allowed.split_once('*') {
        Some((before, after)) => {
            origin.strip_prefix(before).and_then(|rest| rest.strip_suffix(after)).is_some_and(is_covered)
        }
        None => allowed == origin,
    })
}

/// The value of `Access-Control-Allow-Origin`. ingress-nginx sends `*` as it is, so browsers send no credentials.
fn allowed_origin(cors: &Cors, origin: Option<&HeaderValue>) -> Option<HeaderValue> {
    if cors.is_nginx && cors.allow_origins.iter().any(|one| one == "*") {
        return Some(HeaderValue::from_static("*"));
    }
    origin.filter(|origin| is_allowed(cors, origin)).cloned()
}

fn no_content() -> Stop {
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    Stop(Box::new(response))
}

/// `requested` are the method and the headers of a preflight request.
fn add_permissions(cors: &Cors, [method, requested]: [Option<&HeaderValue>; 2], headers: &mut HeaderMap) {
    set_list(headers, header::ACCESS_CONTROL_ALLOW_METHODS, &cors.allow_methods, method);
    set_list(headers, header::ACCESS_CONTROL_ALLOW_HEADERS, &cors.allow_headers, requested);
    if let Some(seconds) = cors.max_age {
        headers.insert(header::ACCESS_CONTROL_MAX_AGE, seconds.into());
    }
}

/// A wildcard is replaced by what the browser asked for, because it is not valid with credentials.
fn set_list(headers: &mut HeaderMap, name: HeaderName, list: &[String], requested: Option<&HeaderValue>) {
    let value = match requested {
        Some(requested) if list.iter().any(|one| one == "*") => Some(requested.clone()),
        _ => HeaderValue::try_from(list.join(", ").into_bytes()).ok().filter(|value| !value.is_empty()),
    };
    if let Some(value) = value {
        headers.insert(name, value);
    }
}

/// Responds to a preflight request. `decorate` adds the remaining headers.
pub(super) fn preflight(cors: &Cors, request: &Parts) -> Result<(), Stop> {
    if request.method != Method::OPTIONS {
        return Ok(());
    }
    let origin = request.headers.get(header::ORIGIN);
    let is_allowed = allowed_origin(cors, origin).is_some();
    // ingress-nginx responds to every OPTIONS request of an allowed origin, and passes the others on.
    if cors.is_nginx {
        return if is_allowed { Err(no_content()) } else { Ok(()) };
    }
    let requested @ [method, _] = [header::ACCESS_CONTROL_REQUEST_METHOD, header::ACCESS_CONTROL_REQUEST_HEADERS]
        .map(|name| request.headers.get(name));
    if origin.is_none() || method.is_none() {
        return Ok(());
    }
    let mut stop = no_content();
    if is_allowed {
        add_permissions(cors, requested, stop.0.headers_mut());
    }
    Err(stop)
}

pub(super) fn decorate(cors: &Cors, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
    headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    headers.remove(header::ACCESS_CONTROL_ALLOW_CREDENTIALS);
    let allowed = allowed_origin(cors, origin);
    if allowed.as_ref().is_none_or(|allowed| allowed != "*") {
        headers.append(header::VARY, HeaderValue::from_static("Origin"));
    }
    let Some(allowed) = allowed else { return };
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
    if cors.is_nginx {
        add_permissions(cors, [None, None], headers);
    }
    if cors.allow_credentials {
        headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    }
    set_list(headers, header::ACCESS_CONTROL_EXPOSE_HEADERS, &cors.expose_headers, None);
}
