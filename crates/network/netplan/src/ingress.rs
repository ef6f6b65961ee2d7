//! Compiles the paths of an Ingress and its options to entries.

use crate::entry::{Entry, Filter, HeaderRules, Share};
use crate::gateway::{HeaderChanges, Match, Pair};
use crate::interned::Interned;
use crate::model::{Backend, Ingress, IngressPath, Name, Protocol};
use crate::upstream::{Origin, Resolver, Scheme, Upstream};
use edge_config::options::{Access, BackendProtocol, BackendTls, Canary, ExternalAuth, Options, Persistence, Roots};
use edge_config::{Pattern, Template};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const AUTH_TIMEOUT_S: u32 = 30;

pub(crate) struct Compiler<'a> {
    name: &'a Name,
    ingress: &'a Ingress,
    options: Cow<'a, Options>,
    common: Common,
    tls_hosts: BTreeSet<&'a str>,
    upstreams: BTreeMap<Backend, Interned<Upstream>>,
}

/// The parts of entries that all paths of an Ingress share. The filters are in the order in which they apply.
struct Common {
    client_certificate: Option<Interned<Filter>>,
    /// These respond before any check of the client.
    responses: Vec<Interned<Filter>>,
    limits: Vec<Interned<Filter>>,
    access: Option<Interned<Access>>,
    /// `access` without authentication.
    source_ranges: Option<Interned<Access>>,
    rewrite: Option<Interned<Filter>>,
    headers: Vec<Interned<Filter>>,
    persistence: Option<Interned<Persistence>>,
    hash_by: Option<Interned<Template>>,
    canary: Option<Interned<Canary>>,
}

/// A CA sends no credentials, and cert-manager adds such a path to the Ingress that it secures.
fn is_challenge(path: &IngressPath) -> bool {
    path.path.starts_with(edge_config::acme::CHALLENGE_PATH.trim_end_matches('/'))
}

fn present<const N: usize>(filters: [Option<Filter>; N]) -> Vec<Interned<Filter>> {
    filters.into_iter().flatten().map(Interned::new).collect()
}

impl Common {
    fn of(options: &Options) -> Common {
        let pair = |(name, value): (String, String)| Pair { name, value, pattern: None };
        let set = Vec::from_iter(options.request_headers.iter().cloned().map(pair));
        let headers = (!set.is_empty()).then(|| HeaderChanges { set, ..HeaderChanges::default() });
        let templates = (!options.request_templates.is_empty()).then(|| options.request_templates.clone());
        Common {
            client_certificate: options
                .client_auth
                .clone()
                .map(Arc::new)
                .map(Filter::ClientCertificate)
                .map(Interned::new),
            responses: present([
                options.hsts.clone().map(Filter::StrictTransport),
                options.cors.clone().map(Filter::Cors),
                options.app_root.clone().map(Filter::AppRoot),
                options.uses_groups().then_some(Filter::Capture),
                options.redirect.clone().map(|(code, location)| Filter::RedirectTo(code, location)),
            ]),
            limits: present([
                options.body_bytes_max.map(Filter::BodyBytesMax),
                options.limits.clone().map(Filter::Limit),
            ]),
            access: options.access.clone().map(Interned::new),
            source_ranges: options
                .access
                .clone()
                .map(|all| Interned::new(Access { basic: None, external: None, ..all })),
            rewrite: options.rewrite.clone().map(Filter::RewriteTo).map(Interned::new),
            headers: present([headers.map(Filter::RequestHeaders), templates.map(Filter::RequestTemplates)]),
            persistence: options.persistence.clone().map(Interned::new),
            hash_by: options.hash_by.clone().map(Interned::new),
            canary: options.canary.clone().map(Interned::new),
        }
    }
}

impl<'a> Compiler<'a> {
    pub(crate) fn new(name: &'a Name, ingress: &'a Ingress) -> Compiler<'a> {
        let hosts = ingress.tls.iter().flat_map(|tls| &tls.hosts).map(String::as_str);
        // The empty name stands for all hosts.
        let all = ingress.tls.iter().any(|tls| tls.hosts.is_empty()).then_some("");
        let options = ingress.options.as_deref().map(Cow::Borrowed).unwrap_or_default();
        let common = Common::of(&options);
        Compiler { name, ingress, options, common, tls_hosts: hosts.chain(all).collect(), upstreams: BTreeMap::new() }
    }

    /// Each shard records the Services that it uses, so it resolves its own upstreams.
    pub(crate) fn start_shard(&mut self) {
        self.upstreams.clear();
    }

    fn upstream(&mut self, backend: &Backend, resolver: &mut Resolver) -> Interned<Upstream> {
        if let Some(known) = self.upstreams.get(backend) {
            return known.clone();
        }
        let (namespace, options) = (&self.name.0, &self.options);
        let service = if backend.service.is_empty() { &backend.newer_service } else { &backend.service };
        let origin = Origin {
            namespace: namespace.to_string(),
            ingress: self.name.1.to_string(),
            service: service.to_string(),
            ..Origin::default()
        };
        let base = Upstream {
            timeout_seconds: self.ingress.timeout_seconds,
            connect_seconds: options.connect_seconds,
            waits: self.ingress.waits,
            tls: options.backend_tls.clone(),
            origin: origin.into(),
            ..Upstream::default()
        };
        let mut upstream = resolver.service(&(namespace.clone(), service.clone()), backend, Protocol::Tcp, base);
        upstream.set_scheme(match options.protocol {
            None => upstream.scheme,
            Some(BackendProtocol::Http) => Scheme::Http,
            Some(BackendProtocol::Https) => Scheme::Https,
            Some(BackendProtocol::Grpc) => Scheme::H2c,
            Some(BackendProtocol::Grpcs) => Scheme::H2,
        });
        if let Some((host, _)) = upstream.outside.as_ref().filter(|_| upstream.tls.server_name.is_empty()) {
            upstream.tls.server_name.clone_from(host);
        }
        self.upstreams.entry(backend.clone()).or_insert(Interned::new(upstream)).clone()
    }

    fn auth_server(&self, auth: &ExternalAuth, rule_host: &str, resolver: &mut Resolver) -> Interned<Upstream> {
        let host = auth.host.as_deref().unwrap_or(rule_host);
        let origin = Arc::new(Origin { namespace: self.name.0.to_string(), ..Origin::default() });
        let base = Upstream { timeout_seconds: AUTH_TIMEOUT_S, origin, ..Upstream::default() };
        let mut upstream = resolver.host(host, auth.port, base);
        let roots = if upstream.outside.is_some() && !auth.is_unverified { Roots::System } else { Roots::Unverified };
        upstream.tls = BackendTls { server_name: host.into(), roots, ..BackendTls::default() };
        upstream.scheme = Scheme::new(false, auth.is_tls);
        Interned::new(upstream)
    }

    /// The filters that reject clients. They also apply to the share of a canary.
    fn guards(&self, path: &IngressPath, resolver: &mut Resolver) -> Vec<Interned<Filter>> {
        if self.ingress.is_closed {
            return vec![Interned::new(Filter::Closed)];
        }
        let mut filters = self.common.limits.clone();
        if let Some(access) = if is_challenge(path) { &self.common.source_ranges } else { &self.common.access } {
            let server = access.external.as_ref().map(|auth| self.auth_server(auth, &path.host, resolver));
            filters.push(Interned::new(Filter::Access(access.clone(), server)));
        }
        filters
    }

    fn tls_redirect(&self, path: &IngressPath) -> Option<Filter> {
        if is_challenge(path) {
            return None;
        }
        let options = &self.options;
        let wildcard = path.host.find('.').map(|dot| format!("*{}", &path.host[dot..])).unwrap_or_default();
        let has_tls = [path.host.as_str(), &wildcard, ""].iter().any(|name| self.tls_hosts.contains(name));
        let needs_tls = options.always_redirects_to_tls || options.is_passthrough || options.client_auth.is_some();
        if needs_tls || (options.redirects_to_tls && has_tls) {
            return Some(Filter::RedirectToTls);
        }
        options.redirects_to_tls.then_some(Filter::RedirectSecuredHostToTls)
    }

    fn filters(&self, path: &IngressPath, resolver: &mut Resolver) -> Vec<Interned<Filter>> {
        if self.ingress.is_closed {
            return self.guards(path, resolver);
        }
        let (common, mut filters) = (&self.common, Vec::new());
        let mut tls_redirect = self.tls_redirect(path).map(Interned::new);
        if let Some(check) = &common.client_certificate
            && !is_challenge(path)
        {
            filters.extend(tls_redirect.take().into_iter().chain([check.clone()]));
        }
        filters.extend(common.responses.iter().cloned().chain(tls_redirect));
        filters.extend(self.guards(path, resolver));
        if self.options.rewrites(&path.path) {
            filters.extend(common.rewrite.clone());
        }
        filters.extend(common.headers.iter().cloned());
        filters
    }

    /// As in ingress-nginx, one Ingress with regular expressions turns all paths of its host into them.
    fn pattern(&self, path: &IngressPath, host_has_regex: bool) -> Option<Pattern> {
        if path.exact {
            return None;
        }
        if host_has_regex {
            let pattern = Pattern::location(&path.path);
            if Pattern::escape(&path.path) == path.path || pattern.is_valid() {
                return Some(pattern);
            }
            // The Ingress is closed or means the text itself. Either way, its paths must not fall to a broader rule.
            let literal = path.path.split(['(', '[', '.', '*', '+', '?', '{', '\\']).next().unwrap_or("");
            return Some(Pattern::location(&Pattern::escape(literal)));
        }
        let is_restricted = self.options.restricts() || self.ingress.is_closed;
        if !path.is_unspecified || !(is_restricted || self.options.has_nginx_paths) {
            return None;
        }
        // nginx redirects `/docs` to the location `/docs/`.
        let text = crate::routes::normalized(&path.path);
        let end = if path.path.ends_with('/') { "(?:/|$)" } else { "" };
        Some(Pattern::new(&format!("^{}{end}", Pattern::escape(text.trim_end_matches('/')))))
    }

    pub(crate) fn entry(&mut self, path: &IngressPath, host_has_regex: bool, resolver: &mut Resolver) -> Entry {
        let pattern = self.pattern(path, host_has_regex);
        Entry {
            hostname: path.host.clone(),
            matcher: Match { path: path.path.clone(), exact: path.exact, pattern, ..Match::default() },
            route: (self.ingress.created, self.name.clone()),
            filters: self.filters(path, resolver),
            shares: Interned::new(vec![Share {
                weight: 1,
                upstream: Some(self.upstream(&path.backend, resolver)),
                filters: Vec::new(),
            }]),
            persistence: self.common.persistence.clone(),
            hash_by: self.common.hash_by.clone(),
            access_log: self.options.access_log,
            header_rules: match &self.ingress.options {
                None => HeaderRules::Plain,
                Some(options) if options.keeps_underscores => HeaderRules::NginxWithUnderscores,
                Some(_) => HeaderRules::Nginx,
            },
            is_passthrough: self.options.is_passthrough,
            ..Entry::default()
        }
    }

    /// Adds a path of this canary Ingress to the entry of the main one.
    pub(crate) fn add_canary(&mut self, path: &IngressPath, main: &mut Entry, resolver: &mut Resolver) {
        let upstream = Some(self.upstream(&path.backend, resolver));
        let share = Share { weight: 1, upstream, filters: self.guards(path, resolver) };
        main.canary = self.common.canary.clone().map(|rule| Box::new((rule, share)));
    }
}
