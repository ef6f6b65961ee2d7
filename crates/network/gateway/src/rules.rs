//! Reads one rule of a route: its matches, filters, backends and timeouts.

use crate::Problem;
use crate::routes::RouteKind;
use crate::world::World;
use edge_config::Pattern;
use edge_config::options::Persistence;
use netplan::gateway::{Filters, Match, Mirror, Pair, Retry, Rule, WeightedBackend};
use objects::time::parse_duration_ms;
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

fn is_regular(test: &Value) -> bool {
    test.text("type") == "RegularExpression"
}

fn pairs(tests: &[Value]) -> Vec<Pair> {
    let pair = |test: &Value| Pair {
        name: test.text("name").into(),
        value: test.text("value").into(),
        pattern: is_regular(test).then(|| Pattern::complete(test.text("value"))),
    };
    tests.iter().map(pair).collect()
}

fn http_match(spec: &Value) -> Match {
    let path = spec.at("path.value").as_str().unwrap_or("/");
    Match {
        path: path.into(),
        exact: spec.text("path.type") == "Exact",
        pattern: is_regular(spec.at("path")).then(|| Pattern::complete(path)),
        method: spec.text("method").into(),
        headers: pairs(spec.items("headers")),
        query: pairs(spec.items("queryParams")),
    }
}

/// A call of a gRPC method has the path `/SERVICE/METHOD`.
fn grpc_match(spec: &Value) -> Match {
    let (service, method, is_pattern) =
        (spec.text("method.service"), spec.text("method.method"), is_regular(spec.at("method")));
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
        headers: pairs(spec.items("headers")),
        ..Match::default()
    }
}

fn duration_ms(spec: &Value, path: &str) -> Option<u64> {
    parse_duration_ms(spec.text(path)).map(i64::unsigned_abs)
}

fn persistence(spec: &Value) -> Persistence {
    let lifetime_seconds = duration_ms(spec, "absoluteTimeout").map(|ms| ms.div_ceil(1_000));
    let attributes = match lifetime_seconds {
        Some(seconds) if spec.text("cookieConfig.lifetimeType") == "Permanent" => {
            format!("; Path=/; Max-Age={seconds}")
        }
        _ => "; Path=/".into(),
    };
    let name = spec.at("sessionName").as_str().unwrap_or("balsa-session").into();
    Persistence { name, is_header: spec.text("type") == "Header", attributes, lifetime_seconds, has_rule_path: false }
}

impl Reader<'_> {
    fn backend(&mut self, reference: &Value) -> WeightedBackend {
        let key = self.world.referent((self.route, self.kind.name()), reference, registry::SERVICE);
        let problem = match &key {
            Ok(key) if self.world.get(key).is_none() => {
                Some(("BackendNotFound", format!("Service {:?} does not exist", key.name)))
            }
            other => other.as_ref().err().cloned(),
        };
        self.unresolved = self.unresolved.take().or(problem);
        let port = reference.at("port").as_u64().and_then(|port| port.try_into().ok());
        let specs = reference.items("filters");
        WeightedBackend {
            weight: reference.at("weight").as_u64().and_then(|weight| weight.try_into().ok()).unwrap_or(1),
            service: key.ok().map(|key| (key.namespace, key.name)).zip(port),
            tls: None,
            filters: (!specs.is_empty()).then(|| Box::new(self.filters(specs))),
        }
    }

    fn mirror(&mut self, spec: &Value) -> Mirror {
        let numerator = spec.at("fraction.numerator").as_u64().or(spec.at("percent").as_u64()).unwrap_or(100);
        let denominator = spec.at("fraction.denominator").as_u64().unwrap_or(100).max(1);
        let millionths = (numerator.saturating_mul(MILLION) / denominator).min(MILLION) as u32;
        Mirror { backend: self.backend(spec.at("backendRef")), millionths }
    }

    fn filters(&mut self, specs: &[Value]) -> Filters {
        let fields = specs.iter().filter_map(Value::as_object).flatten();
        let merged: Map<String, Value> = fields.map(|(name, value)| (name.clone(), value.clone())).collect();
        let mirrors = specs.iter().filter_map(|spec| spec.get("requestMirror")).map(|spec| self.mirror(spec)).collect();
        let parsed = Filters::deserialize(Value::Object(merged)).unwrap_or_else(|error| {
            self.unreadable.get_or_insert_with(|| format!("filters: {error}"));
            Filters::default()
        });
        Filters { mirrors, ..parsed }
    }

    /// The rule without its host names.
    pub(crate) fn rule(&mut self, spec: &Value) -> Rule {
        let timeouts @ [_, total_ms] =
            ["timeouts.backendRequest", "timeouts.request"].map(|path| duration_ms(spec, path));
        // Zero means no timeout.
        let deadline_ms = timeouts.into_iter().flatten().filter(|ms| *ms > 0).min();
        let timeout_seconds = match deadline_ms {
            Some(ms) => ms.div_ceil(1_000).min(TIMEOUT_MAX_S.into()) as u32,
            None if self.kind == RouteKind::Http && timeouts == [None, None] => TIMEOUT_S,
            None => TIMEOUT_MAX_S,
        };
        let retry = spec.get("retry").map(|retry| Retry {
            codes: retry.items("codes").iter().filter_map(|code| code.as_u64()?.try_into().ok()).collect(),
            attempts: retry.at("attempts").as_u64().unwrap_or(1).min(RETRIES_MAX.into()) as u32,
            backoff_ms: duration_ms(retry, "backoff").unwrap_or(0),
            total_ms: total_ms.filter(|ms| *ms > 0),
        });
        let is_grpc = self.kind == RouteKind::Grpc;
        let matches = Some(spec.items("matches")).filter(|matches| !matches.is_empty()).unwrap_or(&[Value::Null]);
        let key = &self.route.key;
        Rule {
            route: (self.route.header.created.unwrap_or_default().0, (key.namespace.clone(), key.name.clone())),
            hostnames: Vec::new(),
            matches: matches.iter().map(if is_grpc { grpc_match } else { http_match }).collect(),
            filters: self.filters(spec.items("filters")),
            backends: spec.items("backendRefs").iter().map(|reference| self.backend(reference)).collect(),
            timeout_seconds,
            deadline_ms,
            retry,
            persistence: spec.get("sessionPersistence").map(persistence),
            is_grpc,
        }
    }
}

/// Whether workers before feature level 4 would serve a rule wrongly.
pub(crate) fn is_newer(rule: &Rule) -> bool {
    let has_pattern =
        |one: &Match| one.pattern.is_some() || one.headers.iter().chain(&one.query).any(|pair| pair.pattern.is_some());
    rule.is_grpc
        || rule.matches.iter().any(has_pattern)
        || rule.backends.iter().any(|backend| backend.tls.is_some() || backend.filters.is_some())
}
