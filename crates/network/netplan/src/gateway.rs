//! Gateways as workers get them, and the matching of a request to an HTTPRoute rule.
//!
//! Rules: gateway-api.sigs.k8s.io/reference/spec.

use crate::holders::Allowed;
use crate::model::{Certificate, Name};
use crate::routes::{Upstream, normalized};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Gateway {
    pub created: i64,
    pub listeners: Vec<Listener>,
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
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Match {
    pub path: String,
    pub exact: bool,
    pub method: String,
    pub headers: Vec<Pair>,
    pub query: Vec<Pair>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Pair {
    pub name: String,
    pub value: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WeightedBackend {
    pub weight: u32,
    /// `None` for a reference that is not allowed. Its share of the requests gets status 500.
    pub service: Option<(Name, u16)>,
}

/// The fields have the names of the API.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Filters {
    pub request_header_modifier: HeaderChanges,
    pub response_header_modifier: HeaderChanges,
    pub request_redirect: Option<Destination>,
    pub url_rewrite: Destination,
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

/// Sorts exact names first, then longer wildcards.
fn specificity(hostname: &str) -> impl Ord + use<> {
    (hostname.is_empty() || hostname.starts_with('*'), Reverse(hostname.len()))
}

/// What a rule needs to know of a request.
pub struct Incoming<'a> {
    pub host: &'a str,
    pub method: &'a str,
    pub path: &'a str,
    pub query: &'a str,
    /// Whether the request has this header with this value.
    pub has_header: &'a dyn Fn(&Pair) -> bool,
}

/// One match of a rule, for one host name.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    pub hostname: String,
    matcher: Match,
    route: (i64, Name),
    pub filters: Filters,
    backends: Vec<(u32, Option<Arc<Upstream>>)>,
}

impl Entry {
    fn matches(&self, request: &Incoming, path: &str) -> bool {
        let matcher = &self.matcher;
        let has_parameter = |wanted: &Pair| {
            form_urlencoded::parse(request.query.as_bytes())
                .find(|(name, _)| *name == wanted.name)
                .is_some_and(|(_, value)| value == wanted.value)
        };
        covers(&self.hostname, request.host)
            && path
                .strip_prefix(matcher.path.as_str())
                .is_some_and(|rest| rest.is_empty() || !matcher.exact && rest.starts_with('/'))
            && ["", request.method].contains(&matcher.method.as_str())
            && matcher.headers.iter().all(request.has_header)
            && matcher.query.iter().all(has_parameter)
    }

    /// The backend at the point `draw / 2^64` of the weights; `None` if that share has no valid backend.
    pub fn backend(&self, draw: u64) -> Option<&Arc<Upstream>> {
        let total: u128 = self.backends.iter().map(|(weight, _)| u128::from(*weight)).sum();
        let (point, mut end) = ((u128::from(draw) * total) >> 64, 0);
        let chosen = self.backends.iter().find(|(weight, _)| {
            end += u128::from(*weight);
            point < end
        });
        chosen?.1.as_ref()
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

/// The listeners of all Gateways on one port. Those with the same host name are merged.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Port {
    pub is_tls: bool,
    /// The most specific first.
    listeners: Vec<Merged>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Merged {
    hostname: String,
    /// Of its Gateways and its routes.
    namespaces: BTreeSet<String>,
    /// In order of precedence.
    entries: Vec<Arc<Entry>>,
}

impl Port {
    /// Each listener comes with the namespace of its Gateway.
    pub(crate) fn of(
        listeners: &[(&str, &Listener)],
        mut resolve: impl FnMut(&Rule, &(Name, u16)) -> Option<Arc<Upstream>>,
    ) -> Port {
        let mut merged: BTreeMap<&str, Merged> = BTreeMap::new();
        for (namespace, listener) in listeners {
            let Merged { hostname, namespaces, entries } = merged.entry(&listener.hostname).or_default();
            hostname.clone_from(&listener.hostname);
            namespaces.insert(namespace.to_string());
            namespaces.extend(listener.rules.iter().map(|rule| rule.route.1.0.to_string()));
            for rule in &listener.rules {
                let backends: Vec<_> = rule
                    .backends
                    .iter()
                    .map(|one| (one.weight, one.service.as_ref().and_then(|service| resolve(rule, service))))
                    .collect();
                for (hostname, matcher) in rule
                    .hostnames
                    .iter()
                    .flat_map(|hostname| rule.matches.iter().map(move |matcher| (hostname, matcher)))
                {
                    let path = normalized(&matcher.path);
                    let matcher = Match {
                        path: if matcher.exact { &path } else { path.trim_end_matches('/') }.into(),
                        ..matcher.clone()
                    };
                    entries.push(Arc::new(Entry {
                        hostname: hostname.clone(),
                        matcher,
                        route: rule.route.clone(),
                        filters: rule.filters.clone(),
                        backends: backends.clone(),
                    }));
                }
            }
            entries.sort_by_cached_key(|entry| {
                let Match { path, exact, method, headers, query } = &entry.matcher;
                (
                    specificity(&entry.hostname),
                    Reverse((*exact, path.len(), !method.is_empty(), headers.len(), query.len())),
                    entry.route.clone(),
                )
            });
        }
        let is_tls = listeners.iter().any(|(_, listener)| listener.certificate.is_some());
        let mut listeners: Vec<Merged> = merged.into_values().collect();
        listeners.sort_by_key(|listener| specificity(&listener.hostname));
        Port { is_tls, listeners }
    }

    /// Only the most specific listener that an allowed namespace uses for the host is considered.
    pub(crate) fn find(&self, request: &Incoming, allowed: Allowed) -> Option<&Arc<Entry>> {
        let serves = |listener: &&Merged| {
            covers(&listener.hostname, request.host)
                && listener.namespaces.iter().any(|namespace| allowed.has(namespace))
        };
        let (listener, path) = (self.listeners.iter().find(serves)?, normalized(request.path));
        listener.entries.iter().find(|entry| entry.matches(request, &path) && allowed.has(&entry.route.1.0))
    }
}

/// The key of a listener's certificate in `Routes::certificates`.
pub fn certificate_key(port: u16, hostname: &str) -> String {
    format!("{}:{port}", hostname.trim_start_matches('*'))
}
