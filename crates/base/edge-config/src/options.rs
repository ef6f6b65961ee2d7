//! The parsed behaviour of a route, shared by Ingresses and Gateway API routes.

use super::blob::Blob;
use super::{Pattern, Template, Variable};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Key material, which is never printed.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Private(pub Blob);

impl fmt::Debug for Private {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

/// The fields have the names of the Gateway API.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Cors {
    pub allow_origins: Vec<String>,
    pub allow_methods: Vec<String>,
    pub allow_headers: Vec<String>,
    pub expose_headers: Vec<String>,
    pub allow_credentials: bool,
    pub max_age: Option<u32>,
    /// The rules are those of ingress-nginx, and not those of the Gateway API.
    #[serde(rename = "hasLiteralWildcard")]
    pub is_nginx: bool,
}

/// Keeps a client on one endpoint, by a token in a cookie or a header.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Persistence {
    pub name: String,
    pub is_header: bool,
    /// Appended to `Set-Cookie`, each with a leading `; `.
    pub attributes: String,
    pub lifetime_seconds: Option<u64>,
    /// The path of the rule replaces `Path=/`, so that two rules of a host keep separate cookies.
    pub has_rule_path: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BasicAuth {
    pub realm: String,
    /// A line `USER:HASH` for each user.
    pub users: Private,
}

impl BasicAuth {
    pub fn hash_of(&self, user: &str) -> Option<&str> {
        self.users
            .0
            .lines()
            .filter_map(|line| line.split_once(':'))
            .find(|(name, _)| *name == user)
            .map(|(_, hash)| hash)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExternalAuth {
    pub is_tls: bool,
    /// `None` for `$host`, which stands for the host of the Ingress rule.
    pub host: Option<String>,
    pub port: u16,
    /// The path and the query.
    pub target: Template,
    pub method: String,
    pub sign_in: Option<Template>,
    /// The query parameter of `sign_in` that receives the original URL.
    pub return_parameter: String,
    /// Copied from the server's response to the request.
    pub response_headers: Vec<String>,
    /// Replaces the request's URI in `X-Auth-Request-Redirect`.
    pub request_redirect: Option<Template>,
    /// The server's cookies are also added to an error response.
    pub always_sets_cookies: bool,
    /// The certificate of a server outside the cluster is not verified.
    pub is_unverified: bool,
}

/// Which clients may use a route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    /// Empty allows every address.
    pub allowed: Vec<IpNet>,
    pub denied: Vec<IpNet>,
    pub basic: Option<BasicAuth>,
    pub external: Option<ExternalAuth>,
    /// One successful check is enough.
    pub needs_any: bool,
}

/// Limits for each client address. Zero means no limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    pub per_second: u32,
    pub per_minute: u32,
    pub burst_multiplier: u32,
    pub in_progress: u32,
    pub exempt: Vec<IpNet>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Verification {
    #[default]
    Required,
    /// A client needs no certificate, but one that it sends must be valid.
    Optional,
    /// A certificate is requested, and any is accepted.
    None,
}

/// How client certificates are checked.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientAuth {
    /// PEM.
    pub authorities: Blob,
    pub verification: Verification,
    /// The backend receives the certificate in a header.
    pub passes_certificate: bool,
    /// The intermediate certificates that a client may send. `None`: as many as the TLS library allows.
    pub intermediates_max: Option<u8>,
}

/// The certificates that a backend's certificate must be signed by.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Roots {
    #[default]
    Unverified,
    System,
    Pem(Blob),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct BackendTls {
    /// Empty sends no server name.
    pub server_name: String,
    pub roots: Roots,
    /// DNS names and URIs. If there are any, the certificate needs one of them instead of `server_name`.
    pub alternative_names: Vec<String>,
    /// The proxy's own certificate chain and key, as PEM.
    pub identity: Option<Private>,
}

/// Selects the requests that a canary Ingress receives.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Canary {
    pub weight: u32,
    pub total: u32,
    pub header: String,
    /// Without it, the header's values are `always` and `never`.
    pub header_pattern: Option<Pattern>,
    pub cookie: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum BackendProtocol {
    Http,
    Https,
    Grpc,
    Grpcs,
}

/// Everything that the annotations of an Ingress ask for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Options {
    /// For hosts that have a `tls` entry.
    pub redirects_to_tls: bool,
    pub always_redirects_to_tls: bool,
    /// A status code and a location.
    pub redirect: Option<(u16, Template)>,
    pub app_root: Option<String>,
    pub rewrite: Option<Template>,
    pub uses_regex: bool,
    /// `uses_regex` follows from `rewrite`, and so applies only to the hosts that have a rewritten path.
    pub is_regex_implied: bool,
    /// Set on each request.
    pub request_headers: Vec<(String, String)>,
    /// The same with variables.
    pub request_templates: Vec<(String, Template)>,
    pub body_bytes_max: Option<u64>,
    pub timeout_seconds: Option<u32>,
    pub connect_seconds: Option<u32>,
    pub protocol: Option<BackendProtocol>,
    pub backend_tls: BackendTls,
    pub cors: Option<Cors>,
    pub access: Option<Access>,
    pub limits: Option<Limits>,
    pub client_auth: Option<ClientAuth>,
    pub persistence: Option<Persistence>,
    pub hash_by: Option<Template>,
    pub canary: Option<Canary>,
    pub is_passthrough: bool,
    pub access_log: Option<bool>,
    pub keeps_underscores: bool,
    /// The value of `Strict-Transport-Security`.
    pub hsts: Option<String>,
    /// The class stands in for ingress-nginx, so an `ImplementationSpecific` path matches every path that starts with it.
    pub has_nginx_paths: bool,
}

impl Options {
    /// As in ingress-nginx, a path that equals the target is passed on unchanged.
    pub fn rewrites(&self, path: &str) -> bool {
        self.rewrite.as_ref().is_some_and(|target| !target.is_text(if path.is_empty() { "/" } else { path }))
    }

    /// Whether a template has a group of the path's regular expression.
    pub fn uses_groups(&self) -> bool {
        let external = self.access.iter().flat_map(|access| &access.external);
        let of_access =
            external.flat_map(|auth| auth.sign_in.iter().chain(&auth.request_redirect).chain([&auth.target]));
        let of_headers = self.request_templates.iter().map(|(_, value)| value);
        let others = self.rewrite.iter().chain(&self.hash_by).chain(self.redirect.iter().map(|(_, location)| location));
        let mut variables = of_access.chain(of_headers).chain(others).flat_map(Template::variables);
        variables.any(|variable| matches!(variable, Variable::Capture(_)))
    }

    /// Whether this path turns all paths of its host into regular expressions.
    pub fn needs_regex(&self, path: &str) -> bool {
        self.uses_regex && (!self.is_regex_implied || self.rewrites(path))
    }

    /// Whether ignoring these options would let too many clients reach the backends.
    pub fn restricts(&self) -> bool {
        self.access.is_some() || self.client_auth.is_some() || self.is_passthrough
    }
}
