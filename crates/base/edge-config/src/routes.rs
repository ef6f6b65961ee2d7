//! The parts of Gateway API routes that the proxy does not support.

use super::Pattern;
use objects::views::{Route, RouteFilter, RouteRule, ValueMatch};
use objects::{Value, ValueExt};

/// The kinds of the group `gateway.networking.k8s.io` that the built-in controller implements.
pub const KINDS: [&str; 10] = [
    "GatewayClass",
    "Gateway",
    "ListenerSet",
    "HTTPRoute",
    "GRPCRoute",
    "TLSRoute",
    "TCPRoute",
    "UDPRoute",
    "ReferenceGrant",
    "BackendTLSPolicy",
];
const FILTERS: [&str; 6] =
    ["RequestHeaderModifier", "ResponseHeaderModifier", "RequestRedirect", "URLRewrite", "RequestMirror", "CORS"];

/// The filters of a rule and of its backends.
pub fn filters(rule: RouteRule<'_>) -> impl Iterator<Item = RouteFilter<'_>> {
    let of_backends = rule.backend_refs().iter().flat_map(|backend| backend.filters());
    rule.filters().iter().chain(of_backends)
}

fn patterns(rule: RouteRule<'_>) -> impl Iterator<Item = &str> {
    let tests = rule
        .matches()
        .iter()
        .flat_map(|one| one.headers().iter().chain(one.query_params()).chain([one.path(), one.method()]));
    let regular = tests.filter(|test| test.type_() == "RegularExpression");
    regular.flat_map(|test| [test.value().unwrap_or_default(), test.service(), test.method()])
}

fn header_problem(filter: &Value) -> Option<String> {
    let modifiers = ["requestHeaderModifier", "responseHeaderModifier"].map(|field| filter.at(field));
    let mut pairs = modifiers.iter().flat_map(|one| one.items("set").iter().chain(one.items("add")));
    let invalid = pairs.find(|pair| {
        http::HeaderValue::from_bytes(ValueMatch::of(pair).value().unwrap_or_default().as_bytes()).is_err()
    })?;
    Some(format!("the value of the header {:?} has a control character", ValueMatch::of(invalid).name()))
}

fn problem(rule: RouteRule) -> Option<String> {
    if let Some(ty) = filters(rule).map(|filter| filter.type_()).find(|ty| !FILTERS.contains(ty)) {
        return Some(format!("the filter {ty} is not supported"));
    }
    if let Some(source) = patterns(rule).find(|source| !source.is_empty() && !Pattern::complete(source).is_valid()) {
        return Some(format!("{source:?} is not a regular expression in RE2 syntax, or is too large"));
    }
    if rule.session_persistence().idle_timeout().is_some() {
        return Some("sessionPersistence.idleTimeout is not supported".into());
    }
    let name = rule.session_persistence().session_name().unwrap_or_default();
    if !name.is_empty() && http::HeaderName::try_from(name).is_err() {
        return Some("sessionPersistence.sessionName is not a valid cookie or header name".into());
    }
    filters(rule).find_map(|filter| header_problem(&filter.tree()))
}

/// The first reason why a route cannot be accepted.
pub fn unsupported(route: &Value) -> Option<String> {
    let mut rules = Route::of(route).spec().rules().iter().enumerate();
    rules.find_map(|(index, rule)| Some(format!("spec.rules[{index}]: {}", problem(rule)?)))
}
