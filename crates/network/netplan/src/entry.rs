//! The route model of the proxy. Ingresses and Gateway API routes both compile to entries.

use crate::gateway::{Destination, HeaderChanges, Match, Pair, PathChange, Retry};
use crate::holders::Allowed;
use crate::interned::Interned;
use crate::model::Name;
use crate::routes::normalized;
use crate::upstream::Upstream;
use edge_config::options::{Access, Canary, ClientAuth, Cors, Limits, Persistence};
use edge_config::{Steps, Template};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What an entry needs to know of a request.
pub struct Incoming<'a> {
    pub host: &'a str,
    pub method: &'a str,
    pub path: &'a str,
    pub query: &'a str,
    /// Whether the request has this header with a value that it accepts.
    pub has_header: &'a dyn Fn(&Pair) -> bool,
    /// When they run out, a lookup returns the entry at which that happened.
    pub steps: &'a Steps,
}

impl<'a> Incoming<'a> {
    /// A GET request without headers, for a path that no client chooses.
    pub fn get(host: &'a str, path: &'a str) -> Incoming<'a> {
        Incoming { host, method: "GET", path, query: "", has_header: &|_| false, steps: Steps::unlimited() }
    }
}

/// One step that a request passes before it is sent. Any step can respond instead.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Filter {
    /// A restriction cannot be applied.
    Closed,
    RedirectToTls,
    /// The same if the `tls` of any Ingress names the host.
    RedirectSecuredHostToTls,
    /// The connection must have been accepted with this check.
    ClientCertificate(Arc<ClientAuth>),
    Cors(Cors),
    Limit(Limits),
    /// With the server of `Access::external`.
    Access(Interned<Access>, Option<Interned<Upstream>>),
    BodyBytesMax(u64),
    AppRoot(String),
    RedirectTo(u16, Template),
    Redirect(Destination),
    Rewrite(Destination),
    /// Records the groups of the entry's pattern, for the templates of later filters.
    Capture,
    RewriteTo(Template),
    RequestHeaders(HeaderChanges),
    /// Sets headers, by name.
    RequestTemplates(Vec<(String, Template)>),
    ResponseHeaders(HeaderChanges),
    /// The value of `Strict-Transport-Security`, for responses over HTTPS.
    StrictTransport(String),
    /// With the share of the requests that is copied, in millionths.
    Mirror(Interned<Upstream>, u32),
}

/// Which request headers the proxy adds and removes, beyond those for every route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum HeaderRules {
    #[default]
    Plain,
    Nginx,
    NginxWithUnderscores,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Share {
    pub weight: u32,
    /// `None` for an invalid reference.
    pub upstream: Option<Interned<Upstream>>,
    pub filters: Vec<Interned<Filter>>,
}

/// One match of a rule, for one host name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    pub hostname: String,
    pub(crate) matcher: Match,
    /// The creation time and the name of its route.
    pub route: (i64, Name),
    pub filters: Vec<Interned<Filter>>,
    pub shares: Interned<Vec<Share>>,
    /// Goes before `shares` for the requests that it selects.
    pub canary: Option<Box<(Interned<Canary>, Share)>>,
    pub retry: Option<Interned<Retry>>,
    pub persistence: Option<Interned<Persistence>>,
    pub hash_by: Option<Interned<Template>>,
    pub access_log: Option<bool>,
    pub header_rules: HeaderRules,
    /// The TLS connection is passed to the backend unopened.
    pub is_passthrough: bool,
}

impl Entry {
    fn matches(&self, request: &Incoming, path: &str) -> bool {
        let matcher = &self.matcher;
        let has_parameter = |wanted: &Pair| {
            form_urlencoded::parse(request.query.as_bytes())
                .find(|(name, _)| *name == wanted.name)
                .is_some_and(|(_, value)| wanted.accepts(value.as_bytes(), request.steps))
        };
        let has_path = match &matcher.pattern {
            Some(pattern) => pattern.is_match(path.as_bytes(), request.steps),
            None => !matcher.exact || matcher.path == path,
        };
        has_path
            && ["", request.method].contains(&matcher.method.as_str())
            && matcher.headers.iter().all(request.has_header)
            && matcher.query.iter().all(has_parameter)
    }

    /// The groups of the entry's pattern in a decoded path.
    pub fn groups(&self, path: &[u8], steps: &Steps) -> Vec<Vec<u8>> {
        self.matcher.pattern.as_ref().map(|pattern| pattern.groups(path, steps)).unwrap_or_default()
    }

    /// The path of the rule, if a cookie can have it.
    pub fn cookie_path(&self) -> Option<&str> {
        let path = &self.matcher.path;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-_~".contains(&byte);
        if path.starts_with('/') && path.bytes().all(is_plain) { Some(path) } else { None }
    }

    /// Whether a request can have to wait for an endpoint.
    pub fn may_wait(&self) -> bool {
        self.shares.iter().flat_map(|share| &share.upstream).any(|upstream| upstream.must_wait())
    }

    /// The share at the point `draw / 2^64` of the weights.
    pub fn share(&self, draw: u64) -> Option<&Share> {
        let total: u128 = self.shares.iter().map(|share| u128::from(share.weight)).sum();
        let (point, mut end) = ((u128::from(draw) * total) >> 64, 0);
        self.shares.iter().find(|share| {
            end += u128::from(share.weight);
            point < end
        })
    }

    /// The upstream of `share`; `None` if that share has no valid backend.
    pub fn backend(&self, draw: u64) -> Option<&Arc<Upstream>> {
        self.share(draw)?.upstream.as_ref().map(Interned::as_arc)
    }

    /// The path after a redirect or a rewrite; `None` if it stays.
    pub fn changed_path(&self, change: &PathChange, path: &str) -> Option<String> {
        let Some(prefix) = &change.replace_prefix_match else { return change.replace_full_path.clone() };
        // The rest keeps its encoding. A path that matched only after normalization could escape the new prefix.
        let is_plain = path.starts_with(&self.matcher.path) && !path.to_lowercase().replace("%2e", ".").contains("..");
        let rest = match is_plain {
            true => path[self.matcher.path.len()..].to_string(),
            false => {
                let normal = normalized(path);
                let segments = normal.get(self.matcher.path.len()..).unwrap_or("").split('/');
                segments
                    .map(|part| {
                        form_urlencoded::byte_serialize(part.as_bytes()).collect::<String>().replace('+', "%20")
                    })
                    .collect::<Vec<_>>()
                    .join("/")
            }
        };
        Some(
            Some(format!("{}{rest}", prefix.trim_end_matches('/')))
                .filter(|path| !path.is_empty())
                .unwrap_or("/".into()),
        )
    }
}

/// The entries of one host name. An exact path goes first, then the longest path, then the entry that was added first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Table {
    exact: BTreeMap<String, Vec<Arc<Entry>>>,
    /// Without trailing slashes.
    prefixes: BTreeMap<String, Vec<Arc<Entry>>>,
    /// By the length of their source.
    patterns: BTreeMap<usize, Vec<Arc<Entry>>>,
}

impl Table {
    pub(crate) fn add(&mut self, mut entry: Entry) {
        let matcher = &mut entry.matcher;
        let entries = if matcher.pattern.is_some() {
            self.patterns.entry(matcher.path.len()).or_default()
        } else if matcher.exact {
            matcher.path = normalized(&matcher.path).into();
            self.exact.entry(matcher.path.clone()).or_default()
        } else {
            matcher.path = normalized(&matcher.path).trim_end_matches('/').into();
            self.prefixes.entry(matcher.path.clone()).or_default()
        };
        entries.push(Arc::new(entry));
    }

    /// `path` is normalized.
    pub(crate) fn find(&self, request: &Incoming, path: &str, allowed: Allowed) -> Option<&Arc<Entry>> {
        let fits = |entry: &&Arc<Entry>| {
            allowed.has(&entry.route.1.0) && (entry.matches(request, path) || request.steps.are_exhausted())
        };
        if let Some(entry) = self.exact.get(path).and_then(|entries| entries.iter().find(fits)) {
            return Some(entry);
        }
        let prefixes = std::iter::once(path).chain(path.rmatch_indices('/').map(|(end, _)| &path[..end]));
        let by_prefix = prefixes.filter_map(|prefix| self.prefixes.get(prefix)).flatten().find(fits);
        let longer = by_prefix.map_or(0, |entry| entry.matcher.path.len() + 1);
        self.patterns.range(longer..).rev().flat_map(|(_, entries)| entries).find(fits).or(by_prefix)
    }
}
