//! Gateways as workers get them, and the matching of a request to an HTTPRoute rule.
//!
//! Rules: gateway-api.sigs.k8s.io/reference/spec.

pub use crate::entry::{Entry, Incoming};

use crate::entry::{Filter, Share, Table};
use crate::holders::{self, Allowed};
use crate::interned::Interned;
use crate::model::{Certificate, Name};
use crate::routes::normalized;
use crate::upstream::Upstream;
use edge_config::options::{BackendTls, ClientAuth, Cors, Persistence};
use edge_config::{Pattern, Steps};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Gateway {
    pub created: i64,
    pub listeners: Vec<Listener>,
    /// Only read: masters of feature level 6 send some listeners here, and a worker stores its feed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub newer_listeners: Vec<Listener>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Protocol {
    /// HTTPS if the listener has a certificate.
    #[default]
    Http,
    /// Terminated if the listener has a certificate, and otherwise passed through.
    Tls,
    Tcp,
    Udp,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Listener {
    pub port: u16,
    /// A name, `*.SUFFIX`, or empty for every name.
    pub hostname: String,
    /// Present for HTTPS.
    pub certificate: Option<Certificate>,
    pub rules: Vec<Rule>,
    /// Only read, as `Gateway::newer_listeners` is.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub newer_rules: Vec<Rule>,
    pub protocol: Protocol,
    pub client_auth: Option<ClientAuth>,
    /// For a Gateway with its own address: the node port that `port` of that address is translated to.
    pub own_port: Option<u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rule {
    /// The creation time and the name of its HTTPRoute, which decide ties.
    pub route: (i64, Name),
    pub hostnames: Vec<String>,
    pub matches: Vec<Match>,
    pub filters: Filters,
    pub backends: Vec<WeightedBackend>,
    pub timeout_seconds: u32,
    /// The time from sending a request until its response starts.
    pub deadline_ms: Option<u64>,
    pub retry: Option<Retry>,
    pub persistence: Option<Persistence>,
    pub is_grpc: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Retry {
    pub codes: Vec<u16>,
    /// In addition to the first attempt.
    pub attempts: u32,
    pub backoff_ms: u64,
    /// For all attempts together.
    pub total_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mirror {
    pub backend: WeightedBackend,
    pub millionths: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Match {
    pub path: String,
    pub exact: bool,
    /// Replaces `path`, whose length still decides the precedence.
    pub pattern: Option<Pattern>,
    pub method: String,
    pub headers: Vec<Pair>,
    pub query: Vec<Pair>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Pair {
    pub name: String,
    pub value: String,
    /// In a match, it replaces `value`.
    #[serde(default)]
    pub pattern: Option<Pattern>,
}

impl Pair {
    pub fn accepts(&self, value: &[u8], steps: &Steps) -> bool {
        self.pattern.as_ref().map_or_else(|| self.value.as_bytes() == value, |pattern| pattern.is_match(value, steps))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WeightedBackend {
    pub weight: u32,
    /// `None` for a reference that is not allowed. Its share of the requests gets status 500.
    pub service: Option<(Name, u16)>,
    pub tls: Option<BackendTls>,
    pub filters: Option<Box<Filters>>,
}

/// The fields have the names of the API.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Filters {
    pub request_header_modifier: HeaderChanges,
    pub response_header_modifier: HeaderChanges,
    pub request_redirect: Option<Destination>,
    pub url_rewrite: Destination,
    pub cors: Option<Cors>,
    pub mirrors: Vec<Mirror>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeaderChanges {
    pub set: Vec<Pair>,
    pub add: Vec<Pair>,
    pub remove: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Destination {
    pub scheme: Option<String>,
    pub hostname: Option<String>,
    pub port: Option<u16>,
    pub status_code: Option<u16>,
    pub path: PathChange,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PathChange {
    pub replace_full_path: Option<String>,
    pub replace_prefix_match: Option<String>,
}

/// Whether a host name, or every name of a wildcard, falls under `pattern`. A wildcard covers any number of labels.
pub fn covers(pattern: &str, host: &str) -> bool {
    pattern.is_empty() || pattern == host || pattern.strip_prefix('*').is_some_and(|suffix| host.ends_with(suffix))
}

/// Finds the endpoints of a rule's backend.
pub(crate) type Resolve<'a> = dyn FnMut(&Rule, &WeightedBackend) -> Option<Interned<Upstream>> + 'a;

fn compile_filters(filters: &Filters, rule: &Rule, resolve: &mut Resolve) -> Vec<Interned<Filter>> {
    let mut compiled = Vec::from_iter(filters.cors.clone().map(Filter::Cors));
    if filters.response_header_modifier != HeaderChanges::default() {
        compiled.push(Filter::ResponseHeaders(filters.response_header_modifier.clone()));
    }
    compiled.extend(filters.request_redirect.clone().map(Filter::Redirect));
    if filters.url_rewrite != Destination::default() {
        compiled.push(Filter::Rewrite(filters.url_rewrite.clone()));
    }
    if filters.request_header_modifier != HeaderChanges::default() {
        compiled.push(Filter::RequestHeaders(filters.request_header_modifier.clone()));
    }
    for mirror in &filters.mirrors {
        compiled.extend(resolve(rule, &mirror.backend).map(|upstream| Filter::Mirror(upstream, mirror.millionths)));
    }
    compiled.into_iter().map(Interned::new).collect()
}

fn compile_rule(rule: &Rule, listener: &Listener, resolve: &mut Resolve) -> Entry {
    let mut filters =
        Vec::from_iter(listener.client_auth.clone().map(Arc::new).map(Filter::ClientCertificate).map(Interned::new));
    filters.extend(compile_filters(&rule.filters, rule, resolve));
    let share = |backend: &WeightedBackend| Share {
        weight: backend.weight,
        upstream: resolve(rule, backend),
        filters: backend.filters.as_ref().map(|own| compile_filters(own, rule, resolve)).unwrap_or_default(),
    };
    Entry {
        route: rule.route.clone(),
        filters,
        shares: Interned::new(rule.backends.iter().map(share).collect()),
        retry: rule.retry.clone().map(Interned::new),
        persistence: rule.persistence.clone().map(Interned::new),
        is_passthrough: listener.protocol == Protocol::Tls && listener.certificate.is_none(),
        ..Entry::default()
    }
}

/// The listeners of all Gateways on one port. Those with the same host name are merged.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Port {
    pub is_tls: bool,
    pub is_tcp: bool,
    /// For a Gateway with its own address: the port that clients connect to.
    pub public_port: Option<u16>,
    /// By host name. A wildcard has the key `.SUFFIX`.
    listeners: BTreeMap<String, Merged>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Merged {
    pub hostname: String,
    pub protocol: Protocol,
    pub client_auth: Option<Arc<ClientAuth>>,
    /// Of its Gateways and its routes.
    namespaces: BTreeSet<String>,
    /// With the same keys as `Port::listeners`.
    tables: BTreeMap<String, Table>,
}

impl Merged {
    /// The entry for a request. For a connection that does not carry HTTP, the path is `/`.
    pub(crate) fn find(&self, request: &Incoming, allowed: Allowed) -> Option<&Arc<Entry>> {
        let (mut tables, path) =
            (holders::keys(request.host).chain([""]).filter_map(|key| self.tables.get(key)), normalized(request.path));
        tables.find_map(|table| table.find(request, &path, allowed))
    }
}

impl Port {
    /// Each listener comes with the namespace of its Gateway. The oldest is first.
    pub(crate) fn of(listeners: &[(&str, &Listener)], resolve: &mut Resolve) -> Port {
        let (mut port, mut entries) = (Port::default(), Vec::new());
        for (namespace, listener) in listeners {
            port.is_tls |= listener.certificate.is_some() || listener.protocol == Protocol::Tls;
            port.is_tcp |= listener.protocol == Protocol::Tcp;
            port.public_port = listener.own_port.and(Some(listener.port));
            let key = listener.hostname.trim_start_matches('*');
            let merged = port.listeners.entry(key.into()).or_insert_with(|| Merged {
                hostname: listener.hostname.clone(),
                protocol: listener.protocol,
                client_auth: listener.client_auth.clone().map(Arc::new),
                ..Merged::default()
            });
            if merged.protocol != listener.protocol {
                continue;
            }
            merged.namespaces.insert(namespace.to_string());
            for rule in listener.rules.iter().chain(&listener.newer_rules) {
                merged.namespaces.insert(rule.route.1.0.to_string());
                let compiled = compile_rule(rule, listener, resolve);
                for hostname in &rule.hostnames {
                    let entry =
                        |one: &Match| Entry { hostname: hostname.clone(), matcher: one.clone(), ..compiled.clone() };
                    entries.extend(rule.matches.iter().map(|one| (key, entry(one))));
                }
            }
        }
        entries.sort_by_cached_key(|(_, entry)| {
            let Match { method, headers, query, .. } = &entry.matcher;
            (Reverse((!method.is_empty(), headers.len(), query.len())), entry.route.clone())
        });
        for (key, entry) in entries {
            let tables = &mut port.listeners.entry(key.into()).or_default().tables;
            tables.entry(entry.hostname.trim_start_matches('*').into()).or_default().add(entry);
        }
        port
    }

    /// The most specific listener that an allowed namespace uses for the host.
    pub(crate) fn listener(&self, host: &str, allowed: Allowed) -> Option<&Merged> {
        let mut covering = holders::keys(host).chain([""]).filter_map(|key| self.listeners.get(key));
        covering.find(|listener| listener.namespaces.iter().any(|namespace| allowed.has(namespace)))
    }
}

/// The key of a listener's certificate in `Routes::certificates`.
pub fn certificate_key(port: u16, hostname: &str) -> String {
    format!("{}:{port}", hostname.trim_start_matches('*'))
}
