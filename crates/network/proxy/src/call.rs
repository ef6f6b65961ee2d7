//! One request on its way through the filters, and the responses of the proxy itself.

use super::body::Body;
use super::connection::Client;
use super::headers;
use edge_config::{Template, Variable};
use http::header::{CONTENT_TYPE, LOCATION};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Response, StatusCode, Uri};
use netplan::entry::Entry;
use netplan::routes::{Upstream, normalized_bytes};
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

/// A status and its explanation.
pub(super) type Failure = (StatusCode, &'static str);

pub(super) const BAD_RULE: Failure =
    (StatusCode::INTERNAL_SERVER_ERROR, "the HTTPRoute rule has no valid backend or filter\n");
pub(super) const TOO_LARGE: Failure = (StatusCode::PAYLOAD_TOO_LARGE, "the body of the request is too large\n");
pub(super) const FORBIDDEN: Failure = (StatusCode::FORBIDDEN, "access is denied\n");

/// A response that ends a request before it reaches a backend.
pub(super) struct Stop(pub(super) Box<Response<Body>>);

impl From<Failure> for Stop {
    fn from((status, text): Failure) -> Stop {
        let mut response = Response::new(Body::fixed(text));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        Stop(Box::new(response))
    }
}

impl Stop {
    pub(super) fn redirect(code: u16, location: String) -> Stop {
        let (Ok(status), Ok(location)) = (StatusCode::from_u16(code), HeaderValue::try_from(location.into_bytes()))
        else {
            return BAD_RULE.into();
        };
        let mut response = Response::new(Body::default());
        *response.status_mut() = status;
        response.headers_mut().insert(LOCATION, location);
        Stop(Box::new(response))
    }
}

pub(super) struct Call<'a> {
    pub(super) client: &'a Arc<Client>,
    entry: Arc<Entry>,
    /// As the backend will receive it.
    pub(super) head: Parts,
    /// As the client sent them. The host is in lower case, and has no port.
    pub(super) host: &'a str,
    pub(super) uri: Uri,
    /// These take trusted proxies into account.
    pub(super) address: IpAddr,
    pub(super) is_https: bool,
    pub(super) body_bytes_max: u64,
    /// Those of the regular expression that matched the decoded path.
    pub(super) groups: Vec<Vec<u8>>,
    pub(super) mirrors: Vec<Arc<Upstream>>,
    /// For `Set-Cookie` in the response.
    pub(super) cookies: Vec<HeaderValue>,
    pub(super) always_sets_cookies: bool,
    /// They replace the client's headers once all filters have read those.
    pub(super) replacements: HashMap<HeaderName, Vec<HeaderValue>>,
    pub(super) permit: Option<Arc<()>>,
    /// The request was counted against the limits of its route before it waited.
    pub(super) is_counted: bool,
}

/// Percent-encodes every byte other than unreserved ones and those in `kept`.
pub(super) fn escape(bytes: &[u8], kept: &[u8], text: &mut String) {
    for byte in bytes {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(byte) || kept.contains(byte) {
            text.push(char::from(*byte));
        } else {
            text.push_str(&format!("%{byte:02X}"));
        }
    }
}

/// The characters that a decoded path keeps when it is encoded again after `start`. In a query, it must stay one value.
fn kept(start: &str) -> &'static [u8] {
    if start.contains('?') { b"/:@" } else { b"/!$&'()*+,;=:@" }
}

impl<'a> Call<'a> {
    /// `behind_proxy` is the client's address if the peer is a trusted proxy.
    pub(super) fn new(
        client: &'a Arc<Client>,
        entry: Arc<Entry>,
        host: &'a str,
        head: Parts,
        behind_proxy: Option<IpAddr>,
        permit: Option<Arc<()>>,
    ) -> Call<'a> {
        let was_https =
            behind_proxy.is_some() && head.headers.get(headers::PROTO).is_some_and(|proto| proto == "https");
        Call {
            client,
            entry,
            host,
            uri: head.uri.clone(),
            head,
            address: behind_proxy.unwrap_or(client.address),
            is_https: client.door.is_tls || was_https,
            body_bytes_max: u64::MAX,
            groups: Vec::new(),
            mirrors: Vec::new(),
            cookies: Vec::new(),
            always_sets_cookies: false,
            replacements: HashMap::new(),
            is_counted: permit.is_some(),
            permit,
        }
    }

    pub(super) fn replace_headers(&mut self) {
        if self.replacements.is_empty() {
            return;
        }
        let headers = &mut self.head.headers;
        let plain = |name: &HeaderName| headers::alias_of(name).unwrap_or_else(|| name.to_string());
        let replaced = HashSet::<String>::from_iter(self.replacements.keys().map(plain));
        for name in Vec::from_iter(headers.keys().filter(|name| replaced.contains(&plain(name))).cloned()) {
            headers.remove(name);
        }
        for (name, values) in self.replacements.drain() {
            // A server can return more headers than a request may have.
            values.into_iter().for_each(|value| drop(headers.try_append(&name, value)));
        }
    }

    pub(super) fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    pub(super) fn request_uri(&self) -> &str {
        self.uri.path_and_query().map_or("/", |target| target.as_str())
    }

    pub(super) fn expand(&self, template: &Template) -> String {
        template.expand(|variable, text| match variable {
            Variable::Capture(group) => escape(self.groups.get(*group).map_or(&[], Vec::as_slice), kept(text), text),
            Variable::Scheme => text.push_str(self.scheme()),
            Variable::Host => escape(self.host.as_bytes(), b"[:]", text),
            Variable::Method => text.push_str(self.head.method.as_str()),
            Variable::RequestUri => text.push_str(self.request_uri()),
            Variable::EscapedRequestUri => escape(self.request_uri().as_bytes(), b"", text),
            Variable::Path => escape(&normalized_bytes(self.uri.path()), kept(text), text),
            Variable::Query => text.push_str(self.uri.query().unwrap_or("")),
            Variable::Argument(name) => {
                let mut pairs = self.uri.query().unwrap_or("").split('&').filter_map(|pair| pair.split_once('='));
                let value = pairs.find(|(own, _)| own.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value);
                escape(value.as_bytes(), b"%+=:@,", text);
            }
            Variable::QueryMark => text.extend(self.uri.query().map(|_| '?')),
            Variable::ServiceName => {
                text.extend(self.entry.backend(0).map(|upstream| upstream.origin.service.as_str()))
            }
            Variable::ClientAddress => text.push_str(&self.address.to_string()),
            Variable::Header(name) => {
                escape(self.head.headers.get(name).map_or(&[], HeaderValue::as_bytes), b"[:]", text)
            }
            Variable::Cookie(name) => {
                escape(headers::cookie(&self.head.headers, name).unwrap_or("").as_bytes(), b"", text)
            }
        })
    }
}
