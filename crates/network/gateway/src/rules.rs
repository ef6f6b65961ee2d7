//! Reads one rule of a route: its matches, filters, backends and timeouts.

use crate::Problem;
use crate::routes::RouteKind;
use crate::world::World;
use edge_config::Pattern;
use edge_config::options::Persistence;
use netplan::gateway::{Filters, Match, Mirror, Pair, Retry, Rule, WeightedBackend};
use objects::time::parse_duration_ms;
use objects::views::{
    List, Reference, RequestMirror, RouteFilter, RouteMatch, RouteRule, SessionPersistence, ValueMatch,
};
use objects::{Map, Record, Value, ValueExt, registry};
use serde::Deserialize;

const TIMEOUT_S: u32 = 60;
/// Stands for a timeout of zero, which means none.
const TIMEOUT_MAX_S: u32 = 86_400;
const RETRIES_MAX: u32 = 10;
const MILLION: u64 = 1_000_000;

pub(crate) struct Reader<'a> {
    pub(crate) kind: RouteKind,
    pub(crate) route: &'a Record,
    pub(crate) world: &'a World<'a>,
    /// The first reference that cannot be resolved.
    pub(crate) unresolved: Option<Problem>,
    /// Why some filters cannot be read.
    pub(crate) unreadable: Option<String>,
}

fn is_regular(test: ValueMatch) -> bool {
    test.type_() == "RegularExpression"
}

fn pairs(tests: List<ValueMatch>) -> Vec<Pair> {
    let pair = |test: ValueMatch| Pair {
        name: test.name().into(),
        value: test.value().unwrap_or_default().into(),
        pattern: is_regular(test).then(|| Pattern::complete(test.value().unwrap_or_default())),
    };
    tests.iter().map(pair).collect()
}

fn http_match(spec: RouteMatch) -> Match {
    let path = spec.path().value().unwrap_or("/");
    Match {
        path: path.into(),
        exact: spec.path().type_() == "Exact",
        pattern: is_regular(spec.path()).then(|| Pattern::complete(path)),
        method: spec.method().as_str().unwrap_or_default().into(),
        headers: pairs(spec.headers()),
        query: pairs(spec.query_params()),
    }
}

/// A call of a gRPC method has the path `/SERVICE/METHOD`.
fn grpc_match(spec: RouteMatch) -> Match {
    let (service, method, is_pattern) = (spec.method().service(), spec.method().method(), is_regular(spec.method()));
    let part = |text: &str| match text {
        "" => "[^/]+".to_string(),
        _ if is_pattern => format!("(?:{})", text.trim_start_matches('^').trim_end_matches('$')),
        _ => Pattern::escape(text),
    };
    let needs_pattern = is_pattern || (service.is_empty() && !method.is_empty());
    Match {
        path: format!("/{service}/{method}"),
        exact: !needs_pattern && !method.is_empty(),
        pattern: needs_pattern.then(|| Pattern::complete(&format!("/{}/{}", part(service), part(method)))),
        headers: pairs(spec.headers()),
        ..Match::default()
    }
}

fn duration_ms(spec: &Value, path: &str) -> Option<u64> {
    parse_duration_ms(spec.text(path)).map(i64::unsigned_abs)
}

fn persistence(spec: SessionPersistence) -> Persistence {
    let lifetime_seconds = duration_ms(&spec.tree(), "absoluteTimeout").map(|ms| ms.div_ceil(1_000));
    let attributes = match lifetime_seconds {
        Some(seconds) if spec.cookie_config().lifetime_type() == "Permanent" => {
            format!("; Path=/; Max-Age={seconds}")
        }
        _ => "; Path=/".into(),
    };
    let name = spec.session_name().unwrap_or("balsa-session").into();
    Persistence { name, is_header: spec.type_() == "Header", attributes, lifetime_seconds, has_rule_path: false }
}

impl Reader<'_> {
    fn backend(&mut self, reference: Reference) -> WeightedBackend {
        let key = self.world.referent((self.route, self.kind.name()), reference, registry::SERVICE);
        let problem = match &key {
            Ok(key) if self.world.get(key).is_none() => {
                Some(("BackendNotFound", format!("Service {:?} does not exist", key.name)))
            }
            other => other.as_ref().err().cloned(),
        };
        self.unresolved = self.unresolved.take().or(problem);
        let port = reference.port().and_then(|port| port.try_into().ok());
        let specs = reference.filters();
        WeightedBackend {
            weight: reference.weight().and_then(|weight| weight.try_into().ok()).unwrap_or(1),
            service: key.ok().map(|key| (key.namespace, key.name)).zip(port),
            tls: None,
            filters: (!specs.is_empty()).then(|| Box::new(self.filters(specs))),
        }
    }

    fn mirror(&mut self, spec: RequestMirror) -> Mirror {
        let numerator = spec
            .fraction()
            .numerator()
            .and_then(|n| u64::try_from(n).ok())
            .or(spec.percent().and_then(|n| u64::try_from(n).ok()))
            .unwrap_or(100);
        let denominator = spec.fraction().denominator().and_then(|n| u64::try_from(n).ok()).unwrap_or(100).max(1);
        let millionths = (numerator.saturating_mul(MILLION) / denominator).min(MILLION) as u32;
        Mirror { backend: self.backend(spec.backend_ref()), millionths }
    }

    fn filters(&mut self, specs: List<RouteFilter>) -> Filters {
        let fields = specs.iter().flat_map(|spec| spec.members());
        let merged: Map<String, Value> = fields.map(|(name, value)| (name.into(), value.to_value())).collect();
        let mirrors =
            specs.iter().filter_map(|spec| spec.request_mirror().present()).map(|spec| self.mirror(spec)).collect();
        let parsed = Filters::deserialize(Value::Object(merged)).unwrap_or_else(|error| {
            self.unreadable.get_or_insert_with(|| format!("filters: {error}"));
            Filters::default()
        });
        Filters { mirrors, ..parsed }
    }

    /// The rule without its host names.
    pub(crate) fn rule(&mut self, spec: RouteRule) -> Rule {
        let timeouts @ [_, total_ms] =
            ["timeouts.backendRequest", "timeouts.request"].map(|path| duration_ms(&spec.tree(), path));
        // Zero means no timeout.
        let deadline_ms = timeouts.into_iter().flatten().filter(|ms| *ms > 0).min();
        let timeout_seconds = match deadline_ms {
            Some(ms) => ms.div_ceil(1_000).min(TIMEOUT_MAX_S.into()) as u32,
            None if self.kind == RouteKind::Http && timeouts == [None, None] => TIMEOUT_S,
            None => TIMEOUT_MAX_S,
        };
        let retry = spec.retry().present().map(|retry| Retry {
            codes: retry.codes().iter().filter_map(|code| code?.try_into().ok()).collect(),
            attempts: retry.attempts().and_then(|n| u64::try_from(n).ok()).unwrap_or(1).min(RETRIES_MAX.into()) as u32,
            backoff_ms: duration_ms(&retry.tree(), "backoff").unwrap_or(0),
            total_ms: total_ms.filter(|ms| *ms > 0),
        });
        let is_grpc = self.kind == RouteKind::Grpc;
        let matches = spec.matches().iter().chain(spec.matches().is_empty().then(RouteMatch::default));
        let key = &self.route.key;
        Rule {
            route: (self.route.header.created.unwrap_or_default().0, (key.namespace.clone(), key.name.clone())),
            hostnames: Vec::new(),
            matches: matches.map(if is_grpc { grpc_match } else { http_match }).collect(),
            filters: self.filters(spec.filters()),
            backends: spec.backend_refs().iter().map(|reference| self.backend(reference)).collect(),
            timeout_seconds,
            deadline_ms,
            retry,
            persistence: spec.session_persistence().present().map(persistence),
            is_grpc,
        }
    }
}
