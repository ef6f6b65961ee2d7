//! Compiles the paths of an Ingress and its options to entries.

use crate::entry::{Entry, Filter, Share};
use crate::gateway::{HeaderChanges, Match, Pair};
use crate::model::{Backend, Ingress, IngressPath, Name, Protocol};
use crate::upstream::{Origin, Resolver, Scheme, Upstream};
use edge_config::Pattern;
use edge_config::options::{BackendProtocol, BackendTls, ExternalAuth, Options, Roots};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const AUTH_TIMEOUT_S: u32 = 30;

pub(crate) struct Compiler<'a> {
    name: &'a Name,
    ingress: &'a Ingress,
    options: Options,
    tls_hosts: BTreeSet<&'a str>,
    upstreams: BTreeMap<Backend, Arc<Upstream>>,
}

impl<'a> Compiler<'a> {
    pub(crate) fn new(name: &'a Name, ingress: &'a Ingress) -> Compiler<'a> {
        let hosts = ingress.tls.iter().flat_map(|tls| &tls.hosts).map(String::as_str);
        // The empty name stands for all hosts.
        let all = ingress.tls.iter().any(|tls| tls.hosts.is_empty()).then_some("");
        let options = ingress.options.as_deref().cloned().unwrap_or_default();
        Compiler { name, ingress, options, tls_hosts: hosts.chain(all).collect(), upstreams: BTreeMap::new() }
    }

    /// Each shard records the Services that it uses, so it resolves its own upstreams.
    pub(crate) fn start_shard(&mut self) {
        self.upstreams.clear();
    }

    fn upstream(&mut self, backend: &Backend, resolver: &mut Resolver) -> Arc<Upstream> {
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
        self.upstreams.entry(backend.clone()).or_insert(Arc::new(upstream)).clone()
    }

    fn auth_server(auth: &ExternalAuth, rule_host: &str, resolver: &mut Resolver) -> Arc<Upstream> {
        let host = auth.host.as_deref().unwrap_or(rule_host);
        let mut upstream =
            resolver.host(host, auth.port, Upstream { timeout_seconds: AUTH_TIMEOUT_S, ..Upstream::default() });
        let roots = if upstream.outside.is_some() { Roots::System } else { Roots::Unverified };
        upstream.tls = BackendTls { server_name: host.into(), roots, ..BackendTls::default() };
        upstream.scheme = Scheme::new(false, auth.is_tls);
        Arc::new(upstream)
    }

    /// The filters that reject clients. They also apply to the share of a canary.
    fn guards(&self, host: &str, resolver: &mut Resolver) -> Vec<Filter> {
        if self.ingress.is_closed {
            return vec![Filter::Closed];
        }
        let mut filters = Vec::from_iter(self.options.limits.clone().map(Filter::Limit));
        if let Some(access) = &self.options.access {
            let server = access.external.as_ref().map(|auth| Compiler::auth_server(auth, host, resolver));
            filters.push(Filter::Access(Box::new(access.clone()), server));
        }
        filters.extend(self.options.body_bytes_max.map(Filter::BodyBytesMax));
        filters
    }

    fn filters(&self, path: &IngressPath, resolver: &mut Resolver) -> Vec<Filter> {
        if self.ingress.is_closed {
            return vec![Filter::Closed];
        }
        let (options, mut filters) = (&self.options, Vec::new());
        let wildcard = path.host.find('.').map(|dot| format!("*{}", &path.host[dot..])).unwrap_or_default();
        let has_tls = [path.host.as_str(), &wildcard, ""].iter().any(|name| self.tls_hosts.contains(name));
        let needs_tls = options.always_redirects_to_tls || options.is_passthrough || options.client_auth.is_some();
        if needs_tls || (options.redirects_to_tls && has_tls) {
            filters.push(Filter::RedirectToTls);
        }
        filters.extend(options.client_auth.clone().map(Arc::new).map(Filter::ClientCertificate));
        filters.extend(options.cors.clone().map(Filter::Cors));
        filters.extend(options.app_root.clone().map(Filter::AppRoot));
        filters.extend(self.guards(&path.host, resolver));
        filters.extend(options.redirect.clone().map(|(code, location)| Filter::RedirectTo(code, location)));
        filters.extend(
            options.rewrite.clone().into_iter().flat_map(|target| [Filter::Capture, Filter::RewriteTo(target)]),
        );
        if !options.request_headers.is_empty() {
            let set = options.request_headers.iter().cloned().map(|(name, value)| Pair { name, value, pattern: None });
            filters.push(Filter::RequestHeaders(HeaderChanges { set: set.collect(), ..HeaderChanges::default() }));
        }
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
        (path.is_unspecified && is_restricted).then(|| Pattern::new(&format!("^{}", Pattern::escape(&path.path))))
    }

    pub(crate) fn entry(&mut self, path: &IngressPath, host_has_regex: bool, resolver: &mut Resolver) -> Entry {
        let pattern = self.pattern(path, host_has_regex);
        Entry {
            hostname: path.host.clone(),
            matcher: Match { path: path.path.clone(), exact: path.exact, pattern, ..Match::default() },
            route: (self.ingress.created, self.name.clone()),
            filters: self.filters(path, resolver),
            shares: vec![Share {
                weight: 1,
                upstream: Some(self.upstream(&path.backend, resolver)),
                filters: Vec::new(),
            }],
            persistence: self.options.persistence.clone(),
            hash_by: self.options.hash_by.clone(),
            access_log: self.options.access_log,
            is_passthrough: self.options.is_passthrough,
            ..Entry::default()
        }
    }

    /// Adds a path of this canary Ingress to the entry of the main one.
    pub(crate) fn add_canary(&mut self, path: &IngressPath, main: &mut Entry, resolver: &mut Resolver) {
        let upstream = Some(self.upstream(&path.backend, resolver));
        let share = Share { weight: 1, upstream, filters: self.guards(&path.host, resolver) };
        main.canary = self.options.canary.clone().map(|rule| Box::new((rule, share)));
    }
}
